"""Pods: their start, their files, rollouts, logs and streams."""

from client import path_of

from rows.model import Row, Scene, Step, repeatable
from rows.stage import Json, Stage
from rows.steps import (
    CORE,
    app,
    create,
    create_each,
    emptied,
    front,
    get,
    manifest,
    pod,
    pod_start,
    remove_pod,
    rolled_out,
    secret,
    settings,
    start,
    up,
)

MB = 1_000_000
AT_DATA = {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}
LOG_LINE = "a line of a log, which is about as long as that of a web server"
FORWARD = "background forward kubectl port-forward pod/files 18080:8080; eventually grep Forwarding forward.log"
IN_MEGABYTES = "| wc -c | sed 's/000000$//'"


def many_keys(count: int) -> Json:
    return manifest("v1", "ConfigMap", "keys", data={f"KEY_{number}": "value" for number in range(count)})


def change(name: str, kind: str, source: Json, is_annotated: bool = False) -> Row:
    """A row that changes a mounted object, and waits until the pod has read the new value."""
    mounted = manifest("v1", kind, "mounted")
    field = "stringData" if kind == "Secret" else "data"
    pod_name = name.lower().replace(" ", "-")
    reader = pod(pod_name, "until [ -e /data/new ]; do busybox usleep 20000; done; cat /data/new", AT_DATA,
                 volumes=[{"name": "data", **source}], restartPolicy="Never")

    def step(stage: Stage) -> str:
        stage.request("PATCH", path_of(mounted), {field: {"new": "changed\n"}})
        if is_annotated:
            stage.request("PATCH", path_of(reader), {"metadata": {"annotations": {"changed": "yes"}}})
        return stage.request("GET", f"{path_of(reader)}/log?follow=true")

    return Row(name, step, "^changed$", before=(create(mounted), start(reader)), after=(remove_pod(pod_name), f"kubectl delete {kind} mounted"),
               baseline=None if is_annotated else "mounts: ConfigMap change with an annotation")


def stateful_set(replicas: int) -> Json:
    return app("ordered", replicas) | {"kind": "StatefulSet"}


def update(workload: Json) -> Step:
    change = {"spec": {"template": {"metadata": {"annotations": {"version": "2"}}}}}
    return lambda stage: stage.request("PATCH", path_of(workload), change), rolled_out(path_of(workload))


def with_init_containers(count: int) -> Json:
    done = pod("timed", "true")["spec"]["containers"][0]
    return pod("timed", initContainers=[done | {"name": f"init-{number}"} for number in range(count)])


def write(name: str, pipe: str = "") -> Step:
    """Starts a pod that prints a thousand lines for each unit of the size. It keeps running, so that its CPU time can be read."""
    def wait(stage: Stage) -> None:
        stage.until(f"the last line of {name}", lambda: stage.request("GET", f"{CORE}/pods/{name}/log?tailLines=1") == "end\n")

    return start(lambda n: pod(name, f"busybox yes '{LOG_LINE}' | head -n {n}000 {pipe}; echo end; exec sleep 9999")), wait


def wait_for_failure(stage: Stage) -> None:
    stage.until("the pod to fail", lambda: stage.get(f"{CORE}/pods/timed")["status"]["phase"] == "Failed")


DEPLOY: Step = (create(lambda n: app("rolling", n)), rolled_out(path_of(app("rolling", 0))))
REMOVE_ALL: Step = (lambda stage: [stage.request("DELETE", f"/apis/apps/v1/namespaces/default/{plural}") for plural in ("deployments", "statefulsets")],
                    emptied(f"{CORE}/pods"))
GREEDY = pod("timed", "text=$(busybox yes | head -c 20000000); sleep 9999; exit", {"resources": {"limits": {"memory": "10Mi"}}}, restartPolicy="Never")

SCENES = [
    Scene("Services", 300, "Services", (up(), create_each(lambda n: front(f"app-{n}"))), [
        pod_start("pod start without links", pod("timed", enableServiceLinks=False)),
        pod_start("pod start", baseline="Services: pod start without links", max_growth=2),
    ]),
    Scene("keys", 300, "keys", (up(), create(many_keys)), [
        pod_start("pod start with envFrom", pod("timed", container={"envFrom": [{"configMapRef": {"name": "keys"}}]})),
        pod_start("pod start with a volume", pod("timed", container=AT_DATA, volumes=[{"name": "data", "configMap": {"name": "keys"}}])),
    ]),
    Scene("mounts", 200, "other objects", (up(), create_each(settings, secret)), [
        change("ConfigMap change with an annotation", "ConfigMap", {"configMap": {"name": "mounted"}}, is_annotated=True),
        change("ConfigMap change", "ConfigMap", {"configMap": {"name": "mounted"}}),
        change("Secret change", "Secret", {"secret": {"secretName": "mounted"}}),
    ]),
    Scene("workloads", 5, "pods or containers", up(), [
        Row("Deployment start", DEPLOY, "^$N$", after=REMOVE_ALL),
        Row("rolling update", update(app("rolling", 0)), "^$N$", before=DEPLOY, after=REMOVE_ALL),
        Row("StatefulSet update", update(stateful_set(0)), "^$N$", before=(create(stateful_set), rolled_out(path_of(stateful_set(0)))),
            after=REMOVE_ALL),
        Row("deleting the pods", REMOVE_ALL, "^0$", before=DEPLOY, check="count pods"),
        pod_start("init containers", with_init_containers),
        Row("metrics.k8s.io/v1", get("/apis/metrics.k8s.io/v1/pods"), '"name":"rolling-', before=DEPLOY, after=REMOVE_ALL,
            waits_for="a second sample, from which the rate follows"),
        Row("a memory limit ends a container", (start(GREEDY), wait_for_failure), "OOMKilled", before=DEPLOY, check=get(f"{CORE}/pods/timed"),
            after=(remove_pod("timed"), REMOVE_ALL), waits_for="the next sample, because the node has no cgroup"),
        Row("skiff down", "skiff down", "not running", before=DEPLOY, check="exits 1 skiff status"),
    ]),
    # The larger log stays below the size at which the oldest lines are dropped.
    Scene("logs", 30, "thousand lines", (up(), write("writer")), [
        Row("write to a pipe", write("piped", "| wc -l"), "^${N}000$", check="kubectl logs piped"),
        Row("write", write("logged"), LOG_LINE, check="kubectl logs logged --tail 2", baseline="logs: write to a pipe"),
        *repeatable(
            Row("read without kubectl", get(f"{CORE}/pods/writer/log"), "^end$"),
            Row("kubectl logs", "kubectl logs writer | grep -c line", "^${N}000$", baseline="logs: read without kubectl"),
            Row("tail", get(f"{CORE}/pods/writer/log?tailLines=10"), rf"\A({LOG_LINE}\n){{9}}end\n\Z"),
            Row("since", get(f"{CORE}/pods/writer/log?sinceTime=2100-01-01T00:00:00Z"), r"\A\Z", baseline="logs: tail"),
        ),
    ]),
    Scene("streams", 20, "MB", (up(), start(lambda n: pod("files", f"head -c {n * MB} /dev/zero >/tmp/file; exec httpd -f -p 8080 -h /tmp",
                                                         {"readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1}}))), repeatable(
        Row("kubectl alone", "kubectl get pod files", "Running"),
        Row("exec of a short command", "kubectl exec files -- echo done", "^done$", baseline="streams: kubectl alone"),
        Row("inside the pod", f'kubectl exec files -- sh -c "cat /tmp/file {IN_MEGABYTES}"', "^$N$"),
        Row("exec output", f"kubectl exec files -- cat /tmp/file {IN_MEGABYTES}", "^$N$", baseline="streams: inside the pod"),
        Row("exec input", "head -c ${N}MB /dev/zero | kubectl exec -i files -- wc -c", "^${N}000000$", baseline="streams: inside the pod"),
        Row("kubectl cp", "kubectl cp files:/tmp/file copy", "^${N}000000$", check="wc -c <copy", after="rm -f copy",
            baseline="streams: inside the pod"),
        Row("port-forward", f"curl -sSf 127.0.0.1:18080/file {IN_MEGABYTES}", "^$N$", before=FORWARD, after="finish forward",
            baseline="streams: inside the pod"),
    )),
]
