#!/bin/bash
# pack.sh ROOT PREFIX PROVIDER...: makes a bootable disk of the directory ROOT, and packs it as
# PREFIX-PROVIDER.box. It mounts nothing, so fakeroot will do for root.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
root=$1 prefix=$2
# The disk is sparse. box.ovf states its size too.
gibibytes=64
work=$(mktemp -d -p "$(dirname "$prefix")")
trap 'rm -rf "$work"' EXIT
disk=$work/disk.raw

truncate -s "${gibibytes}G" "$disk"
mke2fs -q -t ext4 -L root -E offset=1048576,lazy_journal_init=1 -d "$root" "$disk" "$((gibibytes * 1024 - 1))M"
echo 'start=2048, type=83, bootable' | sfdisk --quiet --no-tell-kernel "$disk"
# Unpatched, GRUB's boot sector loads core.img from the sectors that follow it.
dd if="$root/usr/lib/grub/i386-pc/boot.img" of="$disk" bs=440 count=1 conv=notrunc status=none
dd if="$root/boot/grub/core.img" of="$disk" bs=512 seek=1 conv=notrunc status=none

for provider in "${@:3}"; do
    box=$work/$provider
    mkdir "$box"
    cp "$here/Vagrantfile.box" "$box/Vagrantfile"
    if [ "$provider" = libvirt ]; then
        qemu-img convert -f raw -O qcow2 "$disk" "$box/box.img"
        printf '{"provider": "libvirt", "format": "qcow2", "virtual_size": %s}\n' "$gibibytes" >"$box/metadata.json"
    else
        qemu-img convert -f raw -O vmdk -o subformat=streamOptimized "$disk" "$box/box.vmdk"
        cp "$here/box.ovf" "$box/"
        echo '{"provider": "virtualbox"}' >"$box/metadata.json"
    fi
    (cd "$box" && tar --owner=0 --group=0 --remove-files -cf ../box.tar -- *)
    mv "$work/box.tar" "$prefix-$provider.box"
    echo "$prefix-$provider.box"
done
