#!/bin/bash
# kind_docker.sh ARCHIVE IMAGE: the Docker commands of kind's registry recipe, of ko and of kind's Go library.
# ARCHIVE is that of examples/hello-image.sh. IMAGE is in a registry, which plays the container `registry`.
set -euxo pipefail
is() { [ "$1" = "$2" ]; }
exits() {
    local code=0
    "${@:2}" || code=$?
    is "$code" "$1"
}
address=${2%%/*}
node=kind-control-plane

mkdir engine containers next
cat >engine/docker <<ENGINE
#!/bin/sh
echo "\$*" >>$PWD/calls
case "\$*" in
"inspect registry") echo '[{"Id": "0123456789abcdef", "Name": "/registry", "NetworkSettings": {"Networks": {},
    "Ports": {"5000/tcp": [{"HostIp": "${address%:*}", "HostPort": "${address#*:}"}]}}}]' ;;
"network inspect build") echo '[{"Name": "build"}]' ;;
"network inspect absent") exit 1 ;;
"ps -q --filter network=build") echo registry ;;
"ps --format {{.Names}}") echo registry ;;
"ps -a --format {{.Names}}") echo registry && ls $PWD/containers ;;
"ps -q --filter network=kind") grep -rl '"IPAddress": "[0-9]' $PWD/containers | sed 's|.*/||' ;;
"network inspect kind") echo '[{"Name": "kind", "Id": "fedcba9876543210"}]' ;;
"inspect one" | "inspect two" | "inspect three") cat $PWD/containers/\$2 ;;
"context inspect"*) echo "\${DOCKER_HOST:-}" ;;
"start one" | "stop one" | "rm one") ;;
"run --network kind two") read -r _ ;;
"run -d --network kind three")
    cp $PWD/records $PWD/records-at-start && mv $PWD/next/three $PWD/containers ;;
"save -- app:latest") cat $PWD/$1 ;;
ps* | network*) ;;
*) echo "real: \$*" && exit 7 ;;
esac
ENGINE
chmod +x engine/docker
PATH=${PATH%%:*}:$PWD/engine:${PATH#*:}
trap 'kind delete cluster' EXIT
kubectl config set-context kind-kind --cluster=kind --user=kind
kind create cluster

anonymous() { kubectl --as system:anonymous get --raw "/api/v1/namespaces/kube-public/configmaps$1"; }
anonymous /cluster-info >/dev/null
exits 1 anonymous ""
kubectl -n kube-public get configmap cluster-info -o jsonpath='{.data.kubeconfig}' >public
view() { kubectl config view --raw -o "jsonpath={$1}" "${@:2}"; }
is "$(view ..server --kubeconfig public)" https://$node:6443
is "$(view ..certificate-authority-data --kubeconfig public)" "$(view ..certificate-authority-data)"
exits 1 grep client public

is "$(exits 7 docker exec other ls -l)" "real: exec other ls -l"
is "$(docker ps --format '{{.Names}}' | xargs)" "registry $node"
is "$(docker ps -a --filter label=io.x-k8s.kind.cluster --format '{{.Label "io.x-k8s.kind.role"}}')" control-plane
is "https://$(docker port $node 6443)" "$(kubectl config view -o jsonpath='{..server}')"
is "$(docker inspect -f '{{.NetworkSettings.Networks.kind.IPAddress}}' $node)" \
    "$(kubectl get node $node -o jsonpath='{.status.addresses[0].address}')"
is "$(docker exec -e A=1 -w /etc $node sh -c 'echo $A $(cat hostname)')" "1 $node"
exits 3 docker container exec -t $node sh -c 'test -t 1 && exit 3'
exits 127 docker exec $node absent
docker exec $node cat /kind/version | grep '^v1\.'

# A link in the node leads to the node's file, and not to the machine's file of that name.
echo machine >secret
docker exec $node sh -c "mkdir -p $PWD && echo node >$PWD/secret && ln -s $PWD /home-link"
docker cp $node:/home-link/secret copy
docker cp "$1" $node:/home-link/secret
is "$(cat copy secret | xargs)" "node machine"

docker exec $node sh -c 'ctr -n k8s.io images import --all-platforms - </home-link/secret'
docker exec $node ctr --namespace=k8s.io images tag --force 127.0.0.1:5000/hello:v1 kind.local/hello:v2
docker exec $node crictl images | grep 'kind.local/hello  *v2'
kubectl run web --image kind.local/hello:v2 --image-pull-policy Never

# An image stays while a pod uses one of its layers, so this one has a layer of its own.
mkdir own
echo "$PWD" >own/file
tar -cf own/layer.tar -C own file
printf '{"os": "linux", "rootfs": {"type": "layers", "diff_ids": ["sha256:%s"]}}' \
    "$(sha256sum <own/layer.tar | cut -c -64)" >own/config.json
echo '[{"Config": "config.json", "RepoTags": ["own.test/unused:v1"], "Layers": ["layer.tar"]}]' >own/manifest.json
tar -c -C own manifest.json config.json layer.tar | docker exec -i $node ctr images import -
docker exec $node crictl rmi own.test/unused:v1
exits 1 docker exec $node crictl inspecti own.test/unused:v1

kind load docker-image app
docker exec $node crictl inspecti app | grep app:latest

docker network connect kind registry
is "$(docker inspect -f '{{.NetworkSettings.Networks.kind.IPPrefixLen}}' registry)" 16
docker exec $node mkdir -p /etc/containerd/certs.d/mirrored.test
echo '[host."http://registry:5000"]' | docker exec -i $node cp /dev/stdin /etc/containerd/certs.d/mirrored.test/hosts.toml
docker exec $node systemctl restart containerd
docker exec $node crictl pull "mirrored.test/${2#*/}"
docker network disconnect kind registry
is "$(docker network inspect kind -f '{{range .Containers}}{{.Name}}{{end}}')" $node

# An unknown name goes to the machine's name server, which this network lacks.
resolves() { docker exec -e 'RES_OPTIONS=timeout:2 attempts:1' $node getent hosts "$1"; }
exits 1 docker network connect absent $node
docker network connect build $node
docker exec $node crictl pull "mirrored.test/${2#*/}"
is "$(docker network inspect kind -f '{{range .Containers}}{{.Name}}{{end}}')" $node
resolves registry.build.
docker network disconnect build $node
exits 2 resolves registry.build.
exits 1 docker network disconnect build $node

# The record of a container follows its engine, which gives an address that has become free to the next one.
container() {
    printf '[{"Id": "%s", "Name": "/%s", "NetworkSettings": {"Networks": {"kind": %s}}}]' \
        "$1" "$1" "{\"IPAddress\": \"$2\", \"Aliases\": [\"db\"]}" >"${3:-containers}/$1"
}
ln -s "$(find "$HOME/../state/data" -maxdepth 1 -name clusters)/kind-network.json" records
kubectl wait pod/web --for condition=Ready --timeout 60s
in_pod() { kubectl exec web -- nslookup -type=a "$1" | grep -o '240\.243\.0\.[0-9]*'; }
container one 192.0.2.2
docker start one
resolves one.
grep -F 192.0.2.2 records
first=$(in_pod db.)
container one ""
docker stop one
exits 1 grep -F 192.0.2.2 records
container two 192.0.2.2
# The engine ends this container when it gets a line. The watcher inherits descriptor 3, so cat waits for its last update.
timeout 60 sh -c "until docker exec $node getent hosts two.; do :; done" | docker run --network kind two 3>&1 | cat
second=$(in_pod two.)
is "$(in_pod db.)" "$second"
: >calls
is "$(docker network inspect kind -f '{{len .Containers}} {{.Containers.two.Name}}')" "3 two"
is "$(grep -c '^inspect two' calls)" 1
rm containers/one
DOCKER_HOST=other docker rm one
resolves one.
docker rm one
exits 2 resolves one.

# The second container ends unnoticed. The third gets its address from the engine, but no used one from skiff.
container two ""
container three 192.0.2.2 next
docker run -d --network kind three
exits 1 grep -F 192.0.2.2 records-at-start
third=$(in_pod three.)
is "$(printf '%s\n' "$first" "$second" "$third" | sort -u | wc -l)" 3
is "$(in_pod db.)" "$third"
rm containers/*
is "$(docker network inspect fedcba987654 -f '{{.Id}} {{(index .IPAM.Config 0).Subnet}}')" "fedcba9876543210 127.243.0.0/16"

docker stop -t 1 $node
exits 1 docker exec $node true
docker start $node
docker exec $node test -f /home-link/secret

exits 1 docker rm $node
is "$(exits 7 docker rm -f $node other | xargs)" "$node real: rm -f other"
is "$(kind get clusters)" ""
exits 1 test -e records
echo passed
