#!/bin/bash
# root.sh 12|13 ARCHITECTURE PACKAGE,... TARGET: installs the box's Debian into TARGET, a .tar or, for root, a
# directory. The packages are added to those that provisioning needs. SKIFF_MIRROR is a mirror's URL or a file
# of apt sources.
set -euo pipefail
packages=systemd-sysv,systemd-timesyncd,udev,dbus,kmod,login,procps,e2fsprogs,apparmor,sudo,openssh-server,ifupdown,isc-dhcp-client
packages+=,iproute2,netbase,ca-certificates,uidmap,dbus-user-session,libpam-systemd,busybox-static,curl,$3
case $1 in
    12) suite=bookworm packages+=,kubernetes-client ;;
    13) suite=trixie packages+=,kubectl ;;
    *) echo "the Debian release is $1; expected 12 or 13" >&2; exit 2 ;;
esac
here=$(dirname "$(readlink -f "$0")")
# Hooks may run under a subordinate ID that cannot read this folder, so they get its files from the
# environment.
BOX_SETUP=$(tr -d '\r' <"$here/setup.sh") BOX_KEY=${BOX_KEY:-$(<"$here/insecure.pub")}
export BOX_SETUP BOX_KEY
mirror=(${SKIFF_MIRROR:+"$SKIFF_MIRROR"})
# shellcheck disable=SC2016 # mmdebstrap expands the hooks.
{
    # mmdebstrap adds security updates only for releases older than itself.
    [ ${#mirror[@]} -gt 0 ] || mirror=('--setup-hook=cd "$1/etc/apt"; grep -q security sources.list ||
        sed -Ei "1{p; s|/debian ([a-z]+) |/debian-security \\1-security |}" sources.list')
    # INITRD=No: setup.sh generates the initramfs, once its modules are chosen.
    INITRD=No mmdebstrap --variant=apt --architectures="$2" --include="$packages" --dpkgopt=force-unsafe-io \
        --customize-hook='chroot "$1" sh -c "$BOX_SETUP"' "$suite" "$4" "${mirror[@]}"
}
