#!/bin/bash
# with-binfmt.sh COMMAND...: runs a command in a user namespace in which QEMU executes arm64 programs. The
# host's binfmt_misc is unchanged.
set -euo pipefail
# Only a process outside the namespace can map more than one ID.
coproc holder { exec unshare --user sh -c 'echo $$; read -r _'; }
read -r pid <&"${holder[0]}"
echo '0 0 65536' >"/proc/$pid/uid_map"
echo '0 0 65536' >"/proc/$pid/gid_map"
nsenter --user --target "$pid" unshare --mount --pid --fork --kill-child --mount-proc sh -ec '
    mount -t binfmt_misc binfmt_misc /proc/sys/fs/binfmt_misc
    cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
    "$@"' sh "$@"
