#!/bin/bash
# build-image.sh ARCHIVE: builds the chart's image from the installed Debian packages postgresql and
# busybox-static, and writes it to ARCHIVE as an OCI layout in a tar file. Needs umoci, but not root.
# PostgreSQL's packages may also be unpacked with `dpkg-deb -x`, if PATH has their
# usr/lib/postgresql/VERSION/bin.
set -euo pipefail
archive=${1:?usage: build-image.sh ARCHIVE}
server=$(printf '%s\n' /usr/lib/postgresql/*/bin/postgres | sort -V | tail -n 1)
[ -x "$server" ] || server=$(command -v postgres) || true
if [[ $server != */usr/lib/postgresql/*/bin/postgres ]]; then
    echo "PostgreSQL is not installed: sudo apt-get install postgresql busybox-static umoci" >&2
    exit 1
fi
unpacked=${server%/usr/lib/postgresql/*}
prefix=${server#"$unpacked"}
prefix=${prefix%/bin/postgres}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
umask 022
mkdir -p "$root"/{bin,etc,tmp,var/run/postgresql}
chmod 1777 "$root/tmp" "$root/var/run/postgresql"

programs=()
for program in bin/{postgres,initdb,pg_ctl,pg_isready,psql,createdb,pg_dump,pg_restore} lib/{plpgsql,dict_snowball}.so; do
    # The client may be installed although the server is unpacked.
    [ -e "$prefix/$program" ] && file=$prefix/$program || file=$unpacked$prefix/$program
    install -D "$file" "$root$prefix/$program"
    programs+=("$file")
done
mapfile -t libraries < <(ldd "${programs[@]}" | grep -o '/[^ ]* (' | cut -d' ' -f1 | sort -u)
cp --parents --dereference --recursive "${libraries[@]}" /usr/share/zoneinfo/{UTC,Etc} "$root"
(cd "$unpacked/" && cp --parents --dereference --recursive "usr/share/postgresql/${prefix##*/}"/{*.*,extension/plpgsql*,timezonesets} "$root")
cp /bin/busybox "$root/bin/busybox"
for applet in $(/bin/busybox --list); do
    [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"
done
printf 'root:x:0:0:root:/:/bin/sh\npostgres:x:999:999:PostgreSQL:/tmp:/bin/sh\n' >"$root/etc/passwd"
printf 'root:x:0:\npostgres:x:999:\n' >"$root/etc/group"

umoci init --layout "$work/layout"
umoci new --image "$work/layout:v1"
umoci insert --rootless --image "$work/layout:v1" "$root" /
# SIGINT is PostgreSQL's fast shutdown; after SIGTERM it would wait for its clients.
umoci config --image "$work/layout:v1" --config.user 999:999 --config.env "PATH=$prefix/bin:/bin" --config.cmd postgres \
    --config.stopsignal SIGINT --config.exposedports 5432/tcp
umoci gc --layout "$work/layout"
tar --create --file "$archive" --directory "$work/layout" .
