# shellcheck shell=bash
# Sourced by the recording scripts, which first set `root` to the path at which skiff sees the directory of a recording.
here=$(dirname "$(readlink -f "$0")")
: "${root:?}"
image=golden.test/hello:v1

skiff() { setpriv --reuid golden --regid golden --clear-groups "$root/skiff" "$@"; }

# await COMMAND...: repeats the command until it succeeds, for up to two minutes.
await() {
    local end=$((SECONDS + 120))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || { echo "timed out: $*" >&2; exit 1; }
        sleep 0.1
    done
}

# Gives the namespaces a host name, the user `golden`, the work directory as $root, and the pods' image as $root/layout.
prepare_machine() {
    [ "$(ip -o link | wc -l)" -eq 1 ] || { echo "not in a network namespace of its own" >&2; exit 1; }
    hostname golden
    ip link set lo up
    mount --bind "$WORK" "$root"
    cd "$root" || exit
    mkdir etc home
    mount -t tmpfs tmpfs etc
    mkdir etc/upper etc/work
    mount -t overlay overlay -o "lowerdir=/etc,upperdir=$root/etc/upper,workdir=$root/etc/work" /etc
    echo "golden:x:47112:47112::$root/home:/bin/sh" >>/etc/passwd
    echo golden:x:47112: >>/etc/group
    echo golden:47200000:65536 | tee /etc/subuid >/etc/subgid
    rm -f /etc/machine-id /etc/resolv.conf
    printf '%032d\n' 1 >/etc/machine-id
    echo "nameserver 127.0.0.1" >/etc/resolv.conf
    "$here/../lib/hello-image.sh" "$root" - >/dev/null
    chown -R golden: home layout
    chown golden: .
    export HOME=$root/home SKIFF_DATA_DIR=$root/data SKIFF_RUN_DIR=$root/run KUBECONFIG=$root/data/kubeconfig
}

# claim NAME NODE: creates a claim on a node, with a symlink, a hard link, a mode, a time and another user's file.
claim() {
    kubectl create -f - <<CLAIM
{"apiVersion": "v1", "kind": "PersistentVolumeClaim",
 "metadata": {"name": "$1", "annotations": {"volume.kubernetes.io/selected-node": "$2"}},
 "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}}
CLAIM
    in_claim "$1" "echo $1 >file; ln -s file link; mkdir dir; touch -d @1000000000 dir/fixed; chmod 640 dir/fixed"
    in_claim "$1" "ln dir/fixed hard; touch owned; chown 1000:1000 owned"
}

# in_claim CLAIM SCRIPT: runs a script in the claim's volume.
in_claim() {
    kubectl create -f - <<POD
{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer"},
 "spec": {"restartPolicy": "Never", "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "$1"}}],
  "containers": [{"name": "main", "image": "$image", "workingDir": "/data", "command": ["sh", "-ec", "$2"],
   "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}}
POD
    kubectl wait pod/writer --for 'jsonpath={.status.phase}=Succeeded' --timeout 120s
    kubectl delete pod writer
}

# has_standby CLAIM NODE: succeeds if the node has a complete standby copy of the claim.
has_standby() {
    skiff volume status "$1" -o json | python3 -c '
import json, sys
sys.exit(not any(copy["node"] == sys.argv[1] and copy.get("time") for copy in json.load(sys.stdin)["standbys"]))' "$2"
}

# write_units DIRECTORY FLAG...: saves the systemd units that `skiff install server` would write.
write_units() {
    skiff install server --dry-run "${@:2}" |
        awk -v dir="$1" '/^would write and start/ { sub(/.*\//, ""); sub(/:$/, ""); file = dir "/" $0; next } file { print >file }'
    sed -i '${/^$/d}' "$1"/*.service
}

# record_all NAMES SKIFF_BINARY DIRECTORY: runs the function record_NAME for each name, in namespaces of its own. If the function
# makes a folder `plain`, that is saved as DIRECTORY/NAME. Otherwise `data` and `home` are saved as DIRECTORY/NAME.tar.gz.
record_all() {
    local name
    if [ $$ -eq 1 ] && [ -n "${WORK:-}" ]; then
        prepare_machine
        "record_${2//-/_}"
        exit
    fi
    if [ $# -ne 3 ] || [ "$(id -u)" -ne 0 ]; then
        echo "usage, as root: $0 SKIFF_BINARY DIRECTORY" >&2
        exit 2
    fi
    work=$(mktemp -d /tmp/golden.XXXXXX)
    trap 'rm -rf --one-file-system "$work"' EXIT
    mkdir -p "$3"
    for name in $1; do
        mkdir "$work/$name"
        cp "$2" "$work/$name/skiff"
        env -i PATH="$PATH" WORK="$work/$name" \
            unshare --net --uts --mount --pid --fork --kill-child --mount-proc "$(readlink -f "$0")" "$name"
        if [ -d "$work/$name/plain" ]; then
            install -D -m 644 -t "$3/$name" "$work/$name"/plain/*
        else
            tar -C "$work/$name" --sort=name --owner=0 --group=0 --numeric-owner --warning=no-file-ignored \
                --exclude={logs,data/agent/images,'data/nodes/*/agent/images',home/.kube} -cf - data home | gzip -9n >"$3/$name.tar.gz"
        fi
    done
}
