#!/bin/bash
# syslog-ng-image.sh ARCHIVE: makes an OCI image archive of Debian's syslog-ng. The package is only unpacked,
# because it would replace the machine's own logger.
set -euo pipefail
archive=$1
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mapfile -t missing < <(apt-get --simulate --no-install-recommends install syslog-ng-core | awk '$1 == "Inst" && $2 ~ /^lib/ {print $2}')
apt-get -qq download syslog-ng-core "${missing[@]}"
for package in *.deb; do dpkg-deb -x "$package" root; done
rm -r root/usr/share/doc
own=(root/usr/lib/syslog-ng root/{usr/,}lib/*-linux-gnu)
LD_LIBRARY_PATH=$(IFS=:; echo "${own[*]}") ldd root/usr/sbin/syslog-ng root/usr/lib/syslog-ng/*/lib{affile,basicfuncs}.so |
    grep -oP '\s\K/\S+' | sort -u | while read -r library; do install -D "$library" "root$library"; done
umoci init --layout layout
umoci new --image layout:v1
umoci insert --rootless --image layout:v1 root /
umoci config --image layout:v1 --config.entrypoint /usr/sbin/syslog-ng
tar -C layout -cf "$archive" .
