#!/bin/sh
# The job of tests/release-checks/containers, inside its container. The last line of output is the result.
[ -e /job/hello.tar ] || { echo "run tests/release-checks/containers instead" >&2; exit 2; }
export HOME=/data/home SKIFF_DATA_DIR=/data/skiff PATH=/bin
mkdir -p "$HOME"

# Succeeds once a Service answers from its pods, and kubectl can run a command in one.
serves() {
    # Only an open cluster puts a hostNetwork pod into the container's network.
    skiff up --lan --timeout 180 --eviction-hard '' ${NODES:+--nodes "$NODES"} || return 1
    KUBECONFIG=$(skiff kubeconfig --path)
    export KUBECONFIG
    skiff image import /job/hello.tar &&
        kubectl apply --validate=false -f /job/hello.yaml &&
        kubectl rollout status deployment/hello --timeout 120s &&
        kubectl exec deployment/hello -- sh -c 'for _ in 1 2 3 4 5; do wget -qO- http://hello && exit; sleep 1; done; exit 1' &&
        skiff exec -- wget -qO- http://hello &&
        runs_special_pod
}

# A privileged pod on the host's network, with a claim, takes other system calls.
runs_special_pod() {
    kubectl create --validate=false -f - <<'YAML' && kubectl wait --for condition=Ready pod/special --timeout 60s
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
---
apiVersion: v1
kind: Pod
metadata: {name: special}
spec:
  hostNetwork: true
  dnsPolicy: ClusterFirstWithHostNet
  terminationGracePeriodSeconds: 0
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: main
    image: 127.0.0.1:5000/hello:v1
    command: [sleep, '1000']
    securityContext: {privileged: true}
    volumeMounts: [{name: data, mountPath: /data}]
    readinessProbe: {exec: {command: [wget, -qO, /data/answer, 'http://hello']}, periodSeconds: 1}
YAML
}

# answer COMMAND...: prints yes or no.
answer() { if "$@" >/dev/null 2>&1; then echo yes; else echo no; fi; }
in_pod() { kubectl exec deployment/hello -- sh -c "$1"; }

checked=$(skiff check 2>&1) && passes=yes || passes=no
echo "$checked"
if ! serves; then
    skiff why
    if [ "$passes" = yes ]; then
        echo "skiff check passes, but the cluster does not work"
    elif [ "$(answer skiff status)" = yes ]; then
        echo "skiff check fails, but the cluster starts"
    else
        echo "refused: $(echo "$checked" | grep -o '# give .[a-z]* run.\|mount a volume\|modprobe' | xargs)"
    fi
    exit
fi
many=$(answer in_pod 'touch /tmp/file && chown 1000:1000 /tmp/file')
limits=$(answer in_pod 'cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes | grep -x 67108864')
promised="$passes $(echo "$checked" | answer grep '^ok *user id range') $(echo "$checked" | answer grep '^ok *cgroups')"
skiff down --purge --yes || exit
if [ "$promised" = "yes $many $limits" ]; then
    echo "runs: users=$([ "$many" = yes ] && echo many || echo one) limits=$limits"
else
    echo "for the start, users and limits, skiff check says $promised; the pods say yes $many $limits"
fi
