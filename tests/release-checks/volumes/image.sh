#!/bin/bash
# image.sh ARCHIVE: adds Debian's pg_amcheck and sqlite3 to the image of examples/postgres.
set -euo pipefail
archive=${1:?usage: image.sh ARCHIVE}
here=$(dirname "$(readlink -f "$0")")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
# umoci does not pad the last file of a layer, so the last entry is a directory.
mkdir -p "$work"/{layout,root/var}
"$here/../../../examples/postgres/build-image.sh" "$archive"
tar --extract --file "$archive" --directory "$work/layout"

# Like build-image.sh, this takes the installed server, or else an unpacked one in PATH.
unpacked=
compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || unpacked=$(command -v postgres)
unpacked=${unpacked%/usr/lib/postgresql/*}
programs=(/usr/bin/sqlite3 "$unpacked"/usr/lib/postgresql/*/{bin/pg_amcheck,lib/amcheck.so})
mapfile -t libraries < <(ldd "${programs[@]}" | grep -o '/[^ ]* (' | cut -d' ' -f1 | sort -u)
cp --parents --dereference /usr/bin/sqlite3 "${libraries[@]}" "$work/root"
(cd "$unpacked/" && cp --parents --dereference usr/lib/postgresql/*/{bin/pg_amcheck,lib/amcheck.so} \
    usr/share/postgresql/*/extension/amcheck* "$work/root")
cp "$here/pod.sh" "$work/root"
umoci insert --rootless --image "$work/layout:v1" "$work/root" /
umoci gc --layout "$work/layout"
tar --create --file "$archive" --directory "$work/layout" .
