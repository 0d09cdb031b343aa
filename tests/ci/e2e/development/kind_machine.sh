#!/bin/bash
# kind_machine.sh ARCHIVE: checks that the pods of a kind cluster reach their node, and not the user's machine.
# ARCHIVE is that of examples/hello-image.sh. The script works in the current directory.
set -euxo pipefail
is() { [ "$1" = "$2" ]; }
on_node() { kubectl exec admin -- sh -ec "$1"; }

mkdir private shared fixed
echo private >private/note
trap 'kind delete cluster' EXIT
kind create cluster --wait 2m --config=- <<CONFIG
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes:
- role: control-plane
  extraMounts:
  - {hostPath: ./shared, containerPath: /srv/shared}
  - {hostPath: ./fixed, containerPath: /srv/fixed, readOnly: true}
CONFIG
kind load image-archive "$1"
start_admin() {
    kubectl apply -f - <<MANIFEST
apiVersion: v1
kind: Pod
metadata: {name: admin}
spec:
  hostPID: true
  hostIPC: true
  hostNetwork: true
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: 127.0.0.1:5000/hello:v1
    imagePullPolicy: Never
    command: [sleep, "600"]
    securityContext: {privileged: true}
    volumeMounts:
    - {name: root, mountPath: /host}
    - {name: root, mountPath: /fixed, subPath: srv/fixed}
    - {name: private, mountPath: /private}
    - {name: dev, mountPath: /dev}
    - {name: plugins, mountPath: /plugins}
  volumes:
  - {name: root, hostPath: {path: /}}
  - {name: private, hostPath: {path: $PWD/private}}
  - {name: dev, hostPath: {path: /dev}}
  - {name: plugins, hostPath: {path: /usr/lib/no-such-plugins}}
MANIFEST
    kubectl wait pod/admin --for condition=Ready --timeout 60s
}
start_admin

is "$(on_node 'ls /private')" ""
is "$(on_node 'cat /proc/1/comm')" skiff
is "$(on_node 'grep -l "hello[.]tar" /proc/[0-9]*/cmdline || true')" ""
is "$(on_node 'chroot /host /bin/sh -c "cat /etc/hostname"')" kind-control-plane
is "$(on_node 'cat /proc/1/root/etc/hostname')" kind-control-plane
on_node 'ls /host/var/log/pods' | grep default_admin_
on_node 'echo kept >/host/tmp/file; echo out >/host/srv/shared/file; touch /plugins/file'
is "$(cat shared/file)" out
for path in /fixed /host/srv/fixed /host/usr/bin /dev; do
    on_node "touch $path/new" && exit 1
done

# The node does not create a missing subPath in a read-only mount either.
kubectl apply -f - <<MANIFEST
apiVersion: v1
kind: Pod
metadata: {name: missing}
spec:
  containers:
  - name: main
    image: 127.0.0.1:5000/hello:v1
    imagePullPolicy: Never
    volumeMounts: [{name: root, mountPath: /new, subPath: srv/fixed/new}]
  volumes: [{name: root, hostPath: {path: /}}]
MANIFEST
waiting='.status.containerStatuses[0].state.waiting'
kubectl wait pod/missing --for "jsonpath={$waiting.message}" --timeout 60s
kubectl get pod missing -o "jsonpath={$waiting.message}" | grep -i "read-only"
kubectl delete pod missing
is "$(ls fixed)" ""

# An absolute symlink of the node leads to the node's files.
on_node "mv /host$PWD/private /host/srv/moved; echo node >/host/srv/moved/note; ln -s /srv/moved /host$PWD/private"
kubectl delete pod admin
start_admin
is "$(on_node 'cat /private/note')" node

skiff=$(readlink "$(command -v kind)")
"$skiff" backup --name kind-kind backup.tar
"$skiff" restore --name plain backup.tar 2>refusal && exit 1
grep "backup of a kind cluster" refusal
"$skiff" clusters | grep plain && exit 1
"$skiff" down --name kind-kind
"$skiff" up --name kind-kind
kubectl delete pod admin
start_admin
is "$(on_node 'cat /host/tmp/file')" kept

# A node of 0.5.0 has no tree and, once stopped, no directory of pods. Its pods keep the machine's paths.
"$skiff" down --name kind-kind
agent=$SKIFF_DATA_DIR/clusters/kind-kind/agent
mv "$agent/host" "$agent/pods" "$(mktemp -d -p "$agent")"
"$skiff" up --name kind-kind
deadline=$((SECONDS + 60))
until on_node true; do
    ((SECONDS < deadline))
    sleep 0.2
done
is "$(on_node 'cat /private/note')" private

kind delete cluster
is "$(cat private/note shared/file | xargs)" "private out"
is "$(ls fixed)" ""
echo passed
