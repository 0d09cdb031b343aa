"""One running test: the objects that it created, access to the API, and waiting."""

import dataclasses
import http.client
import json
import pathlib
import re
import time
from collections.abc import Callable

from client import NETWORK_ERRORS, Failure, checked, exchange

INFRA = "gateway-conformance-infra"
GATEWAY_API = "gateway.networking.k8s.io/v1"
POOL = [f"192.0.2.{number}" for number in range(10, 50)]
STATIC_ADDRESS, UNUSABLE_ADDRESS = POOL[-1], "203.0.113.1"
# For pods and deletions, which are not under test.
SET_UP_SECONDS = 90
VERSIONS = dict.fromkeys(("ConfigMap", "Pod", "Secret", "Service", "ServiceAccount"), "v1") | {
    "Deployment": "apps/v1", "EndpointSlice": "discovery.k8s.io/v1"}


class Skip(Exception):
    """The test does not apply to this implementation or these CRDs."""


@dataclasses.dataclass
class Suite:
    api: http.client.HTTPSConnection
    certificates: pathlib.Path
    gateway_class: str
    controller: str
    timeout: float = 30


def require(holds: object, complaint: str) -> None:
    if not holds:
        raise Failure(complaint)


def equal(what: str, actual: object, wanted: object) -> None:
    require(actual == wanted, f"{what} is {actual!r}, not {wanted!r}")


def items(text: str) -> list[str]:
    return text.split("; ")


def qualified(name: str) -> str:
    return name if "/" in name else f"{INFRA}/{name}"


def name_of(one: dict) -> str:
    return f"{one['metadata'].get('namespace', '')}/{one['metadata']['name']}"


def manifest(kind: str, name: str, **fields) -> dict:
    """An object called NAME, NAMESPACE/NAME or, without a namespace, /NAME."""
    namespace, name = qualified(name).split("/")
    metadata = {"name": name} | ({"namespace": namespace} if namespace else {})
    return {"apiVersion": VERSIONS.get(kind, GATEWAY_API), "kind": kind, "metadata": metadata} | fields


def collection(one: dict) -> str:
    root = "apis" if "/" in one["apiVersion"] else "api"
    scope = f"/namespaces/{one['metadata']['namespace']}" if "namespace" in one["metadata"] else ""
    plural = re.sub("cy$", "cie", re.sub("ss$", "sse", one["kind"].lower())) + "s"
    return f"/{root}/{one['apiVersion']}{scope}/{plural}"


def path_of(one: dict) -> str:
    return f"{collection(one)}/{one['metadata']['name']}"


class Case:
    def __init__(self, suite: Suite):
        self.suite = suite
        self.created: list[dict] = []

    def call(self, method: str, path: str, body: dict | None = None) -> dict:
        return json.loads(checked(self.suite.api, method, path, body))

    def get(self, kind: str, name: str) -> dict:
        return {"status": {}} | self.call("GET", path_of(manifest(kind, name)))

    def select(self, kind: str, selector: str) -> list[dict]:
        return self.call("GET", f"{collection(manifest(kind, ''))}?labelSelector={selector}")["items"]

    def logs(self, app: str) -> str:
        pods = [manifest("Pod", name_of(pod)) for pod in self.select("Pod", f"app={app}")]
        return "".join(checked(self.suite.api, "GET", f"{path_of(pod)}/log").decode() for pod in pods)

    def create(self, one: dict) -> None:
        self.created.append(self.call("POST", collection(one), one))

    def patch(self, kind: str, name: str, **fields) -> None:
        self.call("PATCH", path_of(manifest(kind, name)), fields)

    def delete(self, kind: str, name: str) -> None:
        self.call("DELETE", path_of(manifest(kind, name)))

    def objects(self, kind: str) -> list[dict]:
        """The test's objects whose kind ends with `kind`, as they were created."""
        return [one for one in self.created if one["kind"].endswith(kind)]

    def names(self, kind: str) -> list[str]:
        names = [name_of(one) for one in self.objects(kind)]
        require(names, f"the manifest has no {kind}")
        return names

    def only(self, kind: str) -> str:
        equal(f"the number of {kind} objects in the manifest", len(self.names(kind)), 1)
        return self.names(kind)[0]

    def original(self, kind: str, name: str) -> dict:
        found = [one for one in self.objects(kind) if name_of(one) == qualified(name)]
        require(found, f"the manifest has no {kind} {name}")
        return found[0]

    def eventually(self, what: str, check: Callable, in_a_row: int = 1, seconds: float | None = None):
        """Repeats a check until it passes `in_a_row` times, and returns its last result."""
        deadline = time.monotonic() + (seconds or self.suite.timeout)
        pause = 0.01
        while True:
            try:
                return [check() for _ in range(in_a_row)][-1]
            except (Failure, *NETWORK_ERRORS) as error:
                if time.monotonic() > deadline:
                    raise Failure(f"{what}: {error}".replace(f"{INFRA}/", "")) from error
            time.sleep(pause)
            pause = min(pause * 1.5, 0.25)

    def clean_up(self) -> None:
        """Deletes the test's objects. No two tests share a namespace of their own, so those may linger."""
        for one in reversed(self.created):
            exchange(self.suite.api, "DELETE", path_of(one))
        for path in (path_of(one) for one in self.created if one["kind"] != "Namespace"):
            self.eventually(f"deletion of {path}", lambda path=path: equal("status", exchange(self.suite.api, "GET", path)[0], 404),
                            seconds=SET_UP_SECONDS)
