#!/bin/bash
# The command of the engines' pods in tests/release-checks/vm/nested. Runs the steps that its arguments name,
# each of which prints 42.
# shellcheck disable=SC2317 # Steps are called by name.
set -u
[ "$0" = /engines ] || { echo "run tests/release-checks/vm/nested instead" >&2; exit 2; }
mkdir -p /tmp/job /etc/containers
cd /tmp/job || exit 1
cp /bin/busybox .
echo '{"default": [{"type": "insecureAcceptAnything"}]}' >/etc/containers/policy.json
# A pod has neither systemd nor its journal.
printf '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\n' >/etc/containers/containers.conf
cat >Containerfile <<'FILE'
FROM scratch
COPY busybox /
RUN ["/busybox", "expr", "6", "*", "7"]
FILE
export STORAGE_DRIVER=overlay
answer=(localhost/job /busybox expr 6 '*' 7)

buildah_chroot() { buildah build --isolation chroot --tag job .; }
buildah_oci() { buildah build --isolation oci --tag job .; }
podman_without_cgroups() { podman run --rm --pull never --cgroups disabled --network host "${answer[@]}"; }
podman_bridge() { podman run --rm --pull never "${answer[@]}"; }

podman_limit() {
    # shellcheck disable=SC2016 # The inner container expands it.
    podman run --rm --pull never --network host --memory 42m localhost/job /busybox sh -c 'read max </sys/fs/cgroup/memory.max; echo $((max >> 20))'
}

if [ -w /sys/fs/cgroup ]; then
    # A cgroup that has processes cannot pass controllers on.
    mkdir /sys/fs/cgroup/init
    xargs -n 1 </sys/fs/cgroup/cgroup.procs >/sys/fs/cgroup/init/cgroup.procs 2>/dev/null
fi
failed=0
for step; do
    if "$step" >/tmp/output 2>&1 && grep -qx 42 /tmp/output; then
        echo "ok     $step"
    else
        echo "FAILED $step: $(tail -n 8 /tmp/output)"
        failed=1
    fi
done
exit $failed
