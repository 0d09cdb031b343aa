#!/bin/bash
# Builds the guest image of vm-run.sh once, into $VMCACHE (default /var/cache/skiff-vm): Debian 12 with
# systemd, cgroup v2 only and a user "dev" with a subordinate ID range, lingering and delegated controllers.
# Needs root and 3 GB of disk.
#
# TCG=1 adds a kernel and an initrd for QEMU. GUESTPKGS=a,b adds packages, and GUESTDISK sets the size of
# the disk; use a cache of its own for those.
set -euo pipefail
cache=${VMCACHE:-/var/cache/skiff-vm}
tcg=${TCG:-0}
if [ -e "$cache/root.img" ] && { [ "$tcg" = 0 ] || [ -e "$cache/vmlinuz" ]; }; then
    exit 0
fi
here=$(dirname "$(readlink -f "$0")")
# shellcheck source=tests/lib/packages.sh
. "$here/../../lib/packages.sh"
# shellcheck source=tests/lib/qemu.sh
. "$here/../../lib/qemu.sh"
need_packages user-mode-linux mmdebstrap busybox-static e2fsprogs kmod
mkdir -p "$cache"
work=$(mktemp -d -p "$cache")
trap 'rm -rf --one-file-system "$work"' EXIT

[ "$tcg" = 0 ] || need_qemu qemu-system-x86

root=$work/root
contents=systemd,systemd-sysv,udev,dbus,dbus-user-session,libpam-systemd,login,passwd,uidmap,passt,busybox-static,crun
contents+=,iproute2,nftables,iputils-ping,kmod,procps,sudo,ca-certificates,curl${GUESTPKGS:+,$GUESTPKGS}
[ "$tcg" = 0 ] || contents+=,linux-image-cloud-amd64
# Uses the host's mirror if the host is Debian 12 too.
sources=()
if grep -qs bookworm /etc/apt/sources.list.d/debian.sources; then
    sources=(/etc/apt/sources.list.d/debian.sources)
fi
TMPDIR=$work unshare --mount mmdebstrap --quiet --mode=root --variant=minbase --include="$contents" \
    --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
    --dpkgopt='path-exclude=/usr/share/locale/*' bookworm "$root" "${sources[@]}"
mkdir -p "$root/lib/modules"
cp -a /usr/lib/uml/modules/* "$root/lib/modules/"
for modules in "$root"/lib/modules/*; do
    chroot "$root" depmod "${modules##*/}"
done

chroot "$root" /bin/sh -e <<'SETUP'
useradd -m -u 1000 -s /bin/bash dev
grep -q '^dev:' /etc/subuid || echo dev:100000:65536 | tee -a /etc/subuid >>/etc/subgid
echo 'dev ALL=(ALL) NOPASSWD:ALL' >/etc/sudoers.d/dev
mkdir -p /var/lib/systemd/linger /etc/systemd/system/user@.service.d /etc/systemd/journald.conf.d
touch /var/lib/systemd/linger/dev
echo guest >/etc/hostname
echo '127.0.0.1 localhost guest' >/etc/hosts
: >/etc/fstab
printf '[Service]\nDelegate=cpu cpuset io memory pids\n' >/etc/systemd/system/user@.service.d/delegate.conf
printf '[Journal]\nStorage=volatile\n' >/etc/systemd/journald.conf.d/vm.conf
# These only slow the boot down.
for unit in apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer \
    systemd-pstore.service getty@tty0.service getty@tty1.service console-getty.service serial-getty@ttyS0.service \
    systemd-update-utmp.service systemd-update-utmp-runlevel.service systemd-random-seed.service \
    systemd-journal-flush.service systemd-machine-id-commit.service systemd-remount-fs.service modprobe@drm.service \
    modprobe@efi_pstore.service modprobe@configfs.service modprobe@fuse.service sys-kernel-debug.mount \
    sys-kernel-tracing.mount dev-hugepages.mount dev-mqueue.mount proc-sys-fs-binfmt_misc.automount \
    podman.service podman.socket podman-restart.service podman-auto-update.service podman-auto-update.timer; do
    ln -sf /dev/null "/etc/systemd/system/$unit"
done
cat >/usr/local/sbin/vmjob <<'JOB'
#!/bin/sh
# The second disk is a tar archive with ./cmd and its files. The third receives out/, with the exit code in
# .rc.
if [ -b /dev/ubdb ]; then
    input=/dev/ubdb output=/dev/ubdc console=/dev/ttyS0
else
    input=/dev/vdb output=/dev/vdc console=/dev/ttyS1
fi
stty -F $console raw -echo 2>/dev/null
modprobe -qa overlay fuse tun veth bridge nf_tables
chmod 666 /dev/fuse /dev/net/tun 2>/dev/null
mkdir -p /home/dev/job/out
tar -C /home/dev/job -xf $input
chown -R dev:dev /home/dev/job
runuser -l dev -c 'cd ~/job && exec ./cmd' </dev/null >$console 2>&1
echo $? >/home/dev/job/out/.rc
tar -C /home/dev/job/out -cf $output .
sync
# Lets the serial console drain.
sleep 0.2
exec systemctl poweroff --force --force
JOB
chmod 755 /usr/local/sbin/vmjob
cat >/etc/systemd/system/vmjob.service <<'UNIT'
[Unit]
After=systemd-logind.service user@1000.service
Wants=systemd-logind.service user@1000.service
[Service]
Type=oneshot
ExecStart=/usr/local/sbin/vmjob
StandardOutput=null
[Install]
WantedBy=multi-user.target
UNIT
systemctl --quiet enable vmjob.service
systemctl --quiet set-default multi-user.target
SETUP

if [ "$tcg" != 0 ]; then
    "$here/initrd.sh" "$root" >"$cache/initrd"
    cp "$root"/boot/vmlinuz-* "$work/vmlinuz"
fi
rm -f "$root"/boot/initrd* "$root"/var/cache/apt/*.bin
mke2fs -q -F -t ext4 -O ^has_journal -E lazy_itable_init=1 -m 0 -d "$root" "$work/root.img" "${GUESTDISK:-2600M}"
mv "$work/root.img" "$cache/"
[ "$tcg" = 0 ] || mv "$work/vmlinuz" "$cache/"
