"""The application that outlives the rounds, which edit it. It has a pod on each node, a Deployment, an Ingress and a Gateway."""

import contextlib
import pathlib

from client import Failure
from hosts import Cluster

from .objects import GATEWAY_PORT, HTTP_PORT, SERVE, Namespace, ingress_rule, pod_spec

NAME = "lasting"
HOST = "lasting.test"
LEAK_BYTES = 1024
# An object's annotations are limited to 256 KiB.
LEAKS_PER_OBJECT = 200


def connect(cluster: Cluster) -> contextlib.closing[Namespace]:
    return contextlib.closing(Namespace(cluster, cluster.servers[0], NAME))


def create(cluster: Cluster, crds: pathlib.Path | None) -> None:
    with connect(cluster) as space:
        space.begin()
        space.create("configmaps", data={"round": "none"})
        container = {
            "volumeMounts": [{"name": "settings", "mountPath": "/settings"}],
            "readinessProbe": {"httpGet": {"port": 8000}, "timeoutSeconds": 20},
            "livenessProbe": {"exec": {"command": ["true"]}, "periodSeconds": 30, "timeoutSeconds": 25, "failureThreshold": 100},
        }
        volumes = [{"name": "settings", "configMap": {"name": NAME}}]
        for node in cluster.agents:
            space.create("pods", node.name, spec=pod_spec(SERVE, node, container, volumes=volumes))
        space.deploy(NAME, pod_spec(SERVE, cluster.agents[0], container, volumes=volumes))
        space.expose(NAME)
        space.create("ingresses", spec={"rules": [ingress_rule(HOST, NAME)]})
        if crds:
            create_gateway(space, crds)
    wait_served(cluster)


def create_gateway(space: Namespace, crds: pathlib.Path) -> None:
    definitions = [text for text in map(pathlib.Path.read_bytes, sorted(crds.glob("*.yaml"))) if b"\nkind: CustomResourceDefinition" in text]
    if not definitions:
        raise Failure(f"{crds} has no CustomResourceDefinition")
    for text in definitions:
        space.connection.request("POST", space.path("customresourcedefinitions"), text, {"Content-Type": "application/yaml"})
        response = space.connection.getresponse()
        answer = response.read()
        if response.status != 201:
            raise Failure(f"a CRD of {crds} was refused: {answer[:500]!r}")
    space.wait("the GatewayClass", lambda: space.status(space.path("gatewayclasses", "skiff")) == 200)
    listener = {"name": "http", "protocol": "HTTP", "port": GATEWAY_PORT, "allowedRoutes": {"namespaces": {"from": "All"}}}
    space.create("gateways", spec={"gatewayClassName": "skiff", "listeners": [listener]})


def wait_served(cluster: Cluster) -> None:
    """Waits until all its pods are ready, and every node serves its Ingress."""
    with connect(cluster) as space:
        space.ready_pod(NAME)
        for node in cluster.agents:
            space.ready_pod(node.name)
            space.wait_served(node, HTTP_PORT, HOST)


def edit(space: Namespace, word: str) -> None:
    """Writes a word into its ConfigMap and its Ingress."""
    space.call("PATCH", space.path("configmaps", NAME), {"data": {"round": word}})
    space.call("PATCH", space.path("ingresses", NAME), {"spec": {"rules": [ingress_rule(HOST, NAME), ingress_rule(f"{word}.{HOST}", NAME)]}})


def plant_leak(cluster: Cluster, rounds: range) -> None:
    """Makes every server and agent hold `LEAK_BYTES` more for each of these rounds, in the annotations of Services."""
    with connect(cluster) as space:
        for first in rounds[::LEAKS_PER_OBJECT]:
            ballast = "x" * LEAK_BYTES * min(LEAKS_PER_OBJECT, rounds.stop - first)
            space.create("services", f"leak-{first}", {"ballast": ballast}, spec={"clusterIP": "None"})
