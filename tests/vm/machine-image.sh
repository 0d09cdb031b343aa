#!/bin/bash
# machine-image.sh RELEASE-ARCHITECTURE: builds debian-13-amd64 or the like, once. It is the system of the Vagrant box with a
# kernel that QEMU boots directly. What the tests use is preinstalled, because the guests cannot reach a mirror. Needs root.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
cache=$("$here/box-cache.sh")
release=${1%-*} architecture=${1#*-}
[ ! -e "$cache/debian-$1" ] || exit 0
# shellcheck source=tests/lib/packages.sh
. "$here/../lib/packages.sh"
need_packages mmdebstrap openssh-client e2fsprogs busybox-static kmod xz-utils
work=$(mktemp -d -p "$cache")
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root image=$work/debian-$1
[ -e "$cache/key" ] || ssh-keygen -q -t ed25519 -N '' -C skiff-test -f "$cache/key"

contents=linux-image-cloud-$architecture,tiny-initramfs isolated=(unshare --mount)
if [ "$architecture" = amd64 ]; then
    contents+=,ufw,firewalld,rpm
else
    need_packages qemu-user-static arch-test
    # systemd registers the emulator. Without it, use a binfmt_misc of our own, which needs Linux 6.7.
    arch-test "$architecture" >/dev/null || isolated=("$here/with-binfmt.sh")
fi
BOX_KEY=$(<"$cache/key.pub") "${isolated[@]}" "$here/../../vagrant/box/root.sh" "$release" "$architecture" "$contents" "$root"
rm -f "$root"/etc/systemd/system/{multi-user.target.wants/firewalld.service,dbus-org.fedoraproject.FirewallD1.service}
# These only slow an emulated boot down.
for unit in {apt-daily,apt-daily-upgrade,dpkg-db-backup,e2scrub_all,fstrim}.timer \
    {e2scrub_reap,getty@,serial-getty@,getty-static,systemd-timesyncd,modprobe@}.service; do
    ln -sf /dev/null "$root/etc/systemd/system/$unit"
done
# Of Debian 13's hundred profiles, none is for a program that the guests have.
find "$root/etc/apparmor.d" -maxdepth 1 -type f -delete

mkdir "$image"
"$here/initrd.sh" "$root" >"$image/initrd"
cp "$root"/boot/vmlinuz-* "$image/vmlinuz"
mke2fs -q -t ext4 -d "$root" "$image/root.img" 8G
mv "$image" "$cache/"
