#!/bin/bash
# The steps of tests/release-checks/vm/nested, in its guest. They run as an ordinary user and then as root.
# docs/guides/host-access.md has the same pods.
# shellcheck disable=SC2317 # Conditions are called by name.
set -euo pipefail
[ "$(hostname)" = guest ] || { echo "run tests/release-checks/vm/nested instead" >&2; exit 2; }
export SKIFF_DATA_DIR=$HOME/data SKIFF_RUN_DIR=/tmp/run-$UID
pods=namespaces/default/pods failed=0

api() {
    curl -sS --fail-with-body -m 60 --cacert ~/ca.pem --cert ~/cert.pem --key ~/key.pem "https://127.0.0.1:6443/api/v1/$1" "${@:2}"
}
shows() { [[ $(api "$1" 2>&1) =~ $2 ]]; }
has_ended() { shows "$pods/$1" '"phase": "(Succeeded|Failed)"'; }
has_succeeded() { shows "$pods/$1" '"phase": "Succeeded"'; }
is_ready() { shows "$pods/$1" '"ready": true'; }
has_no_cgroups() { [ -z "$(find /sys/fs/cgroup -name 'kubepods*')" ]; }

# await SECONDS COMMAND...
await() {
    local deadline=$((SECONDS + $1))
    until "${@:2}"; do
        [ $SECONDS -lt $deadline ] || return 1
        sleep 4
    done
}

# report POD WHAT COMMAND...
report() {
    if "${@:3}"; then
        echo "ok     $(id -un): $2 ($SECONDS s)"
    else
        echo "FAILED $(id -un): $2"
        api "$pods/$1" | jq -cM '.status.containerStatuses[].state' || true
        api "events?fieldSelector=type=Warning,involvedObject.name=$1" | jq -r '.items[].message' || true
        api "$pods/$1/log?tailLines=40" || true
        failed=1
    fi
}

# pod NAME SPEC CONTAINER: the last two are further fields, in flow style.
pod() {
    api $pods -H 'Content-Type: application/yaml' -o ~/reply --data-binary "
apiVersion: v1
kind: Pod
metadata: {name: $1, finalizers: [example.com/keep]}
spec: {restartPolicy: Never, terminationGracePeriodSeconds: 120, ${2:+$2,}
  volumes: [{name: usr, hostPath: {path: /usr}}, {name: alternatives, hostPath: {path: /etc/alternatives}}, {name: store, emptyDir: {}}],
  containers: [{name: c, image: 'localhost/test:v1', $3, volumeMounts: [{name: store, mountPath: /var/lib/containers},
    {name: usr, mountPath: /usr, readOnly: true}, {name: alternatives, mountPath: /etc/alternatives, readOnly: true}]}]}" ||
        { cat ~/reply; exit 1; }
}

# job NAME WHAT SPEC CONTAINER
job() {
    pod "$1" "$3" "$4"
    await 400 has_ended "$1" || true
    report "$1" "$2" has_succeeded "$1"
}

# boot NAME WHAT SPEC: the probe enters a container whose cgroup systemd has divided.
boot() {
    pod "$1" "$3" "command: [/lib/systemd/systemd], tty: true, env: [{name: container, value: oci}], securityContext: {privileged: true},
        readinessProbe: {periodSeconds: 8, timeoutSeconds: 30, exec: {command: [sh, -c,
            'systemctl is-active demo systemd-journald && grep 33554432 /sys/fs/cgroup/system.slice/demo.service/memory.max']}}"
    report "$1" "$2" await 200 is_ready "$1"
    api "$pods/$1" -X DELETE -o ~/reply
    report "$1" "the image's stop signal shuts it down" await 150 shows "$pods/$1" '"message": "stopped by systemd'
}

./skiff up --lan --port 6443 --timeout 600
./skiff image import layout --name localhost/test:v1 2>&1 | cat
for pair in ca:certificate-authority cert:client-certificate key:client-key; do
    sed -n "s/.*${pair#*:}-data: //p" "$SKIFF_DATA_DIR/kubeconfig" | base64 -d >~/"${pair%:*}.pem"
done
await 120 shows namespaces/default/serviceaccounts '"name": "default"'

engines='command: [/engines, buildah_oci, podman_without_cgroups, podman_limit, podman_bridge], securityContext: {privileged: true}'
job host-network "a hostNetwork pod sees its own cgroup" 'hostNetwork: true' \
    'command: [grep, "67108864", /sys/fs/cgroup/memory.max], resources: {limits: {memory: 64Mi}}'
boot systemd "systemd boots, and limits a service" ''
job engines "buildah and podman run containers" '' "$engines"
job builder "buildah builds without privileges" '' \
    'command: [/engines, buildah_chroot], securityContext: {seccompProfile: {type: Unconfined}, appArmorProfile: {type: Unconfined}}'
./skiff down --purge --yes
report none "no cgroup is left" has_no_cgroups
exit $failed
