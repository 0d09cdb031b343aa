"""A round creates a namespace, runs its parts there, and deletes it. All that it creates has a name that matches `NAME`."""

import base64
import contextlib
import functools
import http.client
import json
import random
import re
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterable

from client import Failure, exchange
from hosts import Cluster

from . import lasting
from .objects import (
    ANY_CERTIFICATE,
    GATEWAY_PORT,
    HTTP_PORT,
    HTTPS_PORT,
    SERVE,
    Json,
    Namespace,
    fetch,
    ingress_rule,
    pod_spec,
)
from .outside import CLOSED_REGISTRY, REGISTRY, WEBHOOK, Image

NAME = re.compile(r"r\d{6}x")
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}


class Round(Namespace):
    """One round. Its number decides its server and its nodes."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.number, self.random = number, random.Random(number)
        super().__init__(cluster, self.random.choice(cluster.servers), f"r{number:06}x")
        # Its pods run on the first node, and its requests enter at the second.
        self.node, self.entry = self.random.sample(cluster.agents, 2)
        # The host port and a Gateway's, which is 10,000 higher, lie between the agent's port and the node ports.
        self.host, self.host_port = f"{self.name}.test", 11_000 + number % 9000
        self.cleanup = contextlib.ExitStack()

    def run(self, parts: Iterable["Part"]) -> None:
        with contextlib.closing(self), self.cleanup:
            self.delete_afterwards("namespaces", self.name)
            self.begin()
            for part in parts:
                part(self)

    def delete_afterwards(self, plural: str, name: str) -> None:
        def delete() -> None:
            # A failed part may have left the connection in the middle of a request.
            self.close()
            path = self.path(plural, name)
            self.wait(f"the deletion of {plural}", lambda: exchange(self.connection, "DELETE", path)[0] in (200, 202, 404))
            self.wait(f"the end of {plural}", lambda: self.status(path) == 404)

        self.cleanup.callback(delete)

    def encoded(self, file: str) -> str:
        return base64.b64encode((self.cluster.work / file).read_bytes()).decode()

    @functools.cached_property
    def service(self) -> Json:
        """Starts the round's application when a part first needs it."""
        name = self.name
        self.create("configmaps", data={"file": name})
        self.create("secrets", type="kubernetes.io/tls", data={file: self.encoded(file) for file in ("tls.crt", "tls.key")})
        volumes = {"secret": {"secret": {"secretName": name}}, "memory": {"emptyDir": {"medium": "Memory"}}, "file": {"configMap": {"name": name}}}
        container = {
            "volumeMounts": [{"name": volume, "mountPath": f"/{volume}", "subPath": "file" if volume == "file" else ""} for volume in volumes],
            "ports": [{"containerPort": 8001, "hostPort": self.host_port}],
        }
        self.deploy(name, pod_spec(SERVE, self.node, container, volumes=[{"name": volume, **source} for volume, source in volumes.items()]))
        service = self.expose(name, type="NodePort")
        self.ready_pod(name)
        return service

    def run_to_end(self, name: str, script: str, container: Json | None = None, **fields: object) -> None:
        self.create("pods", name, spec=pod_spec(script, self.node, container, restartPolicy="OnFailure", **fields))
        self.wait(f"the pod {name}", lambda: self.call("GET", self.path("pods", name))["status"]["phase"] == "Succeeded")


Part = Callable[[Round], None]
# The parts by their names, each with the number of rounds in which it runs once.
PARTS: dict[str, tuple[Part, int]] = {}


def every(rounds: int) -> Callable[[Part], Part]:
    def register(part: Part) -> Part:
        PARTS[part.__name__] = part, rounds
        return part

    return register


def due(names: Iterable[str], number: int, haste: int) -> list[Part]:
    """Returns the parts of a round, if they run `haste` times as often as usual. The costly ones take turns."""
    return [part for place, (name, (part, period)) in enumerate(PARTS.items()) if name in names and (number + place) % max(1, period // haste) == 0]


@every(1)
def application(one: Round) -> None:
    one.wait_served(one.entry, one.service["spec"]["ports"][0]["nodePort"], one.host)
    one.wait_served(one.node, one.host_port, one.host)


@every(1)
def policies(one: Round) -> None:
    one.create("networkpolicies", spec={"podSelector": {}, "ingress": [{"ports": [{"port": 8000}, {"port": 8001}]}]})
    one.create("poddisruptionbudgets", spec={"maxUnavailable": 1, "selector": {"matchLabels": {"app": one.name}}})


@every(1)
def ingress(one: Round) -> None:
    rule = ingress_rule(one.host, one.service["metadata"]["name"])
    one.create("ingresses", spec={"rules": [rule], "tls": [{"hosts": [one.host], "secretName": one.name}]})
    one.wait_served(one.entry, HTTPS_PORT, one.host)
    one.wait_served(one.entry, HTTP_PORT, lasting.HOST)
    if (status := fetch(one.entry, HTTP_PORT, f"unknown.{one.host}")) != 404:
        raise Failure(f"an unknown host got the status {status}")


@every(2)
def gateway(one: Round) -> None:
    """Attaches a route to the lasting Gateway, or to one of its own."""
    parent, port = {"name": lasting.NAME, "namespace": lasting.NAME}, GATEWAY_PORT
    if one.random.random() < 0.25:
        parent, port = {"name": one.name}, one.host_port + 10_000
        one.create("gateways", spec={"gatewayClassName": "skiff", "listeners": [{"name": one.name, "protocol": "HTTP", "port": port}]})
    backend = {"name": one.service["metadata"]["name"], "port": 80}
    one.create("httproutes", spec={"parentRefs": [parent], "hostnames": [one.host], "rules": [{"backendRefs": [backend]}]})
    one.wait_served(one.entry, port, one.host)


@every(1)
def token(one: Round) -> None:
    one.create("rolebindings", roleRef={"kind": "ClusterRole", "name": "view", "apiGroup": "rbac.authorization.k8s.io"},
               subjects=[{"kind": "ServiceAccount", "name": "default", "namespace": one.name}])
    bearer = one.call("POST", one.path("serviceaccounts", "default/token"), {"spec": {}})["status"]["token"]
    with contextlib.closing(http.client.HTTPSConnection(one.server.address, one.server.api.port, context=ANY_CERTIFICATE)) as connection:

        def may_list() -> bool:
            connection.request("GET", one.path("pods"), headers={"Authorization": f"Bearer {bearer}"})
            response = connection.getresponse()
            response.read()
            return response.status == 200

        one.wait("the permission", may_list)


@every(4)
def edits(one: Round) -> None:
    with lasting.connect(one.cluster) as space:
        lasting.edit(space, one.name)


@every(20)
def rollout(one: Round) -> None:
    with lasting.connect(one.cluster) as space:
        space.call("PATCH", space.path("deployments", lasting.NAME), {"spec": {"template": {"metadata": {"annotations": {"round": str(one.number)}}}}})


@every(4)
def streams(one: Round) -> None:
    """Cuts off each kind of stream, to its own pod or to a lasting one."""
    resets = one.random.random() < 0.5
    if one.random.random() < 0.5:
        pod = f"/api/v1/namespaces/{lasting.NAME}/pods/{one.node.name}"
    else:
        pod = one.path("pods", one.ready_pod(one.service["metadata"]["name"])["metadata"]["name"])
    one.cut(f"{pod}/exec?command=cat&stdin=1&stdout=1", "v5.channel.k8s.io", b"hello\n", resets)
    one.cut(f"{pod}/exec?command=sh&stdin=1&stdout=1&tty=1", "v5.channel.k8s.io", b"true\n", resets)
    one.cut(f"{pod}/attach?stdout=1", "v4.channel.k8s.io", resets=resets)
    one.cut(f"{pod}/log?follow=1&tailLines=3", resets=resets)
    one.cut(f"{pod}/portforward?ports=8000", "v4.channel.k8s.io", b"GET / HTTP/1.1\r\n", resets)


@every(20)
def kubectl(one: Round) -> None:
    """Kills a `kubectl port-forward`, which has a protocol of its own, in the middle of a request."""
    words = ["kubectl", "--kubeconfig", one.server.api.kubeconfig, "--server", one.server.api.url(), "--cache-dir", one.cluster.work / "kubectl",
             "--namespace", lasting.NAME, "port-forward", f"pod/{one.node.name}", f"{one.host_port}:8000"]
    with subprocess.Popen(words, stdout=subprocess.PIPE) as forwarder:
        try:
            assert forwarder.stdout
            forwarder.stdout.readline()
            with socket.create_connection(("127.0.0.1", one.host_port), one.cluster.deadline) as stream:
                stream.sendall(b"GET / HTTP/1.1\r\n")
                # This line reports the connection.
                forwarder.stdout.readline()
                forwarder.kill()
        finally:
            forwarder.kill()


@every(10)
def job(one: Round) -> None:
    """Runs a Job that uses cluster DNS, a Service and egress. Its CronJob is due only once a year."""
    script = f"nslookup {one.name}.{one.name}.svc.cluster.local.; wget -qO- http://lasting.lasting.svc.cluster.local. && wget -qO- http://{REGISTRY}/v2/"
    spec = {"template": {"spec": pod_spec(script, one.node, restartPolicy="OnFailure")}}
    one.create("cronjobs", spec={"schedule": "@yearly", "jobTemplate": {"spec": spec}})
    one.create("jobs", spec=spec)
    one.wait("the Job", lambda: one.call("GET", one.path("jobs", one.name))["status"].get("succeeded"))


@every(5)
def failures(one: Round) -> None:
    """Starts a pod that crashes, or whose image cannot be pulled."""
    name = f"failing-{one.name}"
    repository = one.random.choice([None, f"{REGISTRY}/missing", f"{REGISTRY}/broken", f"{CLOSED_REGISTRY}/refused"])
    one.create("pods", name, spec=pod_spec("echo no; exit 1", one.node, {"image": f"{repository}/{name}:v1"} if repository else None))
    if repository:
        # A pull that is still trying is cancelled by the end of the round.
        one.wait("the pull", lambda: one.call("GET", f"{one.path('events')}?fieldSelector=involvedObject.name%3D{name},reason%3DPulling")["items"])
    else:
        one.wait("the crash", lambda: any(status["restartCount"] for status in one.call("GET", one.path("pods", name))["status"].get("containerStatuses", [])))


@every(5)
def pull(one: Round) -> None:
    one.run_to_end("pulled", f"ls /{one.name}", {"image": f"{REGISTRY}/whole/{one.name}:v1"})


@every(20)
def build(one: Round) -> None:
    """Imports an image into the cluster, runs it, and removes it."""
    layout, reference = one.cluster.work / one.name, f"{REGISTRY}/built/{one.name}:v1"
    # Without this, an import that the cluster refuses would stay on the server's machine, and succeed.
    cluster_only = "--kubeconfig", one.server.api.kubeconfig
    Image(one.cluster.work / "image/layout", f"built-{one.name}").save(layout)
    one.server.skiff("image", "import", layout, "--name", reference, *cluster_only)
    shutil.rmtree(layout)
    one.run_to_end("built", f"ls /built-{one.name}", {"image": reference})
    one.call("DELETE", one.path("pods", "built"))
    one.server.skiff("image", "remove", reference, *cluster_only)


def claim_mount(name: str) -> tuple[Json, list[Json]]:
    """Returns the fields of a container, and the volumes of its pod, that put a claim at /data."""
    return {"volumeMounts": [{"name": "data", "mountPath": "/data"}]}, [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]


@every(5)
def claim(one: Round) -> None:
    one.create("persistentvolumeclaims", spec=CLAIM)
    container, volumes = claim_mount(one.name)
    one.run_to_end("writer", "date >/data/date", container, volumes=volumes)


@every(20)
def copies(one: Round) -> None:
    """Takes a snapshot and a standby copy of a volume that is in use, and moves it."""
    name = f"copied-{one.name}"
    one.create("persistentvolumeclaims", name, {"skiff.dev/standby-interval": "1h"}, spec=CLAIM)
    container, volumes = claim_mount(name)
    one.deploy(name, pod_spec(f"date >>/data/dates; {SERVE}", None, container, volumes=volumes))
    source = one.ready_pod(name)["spec"]["nodeName"]
    one.server.skiff("volume", "snapshot", f"{one.name}/{name}", f"snapshot-{one.name}")
    one.wait("the standby copy", lambda: has_standby(one.call("GET", one.path("persistentvolumeclaims", name))))
    target = one.random.choice([node.name for node in one.cluster.agents if node.name != source])
    one.server.skiff("volume", "move", f"{one.name}/{name}", "--to", target)


def has_standby(claim: Json) -> bool:
    status = json.loads(claim["metadata"]["annotations"].get("skiff.dev/volume-status", "{}"))
    return any(report.get("sealed") for report in status.get("reports", {}).values())


@every(10)
def extensions(one: Round) -> None:
    """Defines a resource with webhooks and an admission policy, and uses it."""
    group, plural = f"{one.name}.churn.test", f"{one.name}s"
    schema = {"type": "object", "properties": {"size": {"type": "integer"}}, "x-kubernetes-validations": [{"rule": f"self.size != -{one.number}"}]}
    rules = [{"apiGroups": [group], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [plural]}]
    webhook = {"name": group, "admissionReviewVersions": ["v1"], "sideEffects": "None", "timeoutSeconds": 30, "rules": rules,
               "clientConfig": {"url": f"https://{WEBHOOK}/{one.name}", "caBundle": one.encoded("tls.crt")}}
    objects: dict[str, Json] = {
        "customresourcedefinitions": {"spec": {
            "group": group, "scope": "Namespaced", "names": {"plural": plural, "kind": one.name.title()},
            "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}],
        }},
        "validatingwebhookconfigurations": {"webhooks": [webhook]},
        "mutatingwebhookconfigurations": {"webhooks": [webhook]},
        "validatingadmissionpolicies": {"spec": {
            "matchConstraints": {"resourceRules": rules}, "validations": [{"expression": f"object.metadata.name != '{one.name}'"}],
        }},
        "validatingadmissionpolicybindings": {"spec": {"policyName": f"{plural}.{group}", "validationActions": ["Deny"]}},
    }
    for resource, fields in objects.items():
        one.delete_afterwards(resource, f"{plural}.{group}")
        one.create(resource, f"{plural}.{group}", **fields)
    collection = f"/apis/{group}/v1/namespaces/{one.name}/{plural}"
    one.wait("the resource", lambda: one.status(collection) == 200)
    one.call("POST", collection, {"apiVersion": f"{group}/v1", "kind": one.name.title(), "metadata": {"name": "one"}, "size": 1})
    one.cut(f"{collection}?watch=1")
    one.wait("the schema", lambda: one.status(f"/openapi/v3/apis/{group}/v1") == 200)
