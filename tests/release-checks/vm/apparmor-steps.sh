# shellcheck shell=bash
# The AppArmor step of tests/release-checks/vm/scenario. n2 is a rootless worker and n3 a worker in root mode,
# both with AppArmor and the .deb.

# apparmor_test_profile N --replace|--remove NAME [PATH]: a profile that only forbids writing /dev/shm/denied.
apparmor_test_profile() {
    on "$1" sudo apparmor_parser --skip-cache "$2" <<PROFILE
abi <abi/3.0>,
profile $3 ${4:-} flags=(attach_disconnected) {
  file, capability, network, unix, signal, ptrace,
  deny /dev/shm/denied w,
}
PROFILE
}

# apparmor_container NAME FIELDS
apparmor_container() {
    echo "{name: $1, image: '127.0.0.1:5000/hello:v1', command: [sh, -c, 'trap exit TERM; sleep 9999 & wait'], $2}"
}

# apparmor_pod N: its grace period outlasts every wait, so it is deleted in time only if SIGTERM arrives.
apparmor_pod() {
    local probe='{exec: {command: [sh, -c, "cat /proc/self/attr/current >/dev/shm/probe"]}, periodSeconds: 5, timeoutSeconds: 60}'
    local hook='{exec: {command: [sh, -c, "cat /proc/self/attr/current >/dev/shm/hook"]}}'
    kubectl create -f - <<POD
apiVersion: v1
kind: Pod
metadata: {name: apparmor-$1}
spec:
  nodeName: n$1
  terminationGracePeriodSeconds: 3600
  containers:
    - $(apparmor_container default "startupProbe: $probe, lifecycle: {postStart: $hook}")
    - $(apparmor_container unconfined 'securityContext: {appArmorProfile: {type: Unconfined}}')
    - $(apparmor_container localhost 'securityContext: {allowPrivilegeEscalation: false, appArmorProfile: {type: Localhost, localhostProfile: skiff-test-local}}')
POD
}

# apparmor_exec N CONTAINER SCRIPT: prints the output on one line.
apparmor_exec() { kubectl exec "apparmor-$1" -c "$2" -- sh -c "$3" | xargs; }

apparmor_is_missing() {
    field "pod/apparmor-$1" '.status.containerStatuses[?(@.name=="localhost")].state.waiting.message' | grep 'skiff-test-local.* is not loaded'
}

apparmor_check_node() {
    local n=$1 default='skiff-default (enforce)'
    local at_path='busybox mkdir /skiff-test && busybox cp /bin/sh /skiff-test/sh && /skiff-test/sh -c "cat /proc/self/attr/current"'
    local write='if (: >/dev/shm/denied) 2>/dev/null; then echo written; else echo denied; fi'
    apparmor_test_profile "$n" --replace skiff-test-path /skiff-test/sh
    apparmor_pod "$n"
    await "n$n: a container waits for its missing profile" apparmor_is_missing "$n"
    apparmor_test_profile "$n" --replace skiff-test-local
    await "n$n: it starts once the profile is loaded" has_field "pod/apparmor-$n" '.status.conditions[?(@.type=="Ready")].status' True

    expect "n$n: the profiles of a container, exec, probe and hook" "$default $default $default $default" \
        "$(apparmor_exec "$n" default 'cat /proc/1/attr/current /proc/self/attr/current /dev/shm/probe /dev/shm/hook')"
    expect "n$n: the host's profile does not attach" "$default written" "$(apparmor_exec "$n" default "$at_path; $write")"
    # With AppArmor 4 the label is "skiff (unconfined)".
    expect "n$n: Unconfined, where it does attach" "unconfined skiff-test-path (enforce)" \
        "$(apparmor_exec "$n" unconfined "cat /proc/1/attr/current; $at_path" | sed 's/^skiff (unconfined)/unconfined/')"
    expect "n$n: Localhost is enforced" "skiff-test-local (enforce) denied" "$(apparmor_exec "$n" localhost "cat /proc/1/attr/current; $write")"
    expect "n$n: skiff check finds the profile" 1 "$(skiff "$n" check | grep -c '^ok *AppArmor *containers get')"

    kubectl delete pod "apparmor-$n" --wait=false
    await "n$n: SIGTERM reaches the containers" apparmor_pod_is_gone "$n"
    apparmor_test_profile "$n" --remove skiff-test-local
    apparmor_test_profile "$n" --remove skiff-test-path /skiff-test/sh
}

apparmor_pod_is_gone() {
    local found
    found=$(kubectl get pod "apparmor-$1" --ignore-not-found -o name) && [ -z "$found" ]
}

step_apparmor() {
    apparmor_check_node 2
    # A root agent needs no package: it loads its built-in copy.
    on 3 'sudo apparmor_parser --remove /etc/apparmor.d/skiff-default && sudo rm /etc/apparmor.d/skiff-default'
    apparmor_check_node 3
    on 3 sudo cp /usr/share/skiff/apparmor/skiff-default /etc/apparmor.d/
}
