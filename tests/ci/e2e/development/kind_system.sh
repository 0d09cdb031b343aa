#!/bin/bash
# kind_system.sh ARCHIVE: what scripts do to the system objects of a kind cluster. ARCHIVE is that of
# examples/hello-image.sh.
set -euxo pipefail
is() { [ "$1" = "$2" ]; }
system() { kubectl -n kube-system "$@"; }
# says TEXT COMMAND...: the command prints this text, whether or not it fails.
says() { [[ $("${@:2}" 2>&1) == *"$1"* ]]; }
eventually() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 0.2
    done
}

trap 'kind delete cluster' EXIT
kind create cluster --config=- <<<'{kind: Cluster, apiVersion: kind.x-k8s.io/v1alpha4, nodes: [{role: control-plane}, {role: worker}]}'
for workload in deployment/coredns daemonset/kube-proxy daemonset/kindnet; do
    system rollout status "$workload" --timeout 60s
done
kubectl -n local-path-storage wait deployment/local-path-provisioner --for condition=Available --timeout 60s
system wait pod/{etcd,kube-apiserver,kube-controller-manager,kube-scheduler}-kind-control-plane --for condition=Ready --timeout 60s
is "$(system get pods -l tier=control-plane -o name | wc -l)" 4

says 'became leader' system logs kube-controller-manager-kind-control-plane
is "$(system logs kube-apiserver-kind-control-plane --tail 1 | wc -l)" 1
says 'has no container' system exec etcd-kind-control-plane -- true
says 'runs no container' system set image deployment/coredns coredns=127.0.0.1:5000/hello:v1
system delete pod etcd-kind-control-plane
eventually system wait pod/etcd-kind-control-plane --for condition=Ready --timeout 60s

kind load image-archive "$1"
kubectl apply -f - <<MANIFEST
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: client}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: "127.0.0.1:5000/hello:v1", imagePullPolicy: Never, command: [sleep, "600"]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
---
apiVersion: v1
kind: Pod
metadata: {name: impostor}
spec: {containers: [{name: etcd, image: "skiff.invalid/etcd:built-in", imagePullPolicy: Never}]}
MANIFEST
system get configmap coredns -o yaml |
    sed 's/^\( *\)ready$/&\n\1hosts {\n\1  192.0.2.7 app.test\n\1  fallthrough\n\1}/' | kubectl replace -f -
system rollout restart deployment/coredns
system rollout status deployment/coredns --timeout 60s
kubectl wait pod/client --for condition=Ready --timeout 60s
is "$(kubectl get pvc data -o jsonpath='{.spec.storageClassName}')" standard
eventually says 192.0.2.7 kubectl exec client -- busybox nslookup -type=a app.test.
says 'applied the DNS configuration' system logs deployment/coredns
eventually says 'waiting to start' kubectl logs impostor

kubectl delete pod client impostor --grace-period 1
kubectl drain kind-control-plane --ignore-daemonsets --timeout 60s
"$(readlink "$(command -v kind)")" node stop --name kind-kind 2
system wait pods -l k8s-app=kube-proxy --field-selector spec.nodeName=kind-worker --for condition=Ready=false --timeout 60s
echo passed
