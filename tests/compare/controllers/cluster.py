"""One control plane: a watched copy of its objects, and the kubelets of its nodes.

A pod's image decides how it runs: `unready…` never becomes ready, `exit-N` ends with that code, and any other becomes ready.
A deleted pod goes at once, unless its grace period is LINGER.
"""

import http.client
import json
import threading
import time
import zlib
from typing import Any

from compare import Side, stamp

Json = dict[str, Any]
LINGER = 3600
HEARTBEAT_SECONDS = 10
# The label of the cluster-scoped objects of a scenario. Its value is the scenario's namespace.
LABEL = "scenario"
VERSIONS = {
    "v1": "Pod Node Namespace Event Service Endpoints ConfigMap Secret ServiceAccount ResourceQuota "
    "ReplicationController PersistentVolume PersistentVolumeClaim",
    "apps/v1": "Deployment ReplicaSet StatefulSet DaemonSet ControllerRevision",
    "autoscaling/v2": "HorizontalPodAutoscaler",
    "batch/v1": "Job CronJob",
    "discovery.k8s.io/v1": "EndpointSlice",
    "policy/v1": "PodDisruptionBudget",
    "rbac.authorization.k8s.io/v1": "ClusterRole",
    "scheduling.k8s.io/v1": "PriorityClass",
    "storage.k8s.io/v1": "StorageClass",
}
KINDS = {kind: version for version, kinds in VERSIONS.items() for kind in kinds.split()}
CLUSTER_SCOPED = ("Namespace", "PersistentVolume", "ClusterRole", "PriorityClass", "StorageClass", "Node")
STRATEGIC = {"Content-Type": "application/strategic-merge-patch+json"}


def path(kind: str, namespace: str = "", name: str = "") -> str:
    """Returns the URL path of a collection or an object."""
    plural = kind.lower() + ("es" if kind.endswith("ss") else "" if kind.endswith("s") else "s")
    scope = f"/namespaces/{namespace}" if namespace and kind not in CLUSTER_SCOPED else ""
    return f"/{'api' if KINDS[kind] == 'v1' else 'apis'}/{KINDS[kind]}{scope}/{plural}/{name}".rstrip("/")


def pod_status(pod: Json) -> Json:
    """Returns the status that a kubelet reports for the pod's image."""
    image, now = pod["spec"]["containers"][0]["image"], stamp()
    phase, state = "Running", {"running": {"startedAt": now}}
    if image.startswith("exit-"):
        code = int(image.removeprefix("exit-"))
        phase, state = "Failed" if code else "Succeeded", {"terminated": {"exitCode": code, "finishedAt": now}}
    ready = phase == "Running" and not image.startswith("unready")
    number = zlib.crc32(pod["metadata"]["name"].encode())
    address = f"10.244.{number % 251}.{number % 241 + 1}"
    return {
        "phase": phase,
        "podIP": address,
        "podIPs": [{"ip": address}],
        "startTime": now,
        "conditions": [{"type": "Ready", "status": str(ready), "lastTransitionTime": now}],
        "containerStatuses": [{"name": "main", "image": image, "imageID": "", "restartCount": 0, "ready": ready, "state": state}],
    }


class Cluster:
    """Watches every kind in KINDS and plays the kubelets, until the program ends."""

    def __init__(self, side: Side) -> None:
        self.side = side
        # By scenario, then by UID.
        self.objects: dict[str, dict[str, Json]] = {}
        # The time of each scenario's last change, apart from heartbeats and repeated events.
        self.changed: dict[str, float] = {}
        # The readiness that each node reports.
        self.nodes: dict[str, bool] = {}
        for kind in KINDS:
            version = side.get(f"{path(kind)}?limit=1")["metadata"]["resourceVersion"]
            threading.Thread(target=self._watch, args=(kind, version), daemon=True).start()
        threading.Thread(target=self._beat, daemon=True).start()

    def report_node(self, name: str, ready: bool) -> None:
        """Reports a node's status, now and with every heartbeat."""
        self.nodes[name] = ready
        self._heartbeat(name)

    def _heartbeat(self, name: str) -> None:
        amounts = {"cpu": "4", "memory": "8Gi", "pods": "500"}
        condition = {"type": "Ready", "status": str(self.nodes.get(name, False)), "lastHeartbeatTime": stamp()}
        status = {"capacity": amounts, "allocatable": amounts, "conditions": [condition]}
        self.side.request("PATCH", path("Node", name=f"{name}/status"), {"status": status}, STRATEGIC)

    def _beat(self) -> None:
        while True:
            time.sleep(HEARTBEAT_SECONDS)
            for name in list(self.nodes):
                self._heartbeat(name)

    def _watch(self, kind: str, version: str) -> None:
        while True:
            connection = http.client.HTTPSConnection(self.side.host, self.side.port, context=self.side.tls)
            connection.request("GET", f"{path(kind)}?watch=1&resourceVersion={version}")
            for line in connection.getresponse():
                event = json.loads(line)
                version = event["object"]["metadata"]["resourceVersion"]
                self._note(event["type"], event["object"])

    def _note(self, change: str, item: Json) -> None:
        kind, meta = item["kind"], item["metadata"]
        scenario = meta.get("namespace") or meta.get("labels", {}).get(LABEL, "")
        if change != "MODIFIED" or kind not in ("Node", "Event"):
            self.changed[scenario] = time.monotonic()
        objects = self.objects.setdefault(scenario, {})
        objects[meta["uid"]] = item
        if change == "DELETED":
            del objects[meta["uid"]]
        elif kind == "Pod" and self.nodes.get(item["spec"].get("nodeName")):
            self._run(item)

    def _run(self, pod: Json) -> None:
        meta, status = pod["metadata"], pod_status(pod)
        url = path("Pod", meta["namespace"], meta["name"])
        images = [container["image"] for container in pod["status"].get("containerStatuses", [])]
        if "deletionTimestamp" not in meta:
            if images != [pod["spec"]["containers"][0]["image"]]:
                self.side.request("PATCH", f"{url}/status", {"metadata": {"uid": meta["uid"]}, "status": status}, STRATEGIC)
        elif meta.get("deletionGracePeriodSeconds", 0) not in (0, LINGER):
            self.side.request("DELETE", url, {"gracePeriodSeconds": 0, "preconditions": {"uid": meta["uid"]}})
