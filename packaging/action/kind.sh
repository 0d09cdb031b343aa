# shellcheck shell=bash
# The part of the script `cluster` that stands in for helm/kind-action. That script sets `work`.
# shellcheck disable=SC2154

# Prints the names of the inputs that ask for something of kind.
kind_inputs() {
    local name variable
    for name in cluster_name config node_image kubeconfig install_only registry; do
        variable=INPUT_${name^^}
        [ "${!variable:-false}" = false ] || printf '%s ' "$name"
    done
}

has_cluster() {
    [[ $'\n'$(kind get clusters --quiet)$'\n' = *$'\n'"$1"$'\n'* ]]
}

start_kind() {
    local name=${INPUT_CLUSTER_NAME:-chart-testing}
    if [ "${INPUT_INSTALL_ONLY:-false}" = false ]; then
        create_cluster "$name"
    fi
    if [ "${INPUT_REGISTRY:-}" = true ]; then
        start_registry "$name"
    fi
}

create_cluster() {
    local name=$1
    if kind create cluster "--name=$name" "--wait=${INPUT_WAIT:-60s}" "--config=${INPUT_CONFIG:-}" \
        "--image=${INPUT_NODE_IMAGE:-}" "--kubeconfig=${INPUT_KUBECONFIG:-}"; then
        # Only a cluster that this step has created is deleted at the end.
        echo "cluster=$name" >>"$GITHUB_STATE"
        # skiff's own commands act on the cluster that this variable leads to.
        [ -n "${INPUT_KUBECONFIG:-}${KUBECONFIG:-}" ] || echo "KUBECONFIG=$HOME/.kube/config" >>"$GITHUB_ENV"
    elif [ -z "$(kind_inputs)" ] && has_cluster "$name"; then
        # Jobs of one user that ask for no name can run side by side.
        echo "::warning::another job has the cluster $name, so this one gets a temporary cluster that is not kind's"
        start_temporary
    else
        die_without_cluster
    fi
}

start_registry() {
    local name=${INPUT_REGISTRY_NAME:-kind-registry} port=${INPUT_REGISTRY_PORT:-5000} container
    [[ $name =~ ^[A-Za-z0-9][A-Za-z0-9_.-]*$ && $port =~ ^[0-9]+$ ]] || die "the input registry_name or registry_port is invalid"
    container=$(docker run --detach --restart=always "--name=$name" "--publish=127.0.0.1:$port:$port" \
        "--env=REGISTRY_HTTP_ADDR=0.0.0.0:$port" "--env=REGISTRY_STORAGE_DELETE_ENABLED=${INPUT_REGISTRY_ENABLE_DELETE:-false}" \
        "${INPUT_REGISTRY_IMAGE:-registry:2}") || die "Docker cannot start the registry"
    echo "registry=$container" >>"$GITHUB_STATE"
    # Docker pushes without TLS only to a name on loopback.
    if [[ $(getent ahostsv4 "$name") != 127.* ]]; then
        sudo --non-interactive tee --append /etc/hosts <<<"127.0.0.1 $name" >/dev/null || die "cannot add $name to /etc/hosts"
    fi
    echo "LOCAL_REGISTRY=$name:$port" >>"$GITHUB_OUTPUT"
    if [ "${INPUT_INSTALL_ONLY:-false}" = false ]; then
        connect_registry "$1" "$name" "$name:$port"
    fi
}

# connect_registry CLUSTER CONTAINER ADDRESS: lets the nodes pull from the registry, and advertises it to tools.
connect_registry() {
    local address=$3 node
    docker network connect kind "$2"
    for node in $(kind get nodes "--name=$1"); do
        # shellcheck disable=SC2016
        docker exec --interactive "$node" sh -c 'mkdir -p "$0" && cat >"$0/hosts.toml"' "/etc/containerd/certs.d/$address" \
            <<<"[host.\"http://$address\"]"
    done
    kubectl ${INPUT_KUBECONFIG:+"--kubeconfig=$INPUT_KUBECONFIG"} "--context=kind-$1" --namespace=kube-public \
        create configmap local-registry-hosting \
        "--from-literal=localRegistryHosting.v1=$(printf '%s: "%s"\n' host "$address" hostFromClusterNetwork "$address")"
}

stop_kind() {
    local cluster=${STATE_cluster:-} is_clean=true
    # The job may have deleted the cluster itself.
    if [ -n "$cluster" ] && has_cluster "$cluster"; then
        if has_job_failed; then
            skiff why --state "--name=kind-${cluster//./--}" >"$work/log" 2>&1 || true
            print_log
        fi
        kind delete cluster "--name=$cluster" "--kubeconfig=${INPUT_KUBECONFIG:-}" || is_clean=false
    fi
    if [ -n "${STATE_registry:-}" ]; then
        # This fails if the registry was never connected.
        docker network disconnect kind "${STATE_registry:0:12}" 2>/dev/null || true
        docker rm --force "$STATE_registry" || is_clean=false
    fi
    [[ $is_clean = true || ${INPUT_IGNORE_FAILED_CLEAN:-} = true ]] || die "the cluster or the registry was not deleted"
}
