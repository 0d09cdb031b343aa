#!/bin/bash
# initrd.sh ROOT: writes a small initrd for the cloud kernel in ROOT, which has ext4 built in but virtio as
# modules.
set -euo pipefail
root=$1
kernel=$(basename "$root"/lib/modules/*cloud*)
initrd=$(mktemp -d)
trap 'rm -rf "$initrd"' EXIT
mkdir "$initrd"/{bin,dev,modules,root}
cp "$root/bin/busybox" "$initrd/bin"
order=10
while read -r module; do
    xz -dcf "$module" >"$initrd/modules/$order.ko"
    order=$((order + 1))
done < <(modprobe -d "$root" -S "$kernel" -a --show-depends virtio_pci virtio_blk | awk '/insmod/ && !seen[$2]++ {print $2}')
cat >"$initrd/init" <<'INIT'
#!/bin/busybox sh
/bin/busybox mount -t devtmpfs dev /dev
for module in /modules/*; do /bin/busybox insmod $module; done
/bin/busybox mount -t ext4 -o rw,noatime /dev/vda /root
/bin/busybox umount /dev
exec /bin/busybox switch_root /root /sbin/init
INIT
chmod +x "$initrd/init"
cd "$initrd"
find . | busybox cpio -o -H newc 2>/dev/null | gzip -1
