#!/bin/bash
# Builds $VMCACHE/machine once from the image of vm-image.sh: a guest that resembles a Vagrant box. It has ssh, DHCP on eth0 and a user
# "vagrant" with sudo, but no lingering, no delegation and no subordinate IDs. The packages that provisioning asks for are preinstalled,
# because the guests cannot reach a mirror. Needs root.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
cache=${VMCACHE:-/var/cache/skiff-vm}
[ ! -e "$cache/machine" ] || exit 0
[ -n "${SKIFF_UNSHARED:-}" ] || SKIFF_UNSHARED=1 exec unshare --mount "$0"
TCG=1 "$here/vm-image.sh"
# shellcheck source=tests/lib/packages.sh
. "$here/../lib/packages.sh"
need_packages openssh-client e2fsprogs
work=$(mktemp -d -p "$cache")
root=$work/root image=$work/machine/root.img
trap 'umount -qR "$root" || true; rm -rf --one-file-system "$work"' EXIT
mkdir "$root" "$work/machine"
cp --sparse=always "$cache/root.img" "$image"
resize2fs -f "$image" 8G &>/dev/null
# Tests cut the power.
tune2fs -O has_journal "$image" >/dev/null
mount -o loop "$image" "$root"
ssh-keygen -q -t ed25519 -N '' -C skiff-test -f "$work/machine/key"
install -D -m 600 "$work/machine/key.pub" "$root/etc/skel/.ssh/authorized_keys"
cp --remove-destination /etc/resolv.conf /etc/hosts "$root/etc/"
# The host's proxy settings.
cp -r /etc/apt/apt.conf.d "$root/tmp/"

cat >"$root/tmp/setup" <<'SETUP'
export DEBIAN_FRONTEND=noninteractive
apt='apt-get -qq -o Dir::Etc::Parts=/tmp/apt.conf.d -o APT::Sandbox::User=root --no-install-recommends -y'
printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
chmod +x /usr/sbin/policy-rc.d
$apt update
$apt install openssh-server ifupdown isc-dhcp-client rsync kubernetes-client >/dev/null
$apt clean
userdel -r dev 2>/dev/null
useradd -m -u 1000 -s /bin/bash -p '*' -K SUB_UID_COUNT=0 -K SUB_GID_COUNT=0 vagrant
echo 'vagrant ALL=(ALL) NOPASSWD:ALL' >/etc/sudoers.d/vagrant
printf 'auto eth0\niface eth0 inet dhcp\n' >/etc/network/interfaces.d/eth0
echo '127.0.0.1 localhost guest' >/etc/hosts
: >/etc/resolv.conf
: >/etc/machine-id
systemctl --quiet disable vmjob.service
systemctl --quiet unmask systemd-journal-flush.service systemd-machine-id-commit.service
rm -r /tmp/* /usr/sbin/policy-rc.d /etc/skel/.ssh /etc/sudoers.d/dev /var/lib/systemd/linger /var/lib/apt/lists/* \
    /etc/systemd/system/user@.service.d /etc/systemd/journald.conf.d
SETUP
mount --bind /dev "$root/dev"
mount -t proc proc "$root/proc"
unshare --pid --fork chroot "$root" sh -e /tmp/setup
umount -R "$root"
mv "$work/machine" "$cache/"
