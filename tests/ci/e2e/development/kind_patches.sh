#!/bin/bash
# A job whose configuration has the patches that projects often use. It works in the current directory.
set -euxo pipefail
is() { [ "$1" = "$2" ]; }
eventually() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 0.2
    done
}

echo '{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata, verbs: [create]}]}' >policy.yaml
trap 'kind delete cluster' EXIT
kind --image kindest/node:v1.35.1 create --config - cluster 2>messages <<CONFIG || { cat messages; exit 1; }
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
featureGates: {ImageVolume: true, DynamicResourceAllocation: false}
containerdConfigPatches:
- |
  [plugins."io.containerd.grpc.v1.cri".registry]
    config_path = "/etc/containerd/certs.d"
  [plugins."io.containerd.grpc.v1.cri".registry.configs."registry.test".auth]
    username = "me"
    password = "hunter2"
nodes:
- role: control-plane
  extraMounts:
  - {hostPath: ./policy.yaml, containerPath: /etc/kubernetes/policies/policy.yaml, readOnly: true}
  extraPortMappings:
  - {containerPort: 30080, listenAddress: 127.0.0.1}
  kubeadmConfigPatches:
  - "{kind: KubeletConfiguration, maxPods: 40}"
  - |
    kind: ClusterConfiguration
    networking: {serviceSubnet: 10.20.0.0/16}
    apiServer:
      extraArgs:
        enable-admission-plugins: NodeRestriction,PodSecurity
        audit-policy-file: /policies/policy.yaml
        audit-log-path: /logs/audit.log
      extraVolumes:
      - {name: policies, hostPath: /etc/kubernetes/policies, mountPath: /policies}
      - {name: logs, hostPath: /var/log/kubernetes, mountPath: /logs}
- role: worker
  kubeadmConfigPatches:
  - "{kind: JoinConfiguration, nodeRegistration: {kubeletExtraArgs: [{name: max-pods, value: '7'}]}}"
CONFIG
grep 'no effect' messages && exit 1
kubectl get --raw /version | grep -E '"minor": ?"35"'
is "$(kubectl get nodes -o jsonpath='{.items[*].status.capacity.pods}')" "40 7"
kubectl create service clusterip audited --clusterip 10.20.0.16 --tcp 53
eventually docker exec kind-control-plane grep -q audited /var/log/kubernetes/audit.log
docker port kind-control-plane 30080/tcp | grep -E '^127\.0\.0\.1:[1-9]'

# The server must not follow a link that the node has made to a file of the user.
docker exec kind-control-plane ln -sf "$PWD/private" /var/log/kubernetes/audit.log
skiff=$(readlink "$(command -v kind)")
"$skiff" down --name kind-kind
"$skiff" up --name kind-kind --timeout 20 && exit 1
[ ! -e private ]
echo passed
