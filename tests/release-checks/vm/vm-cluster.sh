#!/bin/bash
# Runs a command beside throw-away QEMU guests: vm-cluster.sh [-g 'SYSTEM...'] [-m MIB] [-t SECONDS] --
# COMMAND...
#
# Each SYSTEM is a guest: a Debian release and an architecture, such as 12-amd64 or 13-arm64. The default is
# 12-amd64 13-amd64 13-amd64. As under Vagrant, every guest has the NAT address 10.0.2.15 on its default
# route. The guests n1, n2... have 10.77.0.11, 10.77.0.12... on a private network, and COMMAND has 10.77.0.1.
# It controls them with `guest`, which is in its PATH. Everything runs in network, mount and PID namespaces of
# its own, with no route out. Exits with the command's code. Needs root.
#
# VMCPUS is the number of each guest's processors (default 1). VMDISK is a raw image, which a single guest
# gets as /dev/vdb. VMSLOWCLOCK=1 slows the clock of x86-64 guests, eight times on a host of 2 GHz, so that
# their programs seem that much faster.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
# shellcheck source=tests/lib/qemu.sh
. "$here/../../lib/qemu.sh"

if [ -n "${VMDIR:-}" ]; then
    need_own_network
    guests=$(wc -w <<<"$VMSYSTEMS")
    mount -t sysfs sysfs /sys
    ip link set lo up
    ip link add br0 address 52:54:00:77:00:01 type bridge
    ip address add 10.77.0.1/24 dev br0
    ip link set br0 up
    for number in $(seq "$guests"); do guest start "$number"; done
    for number in $(seq "$guests"); do guest wait "$number"; done
    echo "vm-cluster.sh: $guests guests are up after $SECONDS s" >&2
    # Not exec: as process 1, this shell reaps the guests.
    "$@"
    exit
fi

export VMSYSTEMS=${VMSYSTEMS:-12-amd64 13-amd64 13-amd64} VMMEMORY=1536
limit=14400
while getopts g:m:t: option; do
    case $option in
        g) VMSYSTEMS=$OPTARG ;;
        m) VMMEMORY=$OPTARG ;;
        t) limit=$OPTARG ;;
        *) exit 2 ;;
    esac
done
shift $((OPTIND - 1))
# shellcheck source=tests/lib/packages.sh
. "$here/../../lib/packages.sh"
need_packages openssh-client iproute2
need_qemu qemu-system-x86
[[ $VMSYSTEMS != *arm64* ]] || need_qemu qemu-system-arm
for system in $VMSYSTEMS; do "$here/machine-image.sh" "$system"; done
VMDIR=$(mktemp -d)
trap 'rm -rf "$VMDIR"' EXIT
VMIMAGES=$("$here/box-cache.sh")
export VMDIR VMIMAGES PATH=$here:$PATH
timeout --foreground -s KILL "$limit" unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"
