#!/bin/bash
# machine-image.sh RELEASE-ARCHITECTURE: builds debian-13-amd64 or the like, once. It is the system of the
# Vagrant box with a kernel that QEMU boots directly. What the tests use is preinstalled, because the guests
# cannot reach a mirror. Needs root.
#
# RELEASE-amd64-fresh is a newcomer's machine instead: it has nothing that skiff or its tests need.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
cache=$("$here/box-cache.sh")
IFS=- read -r release architecture fresh <<<"$1"
[ ! -e "$cache/debian-$1" ] || exit 0
# shellcheck source=tests/lib/packages.sh
. "$here/../../lib/packages.sh"
need_packages mmdebstrap openssh-client e2fsprogs busybox-static kmod xz-utils
work=$(mktemp -d -p "$cache")
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root image=$work/debian-$1
[ -e "$cache/key" ] || ssh-keygen -q -t ed25519 -N '' -C skiff-test -f "$cache/key"

contents=linux-image-cloud-$architecture,tiny-initramfs isolated=(unshare --mount)
if [ "$architecture" = amd64 ]; then
    [ -n "$fresh" ] || contents+=,ufw,firewalld,rpm
else
    need_packages qemu-user-static arch-test
    # systemd registers the emulator. Without it, use a binfmt_misc of our own, which needs Linux 6.7.
    arch-test "$architecture" >/dev/null || isolated=("$here/with-binfmt.sh")
fi
BOX_KEY=$(<"$cache/key.pub") "${isolated[@]}" "$here/../../../vagrant/box/root.sh" "$release" "$architecture" "$contents" "$root"
rm -f "$root"/etc/systemd/system/{multi-user.target.wants/firewalld.service,dbus-org.fedoraproject.FirewallD1.service}
# These only slow an emulated boot down.
for unit in {apt-daily,apt-daily-upgrade,dpkg-db-backup,e2scrub_all,fstrim}.timer \
    {e2scrub_reap,getty@,serial-getty@,getty-static,systemd-timesyncd,modprobe@}.service; do
    ln -sf /dev/null "$root/etc/systemd/system/$unit"
done

mkdir "$image"
"$here/initrd.sh" "$root" >"$image/initrd"
cp "$root"/boot/vmlinuz-* "$image/vmlinuz"
if [ -n "$fresh" ]; then
    size=32G
    # shellcheck disable=SC2016 # The inner shell expands its argument.
    unshare --mount sh -ec 'mount -t proc proc "$0/proc"
        chroot "$0" dpkg --purge kubectl kubernetes-client uidmap busybox-static curl' "$root"
    # Debian's installer gives these IDs to the first user.
    chroot "$root" usermod --add-subuids 100000-165535 --add-subgids 100000-165535 vagrant
else
    size=8G
    # Of Debian 13's hundred profiles, none is for a program that the guests have.
    find "$root/etc/apparmor.d" -maxdepth 1 -type f -delete
fi
mke2fs -q -t ext4 -d "$root" "$image/root.img" "$size"
mv "$image" "$cache/"
