#!/bin/sh
# Runs inside the new Debian, and gives it what Vagrant expects of a base box.
set -eu
unset TMPDIR INITRD

# No password. Vagrant replaces its well-known public key, $BOX_KEY, at the first login. Provisioning adds the
# subordinate IDs.
useradd --create-home --uid 1000 --shell /bin/bash --password '*' -K SUB_UID_COUNT=0 -K SUB_GID_COUNT=0 vagrant
mkdir -m 700 ~vagrant/.ssh
printf '%s\n' "$BOX_KEY" >~vagrant/.ssh/authorized_keys
chown -R vagrant: ~vagrant/.ssh
echo 'vagrant ALL=(ALL) NOPASSWD:ALL' >/etc/sudoers.d/vagrant
chmod 440 /etc/sudoers.d/vagrant

# Each guest generates its own host key. mmdebstrap empties the machine ID.
rm /etc/ssh/ssh_host_*
echo 'HostKey /etc/ssh/ssh_host_ed25519_key' >/etc/ssh/sshd_config.d/box.conf
cat >/etc/systemd/system/ssh-host-key.service <<'UNIT'
[Unit]
Description=Generate the SSH host key
Before=ssh.service
ConditionPathExists=!/etc/ssh/ssh_host_ed25519_key
[Service]
Type=oneshot
ExecStart=ssh-keygen -q -t ed25519 -N "" -f /etc/ssh/ssh_host_ed25519_key
ExecStart=sync
[Install]
WantedBy=ssh.service
UNIT
systemctl --quiet enable ssh-host-key.service

printf 'auto eth0\niface eth0 inet dhcp\n' >/etc/network/interfaces.d/eth0
echo debian >/etc/hostname
printf '127.0.0.1 localhost\n127.0.1.1 debian\n::1 localhost\n' >/etc/hosts
rm -f /etc/resolv.conf /etc/dpkg/dpkg.cfg.d/99mmdebstrap
: >/etc/resolv.conf

# The guests of tests/release-checks/vm boot without a boot loader.
[ -d /usr/lib/grub/i386-pc ] || exit 0
echo 'LABEL=root / ext4 defaults 0 1' >/etc/fstab
printf '%s\n' MODULES=list FSTYPE=ext4 COMPRESS=gzip >/etc/initramfs-tools/conf.d/box
printf '%s\n' ext4 crc32c_generic virtio_pci virtio_blk virtio_scsi ahci ata_piix sd_mod >>/etc/initramfs-tools/modules
kernel=$(ls /lib/modules)
update-initramfs -c -k "$kernel"
ln -s "boot/initrd.img-$kernel" /initrd.img
mkdir -p /boot/grub
# Kernel upgrades move these two links.
cat >/boot/grub/grub.cfg <<'GRUB'
linux /vmlinuz root=LABEL=root ro quiet net.ifnames=0 console=tty0 console=ttyS0
initrd /initrd.img
boot
GRUB
grub-mkimage --format i386-pc --prefix '(hd0,msdos1)/boot/grub' --output /boot/grub/core.img biosdisk part_msdos ext2 normal linux
