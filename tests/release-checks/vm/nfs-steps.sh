#!/bin/bash
# The steps of tests/release-checks/vm/nfs, as root in its guest. Both nodes reach the server on the guest's
# loopback.
# shellcheck disable=SC2317 # Conditions are called by name.
set -euo pipefail
[ "$(hostname)" = guest ] || { echo "run tests/release-checks/vm/nfs instead" >&2; exit 2; }
export SKIFF_DATA_DIR=/var/lib/skiff
share=/srv/share pods=namespaces/default/pods failed=0

api() {
    curl -sS --fail-with-body -m 60 --cacert ca.pem --cert cert.pem --key key.pem "https://127.0.0.1:6443/api/v1/$1" "${@:2}"
}
create() { api "$1" -H 'Content-Type: application/yaml' --data-binary "$2" -o reply || { cat reply; exit 1; }; }
delete() { for name in "$@"; do api "$pods/$name" -X DELETE -o reply; done; }
shows() { [[ $(api "$1" 2>&1) == *"$2"* ]]; }
has_event() { shows "events?fieldSelector=involvedObject.name=$1" "$2"; }
is_running() { shows "$pods/$1" '"phase": "Running"'; }
is_gone() { shows "$pods/$1" NotFound; }
helpers_are() { [ "$(pgrep -cx mount.nfs)" = "$1" ]; }
is_unmounted() { ! grep -qs ' - nfs' /proc/[0-9]*/mountinfo; }

# check WHAT COMMAND...: waits for the command to succeed.
check() {
    local deadline=$((SECONDS + 120))
    until "${@:2}"; do
        if [ $SECONDS -gt $deadline ]; then
            echo "FAILED $1"
            api events?fieldSelector=type=Warning | jq -r '.items[] | "  \(.involvedObject.name): \(.message)"' || true
            grep -ls 'nfs\|rpc_wait' /proc/[0-9]*/task/*/stack | while read -r stack; do
                xargs -0 <"${stack%stack}cmdline"
                cat "$stack"
            done || true
            failed=1
            return
        fi
        sleep 2
    done
    echo "ok     $1 ($SECONDS s)"
}

# pod NAME NODE SOURCE SCRIPT [MOUNT]: runs the script with the volume at /v, and then sleeps as "sleep 9000".
pod() {
    create $pods "
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeName: node-$2
  terminationGracePeriodSeconds: 1
  securityContext: {fsGroup: 4242}
  volumes: [{name: v, $3}]
  containers:
  - {name: c, image: 'localhost/test:v1', command: [sh, -c, '$4; exec sleep 9000'],
     resources: {limits: {ephemeral-storage: 1Mi}}, volumeMounts: [{name: v, mountPath: /v, ${5:-}}]}"
}

systemctl stop nfs-ganesha
mkdir -p "$share/a b,ro" /run/ganesha
head -c 4M /dev/zero >$share/large
cat >ganesha.conf <<CONF
NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; }
NFSV4 { Graceless = true; Only_Numeric_Owners = true; }
EXPORT { Export_Id = 1; Path = $share; Pseudo = /share; Protocols = 4; Access_Type = RW; Squash = None; SecType = sys; FSAL { Name = VFS; } }
CONF
ganesha.nfsd -F -f "$PWD/ganesha.conf" -L "$PWD/ganesha.log" &
server=$!
trap 'kill -CONT $server' EXIT
./skiff up --nodes 2 --port 6443 --timeout 600
./skiff image import layout --name localhost/test:v1 2>&1 | cat
for pair in ca:certificate-authority cert:client-certificate key:client-key; do
    sed -n "s/.*${pair#*:}-data: //p" $SKIFF_DATA_DIR/kubeconfig | base64 -d >"${pair%:*}.pem"
done

claim='persistentVolumeClaim: {claimName: shared}' inline='nfs: {server: 127.0.0.1, path: /share}'
create persistentvolumes "
apiVersion: v1
kind: PersistentVolume
metadata: {name: shared}
spec: {accessModes: [ReadWriteMany], capacity: {storage: 1Gi}, mountOptions: [nfsvers=4.1, noatime, lookupcache=none, bg], $inline}"
create namespaces/default/persistentvolumeclaims "
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: shared}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}, storageClassName: ''}"

mv /sbin/mount.nfs{,.away}
pod one 1 "$claim" 'grep " /v " /proc/mounts >/v/one; until grep nfs /v/two; do sleep 2; done; touch /v/both'
check "a missing mount.nfs is named" has_event one nfs-common
mv /sbin/mount.nfs{.away,}
pod two 2 "$claim" 'until grep nfs /v/one >/v/two; do sleep 2; done'
check "two nodes share a ReadWriteMany claim" test -e $share/both
check "mountOptions apply" grep -q 'noatime.*vers=4.1' $share/two
pod odd 1 'nfs: {server: localhost, path: "/share/a b,ro"}' 'touch /v/file; exec sleep 9001' 'subPath: sub'
check "a path stays text, and a subPath is created" test -e "$share/a b,ro/sub/file"
# control/resources/verdicts names this function.
an_export_can_be_read_only() {
    pod reader 2 'nfs: {server: 127.0.0.1, path: /share, readOnly: true}' 'rm /v/large'
    check "readOnly holds" shows $pods/reader/log Read-only
}
an_export_can_be_read_only
pod missing 1 'nfs: {server: 127.0.0.1, path: /none}' true
check "a missing export is named" has_event missing 'No such file'
delete missing

kill -STOP $server
pod backup 2 'hostPath: {path: /var/lib/kubelet/pods}' 'until grep -o io~nfs/shared /proc/mounts; do sleep 2; done' \
    'mountPropagation: HostToContainer'
check "a pod with the kubelet's directory starts, and sees the claim" shows $pods/backup/log io~nfs
pod early 1 "$inline" true
check "a mount times out while the server is down" has_event early 'has not responded'
delete early
check "a pod that waits for its mount is deleted" is_gone early
check "its mount.nfs has ended" helpers_are 0
kill -KILL "$(pgrep -fx 'sleep 9001')"
check "a restart waits for the server" has_event odd 'has not responded'
delete odd two reader
for name in odd two reader; do check "$name is deleted" is_gone $name; done
pod late 1 "$inline" true
pod patient 1 "$inline" 'touch /v/patient'
check "two mounts are under way" helpers_are 2
kill -KILL "$(ps -o ppid= -p "$(pgrep -nx mount.nfs)" | tr -d ' ')"
delete late
check "the next agent deletes a pod whose mount is under way" is_gone late
pod exporter 1 'hostPath: {path: /}' true 'readOnly: true, mountPropagation: HostToContainer'
check "a pod with the host's root starts" is_running exporter
check "the node serves statistics" shows nodes/node-1/proxy/stats/summary '"one"'
pod greedy 1 'emptyDir: {}' 'head -c 2000000 /dev/zero >/v/file'
check "the node evicts" shows $pods/greedy Evicted

kill -CONT $server
check "a waiting pod starts when the server is back" test -e $share/patient
check "an export does not count as ephemeral storage" is_running one
delete one patient
check "no mount.nfs is left" helpers_are 0
check "no mount is left" is_unmounted
pod last 1 "$claim" true
check "the claim is mounted again" is_running last
kill -STOP $server
./skiff down --purge --yes && touch down &
check "skiff down does not wait for the server" test -e down
check "no file was deleted" ls $share/{large,one,two,both,patient,"a b,ro/sub/file"}
check "fsGroup changed no file" test -z "$(find $share -gid 4242)"
exit $failed
