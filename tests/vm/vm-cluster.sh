#!/bin/bash
# Runs a command beside throw-away QEMU guests: vm-cluster.sh [-n GUESTS] [-m MIB] [-t SECONDS] -- COMMAND...
#
# As under Vagrant, every guest has the NAT address 10.0.2.15 on its default route. The guests n1, n2... have 10.77.0.11, 10.77.0.12...
# on a private network, and COMMAND has 10.77.0.1. It controls them with `guest`, which is in its PATH. Everything runs in network, mount
# and PID namespaces of its own, with no route out. Exits with the command's code. Needs root.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")

if [ -n "${VMDIR:-}" ]; then
    mount -t sysfs sysfs /sys
    ip link set lo up
    ip link add br0 address 52:54:00:77:00:01 type bridge
    ip address add 10.77.0.1/24 dev br0
    ip link set br0 up
    for number in $(seq "$VMGUESTS"); do guest start "$number"; done
    for number in $(seq "$VMGUESTS"); do guest wait "$number"; done
    echo "vm-cluster.sh: $VMGUESTS guests are up after $SECONDS s" >&2
    # Not exec: as process 1, this shell reaps the guests.
    "$@"
    exit
fi

export VMGUESTS=3 VMMEMORY=1536
limit=3600
while getopts n:m:t: option; do
    case $option in
        n) VMGUESTS=$OPTARG ;;
        m) VMMEMORY=$OPTARG ;;
        t) limit=$OPTARG ;;
        *) exit 2 ;;
    esac
done
shift $((OPTIND - 1))
# shellcheck source=tests/lib/packages.sh
. "$here/../lib/packages.sh"
need_packages qemu-utils openssh-client iproute2
"$here/machine-image.sh"
VMDIR=$(mktemp -d)
trap 'rm -rf "$VMDIR"' EXIT
export VMDIR PATH=$here:$PATH
timeout --foreground -s KILL "$limit" unshare --net --mount --pid --fork --kill-child --mount-proc "$0" "$@"
