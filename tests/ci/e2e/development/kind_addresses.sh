#!/bin/bash
# kind_addresses.sh ARCHIVE: a CI job with two clusters that call each other. ARCHIVE is that of
# examples/hello-image.sh. The job works in the current directory.
set -euxo pipefail
eventually() {
    local deadline=$((SECONDS + 60))
    until "$@"; do
        ((SECONDS < deadline)) || return 1
        sleep 0.2
    done
}
east() { kubectl --context kind-east "$@"; }
west() { kubectl --context kind-west "$@"; }
on_host() { busybox "$@"; }
in_east() { east exec east -- "$@"; }
in_west() { west exec west -- "$@"; }
# answers PLACE ADDRESS: east's pod answers a client there.
answers() { [ "$("$1" wget -qO- "http://$2/")" = "Hello from east" ]; }
address() { east get service "$1" -o jsonpath='{.status.loadBalancer.ingress[*].ip}' | grep .; }
node_address() { "$1" get nodes -o jsonpath='{.items[*].status.addresses[?(@.type=="InternalIP")].address}'; }

trap 'kind delete clusters east west' EXIT
for name in west east; do
    kind create cluster --name $name
    kind load image-archive --name $name "$1"
    $name run $name --image 127.0.0.1:5000/hello:v1 --image-pull-policy Never
done
for name in first second; do
    east expose pod east --name $name --type LoadBalancer --port 8000 --target-port 8080
done
east expose pod east --name low --type LoadBalancer --port 80 --target-port 8080
for name in west east; do
    $name wait pod/$name --for condition=Ready --timeout 60s
done

node=$(node_address east)
[ "$node" != "$(node_address west)" ]
node_port=$(east get service first -o jsonpath='{.spec.ports[0].nodePort}')
first=$(eventually address first)
second=$(eventually address second)
[ "$first" != "$second" ]
for place in on_host in_east in_west; do
    for target in "$node:$node_port" "$first:8000" "$second:8000"; do
        eventually answers $place "$target"
    done
done
eventually answers in_east "$(eventually address low)"
eventually answers in_west "east-control-plane:$node_port"

kind get kubeconfig --name east --internal >internal
grep -q 'https://east-control-plane:6443' internal
kubectl --kubeconfig internal --server "https://$node:6443" get pod east
kubectl --kubeconfig internal --server "https://$node:6443" --tls-server-name east-control-plane get pod east
in_east nc east-control-plane 6443
in_west nc east-control-plane 6443

# A program on 127.0.0.1 stays out of the pods' reach.
port=$(kubectl config view -o jsonpath='{.clusters[?(@.name=="kind-west")].cluster.server}' | sed 's/.*://')
in_east nc 127.243.0.1 "$port" && exit 1

# MetalLB removes an address that is not of its pools, and later writes one that is.
set_ingress() { east patch service first --subresource status --type merge -p "{\"status\": {\"loadBalancer\": {\"ingress\": $1}}}"; }
set_ingress null
east wait service/first --for jsonpath='{.status.conditions[0].reason}'=ManagedElsewhere --timeout 60s
address first && exit 1
set_ingress '[{"ip": "127.243.255.200"}]'
eventually answers on_host 127.243.255.200:8000
eventually answers in_east 127.243.255.200:8000
[ "$(address first)" = 127.243.255.200 ]
echo passed
