# shellcheck shell=bash
# The helpers of tests/release-checks/vm/scenario. N is a guest's number. All state is in $VMDIR, so that
# steps can run in separate calls.
: "${here:?}" "${package:?}"
export KUBECONFIG=$VMDIR/kubeconfig
# Long, because the guests are emulated.
AWAIT_SECONDS=300

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# expect WHAT EXPECTED ACTUAL
expect() {
    [ "$2" = "$3" ] || fail "$1: expected \"$2\", got \"$3\""
    echo "ok: $1: $(head -c 200 <<<"${3:-none}" | xargs)"
}

# await WHAT COMMAND...
await() {
    local what=$1 start=$SECONDS
    shift
    until "$@" &>"$VMDIR/await.log"; do
        [ $((SECONDS - start)) -lt $AWAIT_SECONDS ] || fail "timed out: $what: $(tail -5 "$VMDIR/await.log")"
        sleep 2
    done
    echo "ok: $what (after $((SECONDS - start)) s)"
}

# in_parallel FUNCTION N...
in_parallel() {
    local n job jobs=()
    for n in "${@:2}"; do
        "$1" "$n" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job"; done
}

diagnose() {
    local n
    kubectl get nodes,pods -o wide || true
    for n in $(seq "$(wc -w <<<"$VMSYSTEMS")"); do
        echo "-- n$n"
        timeout 30 guest ssh "$n" sudo journalctl --no-pager -n 15 -t skiff-server -t skiff-agent </dev/null || true
    done
}

# run_steps STEP...: calls the function step_STEP for each.
run_steps() {
    local step
    trap '[ $? -eq 0 ] || diagnose' EXIT
    for step; do
        echo "== $step (at $SECONDS s)"
        "step_$step"
    done
    echo "== passed in $SECONDS s: $*"
}

## Guests

on() { guest ssh "$@"; }
halt() { guest halt "$1"; }
boot() { guest start "$1" && guest wait "$1"; }
mode() { cat "$VMDIR/n$1.mode" 2>/dev/null || echo rootless; }

# skiff N ARGUMENT...
skiff() {
    if [ "$(mode "$1")" = root ]; then on "$1" sudo skiff "${@:2}"; else on "$1" skiff "${@:2}"; fi
}

# pid_of N server|agent
pid_of() {
    local manager='systemctl --user'
    [ "$(mode "$1")" = rootless ] || manager=systemctl
    on "$1" "$manager show --value --property=MainPID skiff-$2.service"
}

daemons() {
    local n
    for n; do echo "$(pid_of "$n" server) $(pid_of "$n" agent)"; done
}

containers() {
    local n
    for n; do on "$n" pgrep -x httpd || echo "no container on n$n at $(date +%N)"; done
}

# has_restarted N DAEMONS: every daemon that ran has another process, and the node is ready.
has_restarted() {
    local old new index
    read -ra old <<<"$2"
    read -ra new <<<"$(daemons "$1")"
    for index in 0 1; do
        [ "${old[index]}" = 0 ] || { [ "${new[index]}" != 0 ] && [ "${new[index]}" != "${old[index]}" ]; } || return 1
    done
    skiff "$1" status | grep 'skiff-agent.service, active' && are_ready "$1"
}

takeovers() { on "$1" 'sudo journalctl -b -t skiff-agent | grep -c "took over from" || true'; }
has_taken_over() { [ "$(takeovers "$1")" -gt "$2" ]; }

## Provisioning: the calls that vagrant/provisioner.rb makes

# provision N SCRIPT ARGUMENT...
provision() {
    tar -C "$here/../../../vagrant" -c provision | on "$1" "tar -C /tmp -x && SKIFF_MODE=$(mode "$1") bash /tmp/provision/${*:2}"
}

prepare() {
    on "$1" 'cat >/tmp/skiff.deb' <"$package"
    provision "$1" prepare.sh /tmp/skiff.deb
}

# install_skiff N server|agent [SERVER-N]
install_skiff() {
    local join=()
    if [ $# -gt 2 ] && ! provision "$1" cluster.sh installed; then
        provision "$3" cluster.sh invite "n$1" "$2" | on "$1" 'umask 077 && cat >/tmp/token'
        join=("https://10.77.0.1$3:6443" /tmp/token)
    fi
    provision "$1" install.sh "$2" "10.77.0.1$1" "${join[@]}"
}

use_server() {
    provision "$1" cluster.sh kubeconfig "10.77.0.1$1" >"$KUBECONFIG"
}

## The cluster

kubectl() { command kubectl --request-timeout=30s --cache-dir="$VMDIR/cache" "$@"; }
field() { kubectl get "$1" -o "jsonpath={$2}"; }
has_field() { [ "$(field "$1" "$2")" = "$3" ]; }

are_ready() {
    local n
    for n; do has_field "node/n$n" '.status.conditions[?(@.type=="Ready")].status' True || return 1; done
}

has_voters() {
    [ "$(skiff 1 server list | grep -c 'voter *online')" -eq "$1" ]
}

# Prints the name, node and start time of the example's ready pods that are not being deleted.
replicas() {
    kubectl get pods -l app=hello --no-headers -o 'custom-columns=:.metadata.name,:.spec.nodeName,:.status.containerStatuses[0].state.running.startedAt,:.status.conditions[?(@.type=="Ready")].status,:.metadata.deletionTimestamp' |
        awk '$4 == "True" && $5 == "<none>" {print $1, $2, $3}'
}

pod_states() {
    kubectl get pods -l app=hello --no-headers -o 'custom-columns=:.metadata.uid,:.status.containerStatuses[0].restartCount,:.status.containerStatuses[0].containerID'
}

has_replicas_without() { [ "$(replicas | awk -v node="$1" '$2 != node' | wc -l)" -eq 3 ]; }
has_replicas_since() { [ "$(replicas | awk -v since="$1" '$3 >= since' | wc -l)" -eq 3 ]; }
is_spread() { [ "$(replicas | cut -d' ' -f2 | sort | xargs)" = "n1 n2 n3" ] && [ "$(pod_states | wc -l)" -eq 3 ]; }
has_no_replicas() { [ -z "$(pod_states)" ]; }

# Restarts the example with one replica on each node.
spread_example() {
    await "no node is tainted" has_field nodes '.items[*].spec.taints[*].key' ''
    kubectl scale deployment hello --replicas 0
    kubectl delete pods -l app=hello --wait=false
    await "the old replicas are gone" has_no_replicas
    kubectl scale deployment hello --replicas 3
    await "each node runs one replica" is_spread
}

# serves_everywhere N...: the node port of each guest answers from all three replicas.
serves_everywhere() {
    local n pods
    pods=$(replicas | awk '{print "Hello from " $1}' | sort)
    [ "$(wc -l <<<"$pods")" -eq 3 ] || return 1
    for n; do
        [ "$(curl -sS --noproxy '*' --fail-early --max-time 10 "http://10.77.0.1$n:30080/?[1-20]" | grep Hello | sort -u)" = "$pods" ] || return 1
    done
}

# run_pod NAME N SCRIPT: with 32 MiB of memory, and the guest's /var/tmp/grace at /host.
run_pod() {
    on "$2" mkdir -p -m 777 /var/tmp/grace
    kubectl create -f - <<POD
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeName: n$2
  restartPolicy: Never
  terminationGracePeriodSeconds: 60
  volumes: [{name: host, hostPath: {path: /var/tmp/grace}}]
  containers:
    - name: main
      image: 127.0.0.1:5000/hello:v1
      command: [sh, -c, '$3']
      resources: {limits: {memory: 32Mi}}
      volumeMounts: [{name: host, mountPath: /host}]
POD
}

# The pod stops growing at 128 MiB, which the guest could spare: only its limit can kill it.
expect_oom_kill() {
    # shellcheck disable=SC2016
    run_pod greedy "$1" 'x=0123456789abcdef; while [ ${#x} -lt 100000000 ]; do x=$x$x; done'
    await "a pod over its limit on n$1 ($(mode "$1")) is OOMKilled" has_field pod/greedy '.status.containerStatuses[0].state.terminated.reason' OOMKilled
    kubectl delete pod greedy
}

# Creates ConfigMaps on all three servers in turn, and records those that were acknowledged.
write_until_stopped() {
    local count=0 key
    for key in 'users[0].user.client-certificate' 'users[0].user.client-key' 'clusters[0].cluster.certificate-authority'; do
        kubectl config view --raw -o "jsonpath={.$key-data}" | base64 -d >"$VMDIR/${key##*.}"
    done
    until [ -e "$VMDIR/stop" ]; do
        count=$((count + 1))
        if curl -sf --noproxy '*' --connect-timeout 1 --max-time 10 -o /dev/null --cacert "$VMDIR/certificate-authority" \
            --cert "$VMDIR/client-certificate" --key "$VMDIR/client-key" --json "{\"metadata\": {\"name\": \"write-$$-$count\"}}" \
            "https://10.77.0.1$((count % 3 + 1)):6443/api/v1/namespaces/default/configmaps"; then
            echo "configmap/write-$$-$count" >>"$VMDIR/acknowledged"
        fi
    done
}

has_acknowledged() { [ "$(wc -l <"$VMDIR/acknowledged")" -ge "$1" ]; }
lost_writes() { comm -23 <(sort "$VMDIR/acknowledged") <(kubectl get configmaps -o name | sort); }
