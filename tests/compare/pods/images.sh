#!/bin/bash
# images.sh DIR: builds the probe, and makes one OCI layout in DIR for each image that the pods use.
set -euo pipefail
dir=$1 root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
mkdir "$dir"
chmod 755 "$root"
cc -static -s -Wall -Wextra -Werror -o "$root/probe" "$(dirname "$0")/probe.c"

# image NAME OPTION...: packs the root directory as it is now. The options are those of `umoci config`.
image() {
    umoci init --layout "$dir/$1"
    umoci new --image "$dir/$1:v1"
    umoci insert --image "$dir/$1:v1" "$root" /
    umoci config --image "$dir/$1:v1" --config.entrypoint /probe "${@:2}"
}

image bare
mkdir -p "$root"/{etc,run,var,home/web,data,lower/directory}
mkdir -m 1777 "$root/tmp"
ln -s /run "$root/var/run"
printf '%s\n' root:x:0:0::/root:/bin/sh web:x:1000:1001::/home/web:/bin/sh homeless:x:1002:1002:::/bin/sh >"$root/etc/passwd"
printf '%s\n' root:x:0: wheel:x:10:root web:x:1001: staff:x:50:web,homeless audio:x:63: >"$root/etc/group"
echo image | tee "$root"/{etc/hostname,etc/hosts,data/seed,lower/file,run/seed} >/dev/null
chown -R 1000:1001 "$root"/{home/web,data,lower}
chmod 2750 "$root/data"
install -m 4755 "$root/probe" "$root/setuid"
image plain --config.env PATH=/bin
image named --config.user web --config.workingdir /home/web --config.volume /data --config.volume /absent --config.stopsignal SIGQUIT \
    --config.env PATH=/bin --config.env FROM_IMAGE=image --config.env HOSTNAME=image
image grouped --config.user web:audio --config.workingdir /made/for/image --config.env HOME= --config.env TERM=image
image numeric --config.user 4242:4343 --config.env FROM_IMAGE=image --config.env "UNEXPANDED=\$(FROM_IMAGE)"
