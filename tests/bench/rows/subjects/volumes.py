"""Persistent volumes: their files, copies and backups."""

from rows.model import Row, Scene, Step, repeatable, without
from rows.stage import Json, Stage
from rows.steps import (
    create,
    create_each,
    manifest,
    namespace,
    pod,
    remove_pod,
    start,
    up,
)

FILL = 'block=$(head -c 3000 /dev/urandom | busybox base64); for n in $(seq {}); do echo "$n $block" >file-$n; done'
BACKED_UP = {"skiff.dev/backup-repository": "shelf"}
PLAIN_COPY = "files: copy and sync"
ARCHIVED = "tar -tf data.tar | grep -c file-"
REPOSITORIES = "skiff volume repository list"
BACK_UP = "skiff volume backup data"
LISTED = "skiff volume list | grep -c pvc-"


def claim(name: str, annotations: Json | None = None, namespace: str = "default") -> Json:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    return manifest("v1", "PersistentVolumeClaim", name, namespace, annotations=annotations, spec=spec)


def user(name: str, claims: list[str], script: str, namespace: str = "default", **spec: object) -> Json:
    """A pod that runs a script in the first of its claims."""
    container = {"workingDir": f"/{claims[0]}", "volumeMounts": [{"name": claim, "mountPath": f"/{claim}"} for claim in claims]}
    volumes = [{"name": claim, "persistentVolumeClaim": {"claimName": claim}} for claim in claims]
    return pod(name, script, container, namespace, volumes=volumes, restartPolicy="Never", **spec)


def last_output(name: str, namespace: str = "default") -> Step:
    """Waits for a pod's end, and deletes the pod."""
    def step(stage: Stage) -> str:
        path = f"/api/v1/namespaces/{namespace}/pods/{name}"
        output = stage.request("GET", f"{path}/log?follow=true")
        stage.request("DELETE", path)
        stage.until("the pod to go", lambda: stage.status(path) == 404)
        return output

    return step


def filled(name: str, annotations: Json | None = None, namespace: str = "default") -> Step:
    """Creates a claim on the first node, with as many files as the size."""
    return (create(claim(name, annotations, namespace)),
            start(lambda n: user(f"fill-{name}", [name], FILL.format(n), namespace, nodeSelector={"kubernetes.io/hostname": "node-1"})),
            last_output(f"fill-{name}", namespace))


def files_in(name: str) -> Step:
    return start(user(f"count-{name}", [name], "ls | wc -l")), last_output(f"count-{name}")


def add_repository(name: str) -> str:
    return f"mkdir {name}; skiff volume repository add {name} $PWD/{name} --password-file password"


BIND: Step = (create_each(lambda n: claim(f"claim-{n}")), start(lambda size: user("user", [f"claim-{n}" for n in range(size)], "exec sleep 9999")))
MIRROR = "kubectl annotate pvc mirrored skiff.dev/standby-interval=1h; eventually sh -c 'skiff volume status mirrored | grep node-2.*old'"
UNLIMITED = "kubectl annotate nodes --all --overwrite skiff.dev/volume-transfer-rate=0"
RETAIN = """kubectl get pv -o name | xargs kubectl patch -p '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'"""

SCENES = [
    Scene("files", 500, "files", (up("--nodes 2"), UNLIMITED, "echo secret >password", add_repository("shelf"), filled("data", BACKED_UP)), [
        *repeatable(
            Row("copy and sync", "cp -a plain copy; sync -f copy", "^$N$", before=f"mkdir -p plain; cd plain; {FILL.format('$N')}; sync -f .",
                check="ls copy | wc -l", after="rm -r copy"),
            Row("skiff volume export", "skiff volume export default/data data.tar", "^$N$", check=ARCHIVED, after="rm -f data.tar", baseline=PLAIN_COPY),
            Row("skiff volume repository list", REPOSITORIES, "shelf"),
            Row("skiff volume repository init", "skiff volume repository init shelf", "shelf"),
        ),
        Row("skiff volume import", "skiff volume import default/imported data.tar --replace", "^$N$",
            before=(filled("imported"), "skiff volume export default/data data.tar"), check=files_in("imported"), after="rm -f data.tar", baseline=PLAIN_COPY),
        Row("skiff volume snapshot", "skiff volume snapshot data monday", "^$N$", check=files_in("monday"), baseline=PLAIN_COPY),
        Row("skiff volume clone", "skiff volume clone data twin", "^$N$", check=files_in("twin"), baseline=PLAIN_COPY),
        Row("skiff volume move", "skiff volume move moved --to 2", "^$N$", before=filled("moved"),
            check=("skiff volume status moved | grep node-2", files_in("moved")), baseline=PLAIN_COPY),
        Row("skiff volume repository add", add_repository("new"), "new", check=REPOSITORIES),
        Row("skiff volume repository remove", "skiff volume repository remove old --yes", without("/old"), before=add_repository("old"),
            check=REPOSITORIES),
        Row("skiff volume backup", BACK_UP, "data", check="skiff volume backups data", baseline=PLAIN_COPY),
        Row("skiff volume backup, unchanged", BACK_UP, "data", before=BACK_UP, check="skiff volume backups data"),
        Row("skiff volume backups", "skiff volume backups -A", "data", before=BACK_UP),
        Row("skiff volume verify", "skiff volume verify data", "(?i)verified", before=BACK_UP, baseline=PLAIN_COPY),
        Row("skiff volume restore", "skiff volume restore data --to restored", "^$N$", before=BACK_UP, check=files_in("restored"), baseline=PLAIN_COPY),
        Row("skiff volume adopt-backups", "skiff volume adopt-backups shop --yes", "orders", check="skiff volume backups -n shop", before=(
            namespace("shop"), filled("orders", BACKED_UP, "shop"), "skiff volume backup shop/orders; kubectl delete namespace shop", namespace("shop"))),
        Row("skiff backup", "skiff backup saved", "volumes/", check="tar -tf saved", after="rm -f saved"),
        Row("skiff volume recover", "skiff volume recover lost --yes", "^$N$", check=files_in("lost"), baseline=PLAIN_COPY,
            before=(filled("lost", BACKED_UP), "skiff volume backup lost; skiff volume delete default/lost --yes")),
        Row("skiff volume delete", "skiff volume delete default/doomed --yes", without("doomed"), before=filled("doomed"), check="skiff volume list"),
        Row("skiff volume failover", "skiff volume failover mirrored --yes", "^$N$", check=files_in("mirrored"),
            before=(filled("mirrored"), MIRROR)),
    ]),
    Scene("new claims", 10, "claims", up(), [Row("pod start", BIND, "^Running$")]),
    Scene("claims", 10, "claims", (up("--volume-dir $PWD/volumes"), BIND, remove_pod("user")), [
        *repeatable(
            Row("skiff volume list", LISTED, "^$N$"),
            Row("skiff volume status", "skiff volume status -A | grep -c claim-", "^$N$"),
            Row("skiff status", "skiff status", ", ready$"),
            Row("skiff backup", "skiff backup saved", "^$N$", check="tar -tf saved | grep -o 'pvc-[0-9a-f-]*' | sort -u | wc -l", after="rm -f saved"),
        ),
        Row("skiff volume adopt", "skiff volume adopt $PWD/volumes --yes", "^$N$", before=f"{RETAIN}; skiff down --purge; up", check=LISTED),
    ]),
    Scene("saved claims", 10, "claims", (up(), BIND, remove_pod("user"), "skiff backup saved; skiff down --purge --yes"), [
        Row("skiff restore", "skiff restore saved", "^$N$", check=f"up; {LISTED}"),
    ]),
]
