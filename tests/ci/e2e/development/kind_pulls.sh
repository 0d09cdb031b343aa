#!/bin/bash
# Needs a registry with the image hello:v1 at 127.0.0.1:5000.
set -euxo pipefail

# start NAME IMAGE [FIELDS OF THE SPEC] [FIELDS OF THE CONTAINER]
start() {
    kubectl create -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec: {terminationGracePeriodSeconds: 0, ${3:-}
  containers: [{name: main, image: "$2", imagePullPolicy: Always, ${4:-} command: [sleep, "1000"]}]}
YAML
}
ready() { kubectl wait --for condition=Ready --timeout 60s "pod/$1"; }

kind create cluster
start node localhost:5000/hello:v1 'hostNetwork: true, volumes: [{name: etc, hostPath: {path: /etc}}],' \
    'volumeMounts: [{name: etc, mountPath: /node}],'
start probed 127.0.0.1:5000/hello:v1 'hostNetwork: true,' \
    'readinessProbe: {periodSeconds: 1, tcpSocket: {host: 127.0.0.1, port: 5000}},'
ready node

# The port from which the node has pulled is closed to its pods, and to their probes.
said=$(kubectl exec node -- wget -qO- http://127.0.0.1:5000/v2/ 2>&1) && exit 1
[[ $said == *refused* ]]
until said=$(kubectl get events --field-selector reason=Unhealthy -o 'jsonpath={.items[*].message}') && [[ $said ]]; do
    ((SECONDS < 120))
    sleep 0.2
done
[[ $said == *refused* ]]

kubectl exec node -- sh -ec '
    echo "127.0.0.1 mirror" >>/node/hosts
    mkdir /node/containerd/certs.d/localhost:5001
    echo "[host.\"http://mirror:5000\"]" >/node/containerd/certs.d/localhost:5001/hosts.toml'
start mirrored localhost:5001/hello:v1
ready mirrored
echo passed
