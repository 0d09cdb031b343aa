#!/bin/bash
# Runs a command in a throw-away guest: vm-run.sh [-e uml|tcg] [-i IN] [-o OUT] [-m MIB] [-t SECONDS] --
# COMMAND...
#
# Copies the folder IN to ~dev/job, runs COMMAND there as the unprivileged user "dev", copies ~dev/job/out to
# OUT, and exits with the command's code, or 125 if the guest gave no result. vm-image.sh describes the guest.
# Needs root.
#
# uml (User-Mode Linux, the default) boots fastest but lacks nftables and cpuset; tcg is QEMU without
# acceleration.
set -euo pipefail
engine=uml input='' output='' memory=1024 limit=600
while getopts e:i:o:m:t: option; do
    case $option in
        e) engine=$OPTARG ;;
        i) input=$OPTARG ;;
        o) output=$OPTARG ;;
        m) memory=$OPTARG ;;
        t) limit=$OPTARG ;;
        *) exit 2 ;;
    esac
done
shift $((OPTIND - 1))
case $engine in
    uml) tcg=0 ;;
    tcg) tcg=1 ;;
    *) echo "vm-run.sh: -e takes uml or tcg, not $engine" >&2; exit 2 ;;
esac
cache=${VMCACHE:-/var/cache/skiff-vm}
TCG=$tcg bash "$(dirname "$(readlink -f "$0")")/vm-image.sh"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/in" "$work/out"
[ -z "$input" ] || cp -a "$input/." "$work/in/"
printf '#!/bin/bash\n%s\n' "${*@Q}" >"$work/in/cmd"
chmod +x "$work/in/cmd"
tar -C "$work/in" -cf "$work/in.tar" .
truncate -s 512M "$work/out.raw"
# tests/oci/labels and tests/oci/systemd edit these parameters in a copy of this script.
read -ra parameters <<<"quiet systemd.show_status=0 selinux=0 apparmor=0"

if [ "$engine" = uml ]; then
    # udev is half of the boot time, and devtmpfs creates the device nodes.
    for unit in systemd-udevd.service systemd-udev-trigger.service systemd-udevd-control.socket systemd-udevd-kernel.socket \
        systemd-fsck-root.service systemd-tmpfiles-setup-dev.service systemd-modules-load.service kmod-static-nodes.service \
        systemd-sysusers.service; do
        parameters+=("systemd.mask=$unit")
    done
    # UML forks a host process per guest process; the PID namespace ends them all. TMPDIR holds the guest's
    # memory.
    TMPDIR=/dev/shm HOME=$work timeout -k 5 "$limit" unshare --mount --pid --fork --kill-child --mount-proc \
        linux.uml "mem=${memory}M" "umid=u$$" "ubd0=$work/cow,$cache/root.img" "ubd1r=$work/in.tar" "ubd2=$work/out.raw" \
        root=/dev/ubda rw con=null con0=null,fd:2 ssl=null ssl0=null,fd:1 "${parameters[@]}" </dev/null 2>"$work/log" || true
else
    drive=format=raw,if=virtio,cache=unsafe
    timeout -k 5 "$limit" qemu-system-x86_64 -accel tcg,thread=multi,tb-size=512 -cpu max,la57=off -smp 2 -m "$memory" \
        -machine q35,hpet=off,usb=off,sata=off,smbus=off -nodefaults -no-user-config -no-reboot -display none -monitor none \
        -drive "file=$cache/root.img,snapshot=on,$drive" -drive "file=$work/in.tar,$drive" -drive "file=$work/out.raw,$drive" \
        -serial "file:$work/log" -serial stdio -kernel "$cache/vmlinuz" -initrd "$cache/initrd" \
        -append "console=ttyS0 reboot=t panic=-1 mitigations=off audit=0 ${parameters[*]}" </dev/null || true
fi

if ! tar -C "$work/out" --no-same-owner -xf "$work/out.raw" || [ ! -s "$work/out/.rc" ]; then
    echo "vm-run.sh: the guest gave no result; the end of its console:" >&2
    tail -40 "$work/log" >&2
    exit 125
fi
if [ -n "$output" ]; then
    mkdir -p "$output"
    cp -a "$work/out/." "$output/"
    cp "$work/log" "$output/.console"
fi
exit "$(cat "$work/out/.rc")"
