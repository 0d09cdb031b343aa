#!/bin/bash
# python-image.sh ARCHIVE REQUIREMENT ENTRYPOINT...: builds an image of Debian's Python with one pip package,
# and writes it to ARCHIVE as an OCI layout in a tar file. Needs python3-pip, busybox-static and umoci, but
# not root.
set -euo pipefail
[ $# -ge 3 ] || { echo "usage: $0 ARCHIVE REQUIREMENT ENTRYPOINT..." >&2; exit 2; }
entrypoint=("${@:3}")
python=/usr/bin/python3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
umask 022
# umoci does not pad the last file of a layer, so the last entry is a directory.
mkdir -p "$root"/{bin,etc,tmp,var}
chmod 1777 "$root/tmp"

"$python" -m pip install --quiet --disable-pip-version-check --target "$root/opt/python" "$2"
stdlib=$("$python" -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')
# ldd fails for the libraries that a wheel bundles and loads in its own order.
mapfile -t libraries < <(find "$python" "$stdlib/lib-dynload" "$root/opt/python" \( -name '*.so' -o -path "$python" \) \
    -exec ldd {} + 2>/dev/null | grep -o '/[^ ]* (' | cut -d' ' -f1 | grep -v "^$work/" | sort -u)
# With their timestamps, so that the compiled modules stay valid.
cp --parents --dereference --recursive --preserve=timestamps "$python" "$stdlib" "${libraries[@]}" "$root"
rm -rf "$root$stdlib"/{config-*,test}
cp /bin/busybox "$root/bin/busybox"
ln -s busybox "$root/bin/sh"
echo 'python:x:1000:1000::/tmp:/bin/sh' >"$root/etc/passwd"

umoci init --layout "$work/layout"
umoci new --image "$work/layout:v1"
umoci insert --rootless --image "$work/layout:v1" "$root" /
umoci config --image "$work/layout:v1" --config.user 1000:1000 --config.env PATH=/opt/python/bin:/usr/bin:/bin \
    --config.env PYTHONPATH=/opt/python "${entrypoint[@]/#/--config.entrypoint=}"
umoci gc --layout "$work/layout"
tar --create --file "$1" --directory "$work/layout" .
