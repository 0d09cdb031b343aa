# shellcheck shell=bash
# Sourced by each program's script, which calls `sandbox` first. See ../README.md.
set -euo pipefail

# sandbox SOURCE:PACKAGE...: installs the packages, and starts the script again as an ordinary user in new
# namespaces.
sandbox() {
    [ -n "${SANDBOX_NODE:-}" ] || exec "$(dirname "$0")/lib/sandbox" "${0##*/}" "$@"
    export NODE=$SANDBOX_NODE IMAGE=programs.test/base:v1 FILES=/mnt/suite/files LANG=C.UTF-8 PYTHONPATH=/mnt/program/pip
    export PATH=/mnt/bin:/mnt/kubectl/conda/bin:/mnt/program/conda/bin:/mnt/program/pip/bin:$PATH
    export SKIFF_DATA_DIR=$HOME/data SKIFF_RUN_DIR=$HOME/run KUBECONFIG=$HOME/data/kubeconfig SKIFF_IMAGE_CACHE_SIZE=0
    trap 'exit 1' TERM
    trap 'echo "FAILED: line $LINENO: $BASH_COMMAND" >&2' ERR
    trap '[ $? -eq 0 ] || diagnose >&2' EXIT
}

# diagnose: prints the ends of all logs, the state of the pods, and the requests that the API server refused.
diagnose() {
    set +e
    trap - ERR
    shopt -s nullglob
    cd || return
    tail --verbose --lines 25 ./*.log data/logs/{server,agent}.log data/agent/logs/*/*/*.log
    kubectl get pods --all-namespaces --request-timeout 10s
    kubectl events --all-namespaces --types Warning --request-timeout 10s
    jq -r 'select(.responseStatus.code >= 400) | "\(.responseStatus.code) \(.verb) \(.requestURI) \(.responseStatus.message)"' \
        audit.json | sort | uniq -c
}

# up [FLAG...]: starts the cluster.
# shellcheck disable=SC2120 # Few scripts pass flags.
up() {
    echo '{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], rules: [{level: Metadata}]}' >audit.yaml
    logged skiff up --lan --advertise "$NODE" --node-ip "$NODE" --audit-policy-file audit.yaml --audit-log-path audit.json "$@"
    logged kubectl create -f /mnt/suite/lib/mounts.yaml
    eventually "the cluster admits pods" '*host-usr*' kubectl run probe --image "$IMAGE" --dry-run=server -o yaml
}

# image [OPTION...]: imports $IMAGE, with the files in ./root and these options of `umoci config`. mounts.yaml
# supplies the rest.
# shellcheck disable=SC2120 # Few scripts pass options.
image() {
    mkdir -p root/{etc,tmp,var}
    chmod 1777 root/tmp
    ln -s usr/{bin,lib,lib64} root
    cp -a /etc/alternatives root/etc
    echo app:x:1000:1000::/tmp:/bin/sh >root/etc/passwd
    umoci init --layout layout
    umoci new --image layout:v1
    umoci insert --rootless --image layout:v1 root /
    umoci config --image layout:v1 --config.user 1000:1000 --config.workingdir /tmp \
        --config.env={"PATH=$PATH","PYTHONPATH=$PYTHONPATH","LANG=$LANG"} "$@"
    logged skiff image import layout --name "$IMAGE"
}

# logged COMMAND...: runs a command whose output is shown only if the script fails.
logged() { "$@" >>"$HOME/${1##*/}.log" 2>&1 || fail "$*"; }

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# apply: applies the manifests on standard input.
apply() { logged kubectl apply --server-side --validate=false -f -; }

# grant VERBS RESOURCES: permits requests of the default service account in its namespace.
grant() {
    logged kubectl create role "${2%%[,/]*}" --verb "$1" --resource "$2"
    logged kubectl create rolebinding "${2%%[,/]*}" --role "${2%%[,/]*}" --serviceaccount default:default
}

# field OBJECT JSONPATH [FLAG...]
field() { kubectl get "$1" -o "jsonpath=$2" "${@:3}"; }

# with_token TOKEN ARGUMENT...: runs kubectl with a token in place of the administrator's certificate.
with_token() {
    kubectl config set-credentials bearer --token "$1" >/dev/null
    kubectl --user bearer "${@:2}"
}

# refused COMMAND...: succeeds if the command fails, and prints its errors as output.
refused() { ! "$@" 2>&1; }

# within SECONDS CLAIM PATTERN COMMAND...: repeats the command until it succeeds with output that matches the
# glob pattern.
within() {
    local deadline=$((SECONDS + $1)) output
    # shellcheck disable=SC2053 # The right side is a pattern.
    until output=$("${@:4}" 2>"$HOME/stderr") && [[ $output == $3 ]]; do
        [ $SECONDS -lt $deadline ] || fail "$2: expected '$3' from '${*:4}', got '$output' $(cat "$HOME/stderr")"
        sleep 1
    done
    echo "ok: $2"
}
check() { within 0 "$@"; }
eventually() { within 180 "$@"; }
