"""The operations of a scenario on one cluster.

A scenario is a generator function of a Stage. It changes objects, and yields a condition wherever both clusters are to be compared.
Objects and patches are written as the members of a YAML mapping in flow style, where $NS is the scenario's namespace.
"""

import json
from collections.abc import Callable, Iterator
from typing import Any

import yaml
from cluster import CLUSTER_SCOPED, KINDS, LABEL, STRATEGIC, Cluster, Json, path
from compare import until

Condition = Callable[[], bool]
Steps = Iterator[Condition]
Scenario = Callable[["Stage"], Steps]
SCENARIOS: list[Scenario] = []
HOLD = "metadata: {finalizers: [example.com/hold]}"
RELEASE = "metadata: {finalizers: null}"


def scenario(function: Scenario) -> Scenario:
    """Registers a scenario."""
    SCENARIOS.append(function)
    return function


def merged(base: Any, patch: Any) -> Any:
    """Merges mappings recursively."""
    if not (isinstance(base, dict) and isinstance(patch, dict)):
        return patch
    return base | {key: merged(base.get(key), value) for key, value in patch.items()}


def contains(value: Any, pattern: Any) -> bool:
    """Whether the value has every member and list item of the pattern."""
    if isinstance(pattern, dict):
        return isinstance(value, dict) and all(contains(value.get(key), part) for key, part in pattern.items())
    if isinstance(pattern, list):
        return all(any(contains(item, part) for item in value or []) for part in pattern)
    return value == pattern


def template(app: str, image: str = "v1", spec: str = "") -> str:
    """Returns a pod template for the scenario's nodes. A member of `spec` replaces the default."""
    containers = f"containers: [{{name: main, image: {image}}}]"
    defaults = f"automountServiceAccountToken: false, nodeSelector: {{{LABEL}: $NS}}, {containers}"
    return f"metadata: {{labels: {{app: {app}}}}}, spec: {{{defaults}, {spec}}}"


class Stage:
    """A namespace, with a node of the same name."""

    def __init__(self, cluster: Cluster, namespace: str) -> None:
        self.cluster, self.namespace = cluster, namespace

    def open(self) -> None:
        """Creates the namespace and the node."""
        self.create("Namespace", "$NS")
        self.node("$NS")
        self.wait(self.has("ServiceAccount"))

    def close(self) -> None:
        """Deletes the namespace and the scenario's cluster-scoped objects."""
        for item in self.objects():
            url = path(item["kind"], self.namespace, item["metadata"]["name"])
            if item["kind"] in CLUSTER_SCOPED:
                self.cluster.side.request("DELETE", url)
                self.cluster.nodes.pop(item["metadata"]["name"], None)

    def _parse(self, *parts: str) -> Json:
        result: Json = {}
        for part in parts:
            result = merged(result, yaml.safe_load("{" + part.replace("$NS", self.namespace) + "}"))
        return result

    def _send(self, method: str, kind: str, name: str, body: Json) -> Json:
        url = path(kind, self.namespace, name.replace("$NS", self.namespace))
        status, _, answer = self.cluster.side.request(method, url, body, STRATEGIC if method == "PATCH" else None)
        if status >= 300:
            raise RuntimeError(f"{self.cluster.side.label}: {method} {url}: {answer.decode()}")
        return json.loads(answer)

    def create(self, kind: str, name: str, *parts: str) -> str:
        """Creates an object from the merged parts. Returns the members of an owner reference to it."""
        head = f"apiVersion: {KINDS[kind]}, kind: {kind}"
        label = f"labels: {{{LABEL}: $NS}}" if kind in CLUSTER_SCOPED else ""
        created = self._send("POST", kind, "", self._parse(head, f"metadata: {{name: {name}, {label}}}", *parts))
        return f"{head}, name: {name}, uid: {created['metadata']['uid']}"

    def patch(self, kind: str, name: str, patch: str) -> None:
        """Sends a strategic merge patch. The name may end in a subresource."""
        self._send("PATCH", kind, name, self._parse(patch))

    def delete(self, kind: str, name: str, options: str = "") -> None:
        """Deletes an object."""
        self._send("DELETE", kind, name, self._parse(options))

    def node(self, name: str) -> None:
        """Adds a node, and waits until it takes pods."""
        self.create("Node", name, f"metadata: {{labels: {{kubernetes.io/hostname: {name}}}}}")
        self.cluster.report_node(name.replace("$NS", self.namespace), True)
        self.wait(self.has("Node", f"metadata: {{name: {name}}}, spec: {{taints: null}}, status: {{conditions: [status: 'True']}}"))

    def pod(self, name: str, *parts: str, image: str = "v1", spec: str = "") -> str:
        """Creates a pod with the label app=web."""
        return self.create("Pod", name, template("web", image, spec), *parts)

    def workload(self, kind: str, spec: str = "", *, name: str = "web", image: str = "v1", pod: str = "") -> str:
        """Creates an object with a pod template."""
        app = name[:63]
        if kind == "Job":
            pod = f"restartPolicy: Never, {pod}"
        elif kind != "ReplicationController":
            spec = f"selector: {{matchLabels: {{app: {app}}}}}, {spec}"
        return self.create(kind, name, f"spec: {{template: {{{template(app, image, pod)}}}, {spec}}}")

    def set_image(self, kind: str, image: str, name: str = "web") -> None:
        """Changes the image of a pod or a template."""
        spec = f"spec: {{containers: [{{name: main, image: {image}}}]}}"
        self.patch(kind, name, spec if kind == "Pod" else f"spec: {{template: {{{spec}}}}}")

    def objects(self) -> list[Json]:
        """Returns the scenario's objects."""
        return list(self.cluster.objects.get(self.namespace, {}).values())

    def names(self, kind: str, pattern: str = "") -> list[str]:
        """Returns the names of the objects that contain the pattern."""
        wanted = self._parse(f"kind: {kind}", pattern)
        return sorted(item["metadata"]["name"] for item in self.objects() if contains(item, wanted))

    def has(self, kind: str, pattern: str = "", count: int = 1) -> Condition:
        """Returns the condition that exactly `count` objects contain the pattern."""
        wanted = self._parse(f"kind: {kind}", pattern)
        return lambda: sum(contains(item, wanted) for item in self.objects()) == count

    def status(self, kind: str, pattern: str, count: int = 1) -> Condition:
        """Returns the condition that the status of exactly `count` objects contains the pattern."""
        return self.has(kind, f"status: {{{pattern}}}", count)

    def running(self, count: int, image: str = "v1") -> Condition:
        """Returns the condition that exactly `count` pods have started this image."""
        return self.status("Pod", f"containerStatuses: [image: {image}]", count)

    def wait(self, condition: Condition) -> None:
        """Waits without comparing."""
        until(condition, f"{self.cluster.side.label}: the setup of {self.namespace}")
