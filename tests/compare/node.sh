# shellcheck shell=bash
# Sourced by csi and kubelet: a cluster of one node, either skiff or Kubernetes 1.34 with containerd.
#
# The node has mount, PID, IPC, network and cgroup namespaces of its own, and its own /dev, /etc, /var/lib,
# /var/log and /run. Installs Kubernetes with micromamba unless KUBERNETES_BIN names a folder with it. Runs
# SKIFF_BIN or the debug build. Needs root and cgroup v1. The caller sets self (its path) and here (this
# folder).
: "${self:?}" "${here:?}"
# shellcheck source=tests/lib/packages.sh
. "$here/../lib/packages.sh"
IMAGE=localhost/hello:v1 ADDRESS=198.51.100.2 ORDINARY_USER=47112

# outside ARGUMENT...: installs what is missing, and runs the script again as the first process of new
# namespaces.
outside() {
    [ -d /sys/fs/cgroup/memory ] || { echo "this host has no cgroup v1" >&2; exit 77; }
    need_packages busybox-static containernetworking-plugins containerd curl iproute2 openssl runc uidmap umoci
    local target controllers own
    target=$(realpath -m "${CARGO_TARGET_DIR:-$here/../../target}")
    export SKIFF_BIN=${SKIFF_BIN:-$target/debug/skiff}
    need_kubernetes
    dir=$(mktemp -d)
    groups=()
    trap 'rm -rf "$dir"; for group in "${groups[@]}"; do find "$group" -depth -type d -delete; done' EXIT
    while IFS=: read -r _ controllers own; do
        controllers=${controllers#name=}
        own=/sys/fs/cgroup/${controllers:-unified}$own
        [ -d "$own" ] || continue
        mkdir "$own/skiff-compare-$$"
        groups+=("$own/skiff-compare-$$")
        [ "$controllers" != cpuset ] || cp "$own"/cpuset.{cpus,mems} "${groups[-1]}"
    done </proc/self/cgroup
    (
        for group in "${groups[@]}"; do echo 0 >"$group/cgroup.procs"; done
        NODE_DIR=$dir NODE_GROUPS=${groups[*]} exec unshare --mount --net --uts --ipc --cgroup --pid --fork --kill-child --mount-proc \
            "$self" "$@"
    )
}

# isolate: hides whatever a node would change on the machine.
isolate() {
    [ -z "$(ip link show up)" ] || { echo "$0: not in a network namespace of its own" >&2; exit 2; }
    export PATH=$KUBERNETES_BIN:$PATH HOME=$NODE_DIR
    hostname compare-node
    ip link add eth0 type veth peer name eth1
    ip address add $ADDRESS/32 dev eth0
    local name group
    for name in lo eth0 eth1; do ip link set $name up; done
    for name in "$NODE_DIR" /var/lib /var/log /run; do mount -t tmpfs -o mode=755 node "$name"; done
    cd "$NODE_DIR" || exit
    for group in $NODE_GROUPS; do mount --bind "$group" "$(cut -d/ -f1-5 <<<"$group")"; done
    # Runtimes create mount points in a hostPath of /dev.
    cp --archive --one-file-system /dev dev
    mount --bind /dev/pts dev/pts
    mount --rbind dev /dev
    mount --mkdir -t tmpfs -o nosuid,nodev shm /dev/shm
    mount --mkdir -t mqueue -o nosuid,nodev,noexec mqueue /dev/mqueue
    mkdir etc etc.work
    printf 'root:x:0:0::/root:/bin/sh\nordinary:x:%s:%s::%s:/bin/sh\n' $ORDINARY_USER $ORDINARY_USER "$NODE_DIR" >etc/passwd
    echo ordinary:47200000:65536 | tee etc/subuid >etc/subgid
    printf 'search node.test\nnameserver 198.51.100.53\noptions timeout:1\n' >etc/resolv.conf
    printf '127.0.0.1 localhost\n%s compare-node\n' $ADDRESS >etc/hosts
    mount -t overlay -o "lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/etc.work" node /etc
    mount --make-rshared /
    "$here/../lib/hello-image.sh" image - >/dev/null
}

# protect_sysctls: keeps a node that runs as root from tuning the kernel. Under these mounts, an ordinary user
# could not mount a new /proc.
protect_sysctls() {
    local name
    for name in vm kernel; do mount --bind -o ro /proc/sys/$name /proc/sys/$name; done
    for name in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_maxkeys,keys/root_maxbytes}; do
        cp "/proc/sys/$name" "${name//\//-}"
        mount --bind "${name//\//-}" "/proc/sys/$name"
    done
}

# start_skiff USER: starts a cluster as that user ID. The strict umask must not reach the pods.
start_skiff() {
    export SKIFF_DATA_DIR=/var/lib/skiff SKIFF_RUN_DIR=/run/skiff KUBECONFIG=/var/lib/skiff/kubeconfig SKIFF_IMAGE_CACHE_SIZE=0
    [ "$1" -ne 0 ] || protect_sysctls
    install -d -o "$1" -g "$1" $SKIFF_DATA_DIR $SKIFF_RUN_DIR
    # An ordinary user may be unable to enter the checkout.
    touch skiff
    mount --bind "$SKIFF_BIN" skiff
    skiff=(setpriv --reuid "$1" --regid "$1" --clear-groups "$PWD/skiff")
    (umask 077 && "${skiff[@]}" up --lan --node-name compare-node --advertise $ADDRESS --node-ip $ADDRESS >/dev/null)
}

# import_into_skiff LAYOUT NAME: imports an OCI layout that has one image.
import_into_skiff() {
    tar -cf image.tar -C "$1" .
    "${skiff[@]}" image import --name "$2" image.tar >import.log 2>&1 || fail_with import.log
}

# import_into_containerd LAYOUT NAME: imports the images of an OCI layout, with the tags that they have there.
import_into_containerd() {
    tar -c -C "$1" . | ctr --namespace k8s.io images import --base-name "${2%:*}" - >/dev/null
}

# start_kubelet: starts a control plane, containerd and the kubelet, and waits for the Node.
start_kubelet() {
    protect_sysctls
    umoci config --image image/layout:v1 --tag pause --config.entrypoint /bin/sleep --config.cmd 2147483647
    mkdir cni
    echo '{"cniVersion": "0.3.1", "name": "pods", "type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}' >cni/pods.conf
    cat >containerd.toml <<CONFIG
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "${IMAGE%:*}:pause"
restrict_oom_score_adj = true
disable_apparmor = true
# The defaults since containerd 2.0.
enable_unprivileged_ports = true
enable_unprivileged_icmp = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
CONFIG
    cat >kubelet.yaml <<CONFIG
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $PWD/pki/ca.crt}}
evictionHard: {memory.available: 0%}
failSwapOn: false
makeIPTablesUtilChains: false
nodeStatusUpdateFrequency: 2s
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
syncFrequency: 10s
volumePluginDir: $PWD/plugins
volumeStatsAggPeriod: 5s
CONFIG
    containerd --config containerd.toml >/var/log/containerd 2>&1 &
    export KUBECONFIG=$PWD/kubeconfig CONTROLLER_FLAGS="--kube-api-qps 200 --kube-api-burst 400" API_FLAGS="--kubelet-preferred-address-types \
        InternalIP --kubelet-client-certificate $PWD/pki/admin.crt --kubelet-client-key $PWD/pki/admin.key"
    coproc "$here/control-plane" "$KUBERNETES_BIN" . sh -c 'echo; exec sleep infinity'
    read -r -u "${COPROC[0]}"
    import_into_containerd image/layout $IMAGE
    # Twice, because a CSI scenario kills it.
    for _ in 1 2; do
        kubelet --config kubelet.yaml --kubeconfig pki/node.kubeconfig --hostname-override compare-node --node-ip $ADDRESS || true
    done >/var/log/kubelet 2>&1 &
    kubectl wait --timeout 2m --for create node/compare-node >/dev/null || fail_with /var/log/kubelet
}

# fail_with LOG: prints the end of a log and exits.
fail_with() {
    tail -n 20 "$1"
    exit 1
}

is_inside() {
    [ $$ -eq 1 ] && [ -n "${NODE_DIR:-}" ]
}
