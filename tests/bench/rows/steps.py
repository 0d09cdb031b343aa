"""Manifests and steps that several subjects use. Objects are in the namespace `default`."""

import json
import re
import urllib.parse
import urllib.request
from collections.abc import Callable
from typing import Any

from client import IMAGE, collection, config_map, deployment, is_ready, path_of, service

from rows.model import Row, Step
from rows.stage import STEP_SECONDS, Json, Stage

CORE = "/api/v1/namespaces/default"
NETWORKING = "networking.k8s.io/v1"
IMPORT = f"skiff image import $LAYOUT --name {IMAGE}"
UP_OPEN = "up --lan --advertise $NODE --node-ip $NODE"
COUNT_SECRETS = "count secrets -l bench"
START_DASHBOARD = "background dashboard skiff dashboard --no-browser; eventually grep token= dashboard.log"


def manifest(api_version: str, kind: str, name: str, namespace: str | None = "default", labels: Json | None = None,
             annotations: Json | None = None, **fields: Any) -> Json:
    metadata = {"name": name, "namespace": namespace, "labels": labels, "annotations": annotations}
    return {"apiVersion": api_version, "kind": kind, "metadata": {key: value for key, value in metadata.items() if value}, **fields}


def pod(name: str, script: str = "exec sleep 9999", container: Json | None = None, namespace: str = "default", **spec: Any) -> Json:
    main = {"name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", script], **(container or {})}
    return manifest("v1", "Pod", name, namespace, {"app": name}, spec={"containers": [main], "terminationGracePeriodSeconds": 0, **spec})


def app(name: str, replicas: int, **spec: Any) -> Json:
    return dict(deployment("default", name, replicas, terminationGracePeriodSeconds=0, **spec))


def front(name: str, annotations: Json | None = None, **spec: Any) -> Json:
    """A Service that leads to the pod of `WEB`."""
    return manifest("v1", "Service", name, annotations=annotations, spec=service("default", "web")["spec"] | spec)


def ingress(name: str, annotations: Json | None = None) -> Json:
    """An Ingress for the host NAME.test and the Service NAME."""
    path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}
    return manifest(NETWORKING, "Ingress", name, annotations=annotations, spec={"rules": [{"host": f"{name}.test", "http": {"paths": [path]}}]})


def policy(number: int, namespace: str = "default") -> Json:
    """A NetworkPolicy that selects all pods, and admits other clients to another port than its siblings do."""
    rule = {"from": [{"podSelector": {"matchLabels": {"client": str(number)}}}], "ports": [{"port": 10_000 + number}]}
    return manifest(NETWORKING, "NetworkPolicy", f"policy-{number}", namespace, spec={"podSelector": {}, "ingress": [rule]})


def secret(number: int) -> Json:
    return manifest("v1", "Secret", f"secret-{number}", labels={"bench": "yes"}, stringData={"password": f"password-{number:08}"})


def settings(number: int, namespace: str = "default") -> Json:
    one: Json = config_map(namespace, f"settings-{number}", value="v" * 200)
    one["metadata"]["labels"] = {"bench": "yes", "tenth": str(number % 10)}
    return one


def create(make: Json | Callable[[int], Json]) -> Step:
    """Creates one object, which may depend on the size."""
    def step(stage: Stage) -> str:
        one = make(stage.size) if callable(make) else make
        return stage.request("POST", collection(one), one)

    return step


def create_each(*makers: Callable[[int], Json]) -> Step:
    """Creates the objects of each number below the size."""
    return lambda stage: stage.api.create_all([make(number) for number in range(stage.size) for make in makers])


def get(path: str, accept: str = "application/json") -> Step:
    return lambda stage: stage.request("GET", path, headers={"Accept": accept})


def namespace(name: str) -> Step:
    return lambda stage: stage.api.create_namespace(name)


def gone(path: str) -> Step:
    return lambda stage: stage.until(f"{path} to go", lambda: stage.status(path) == 404)


def emptied(path: str) -> Step:
    return lambda stage: stage.until(f"{path} to empty", lambda: not stage.get(f"{path}?limit=1")["items"])


def rolled_out(path: str) -> Step:
    """Waits until a Deployment or a StatefulSet has only ready pods of its latest template, and returns their number."""
    def step(stage: Stage) -> int:
        def is_done() -> bool:
            workload = stage.get(path)
            status = workload.get("status", {})
            counts = {status.get(field, 0) for field in ("replicas", "updatedReplicas", "readyReplicas")}
            return bool(status.get("observedGeneration") == workload["metadata"]["generation"] and counts == {workload["spec"]["replicas"]})

        stage.until(f"the rollout of {path}", is_done)
        return int(stage.get(path)["status"]["readyReplicas"])

    return step


def start(make: Json | Callable[[int], Json]) -> Step:
    """Creates a pod, and returns its phase once it is ready or has ended."""
    def step(stage: Stage) -> str:
        one = make(stage.size) if callable(make) else make
        status: Json = {}

        def has_started() -> bool:
            status.update(stage.get(path_of(one))["status"])
            return is_ready({"status": status}) or status["phase"] in ("Succeeded", "Failed")

        stage.request("POST", collection(one), one)
        stage.until(f"the pod {one['metadata']['name']}", has_started)
        return str(status["phase"])

    return step


def remove_pod(name: str, namespace: str = "default") -> Step:
    path = f"/api/v1/namespaces/{namespace}/pods/{name}"
    return lambda stage: stage.api.ask("DELETE", path, timeout=STEP_SECONDS), gone(path)


def pod_start(name: str, make: Json | Callable[[int], Json] | None = None, **fields: Any) -> Row:
    """A row that starts a pod with the name `timed`."""
    return Row(name, start(make or pod("timed")), "^Running$", after=remove_pod("timed"), is_repeatable=True, **fields)


def dashboard(name: str, url: str, says: str, **fields: Any) -> Row:
    """A row that gets the first rendering of a page."""
    def render(stage: Stage) -> str:
        address, token = re.findall(r"(http://\S+)/#token=(\w+)", (stage.dir / "dashboard.log").read_text())[0]
        request = urllib.request.Request(f"{address}/api/page?url={urllib.parse.quote(url)}", headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request, timeout=STEP_SECONDS) as response:
            return str(response.readline(), "utf-8")

    return Row(f"dashboard {name}", render, says, before=START_DASHBOARD, after="finish dashboard", is_repeatable=True, **fields)


def write_each(file: str, make: Callable[[int], Json]) -> Step:
    """Writes a file for each number below the size. `{}` in its name stands for the number."""
    def step(stage: Stage) -> None:
        (stage.dir / file).parent.mkdir(parents=True, exist_ok=True)
        for number in range(stage.size):
            (stage.dir / file.format(number)).write_text(json.dumps(make(number)))

    return step


def up(flags: str = "") -> Step:
    """Starts a cluster in which pods can run."""
    return f"up {flags}; {IMPORT}", lambda stage: stage.api.wait_status(f"{CORE}/configmaps/kube-root-ca.crt", 200, STEP_SECONDS)


# One ready pod behind the Service `web`, which answers "Hello".
WEB: Step = (create(app("web", 1)), create(front("web")), rolled_out(path_of(app("web", 1))))
