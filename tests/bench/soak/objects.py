"""Creates the objects of one namespace, over one connection."""

import base64
import contextlib
import http.client
import json
import os
import socket
import ssl
import struct
import time
from collections.abc import Callable
from typing import Any

from client import IMAGE, NETWORK_ERRORS, Failure, checked, exchange, is_ready, wait_for
from hosts import Cluster, Host, Server

Json = dict[str, Any]

GROUPS = {
    "apps": ("deployments",),
    "batch": ("cronjobs", "jobs"),
    "policy": ("poddisruptionbudgets",),
    "networking.k8s.io": ("ingresses", "networkpolicies"),
    "gateway.networking.k8s.io": ("gatewayclasses", "gateways", "httproutes"),
    "rbac.authorization.k8s.io": ("rolebindings",),
    "apiextensions.k8s.io": ("customresourcedefinitions",),
    "admissionregistration.k8s.io": (
        "validatingwebhookconfigurations", "mutatingwebhookconfigurations", "validatingadmissionpolicies", "validatingadmissionpolicybindings",
    ),
}
CLUSTER_SCOPED = ("namespaces", "gatewayclasses", "customresourcedefinitions", *GROUPS["admissionregistration.k8s.io"])
# The server closes a connection that has been idle for 30 s.
MAX_IDLE_SECONDS = 10
HTTP_PORT, HTTPS_PORT, GATEWAY_PORT = 8080, 8443, 8004
# It serves on two ports, and ends at once on SIGTERM.
SERVE = "mkdir /tmp/www; hostname >/tmp/www/index.html; httpd -p 8000 -h /tmp/www; httpd -p 8001 -h /tmp/www; echo up; trap exit TERM; sleep 9999999 & wait"
ANY_CERTIFICATE = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
ANY_CERTIFICATE.check_hostname = False
ANY_CERTIFICATE.verify_mode = ssl.CERT_NONE


class Namespace:
    """A namespace, as seen through one server. An object has the namespace's name unless it is given another."""

    def __init__(self, cluster: Cluster, server: Server, name: str) -> None:
        self.cluster, self.server, self.name = cluster, server, name
        self._connection, self._last_use = server.api.connect(), time.monotonic()

    @property
    def connection(self) -> http.client.HTTPSConnection:
        if time.monotonic() - self._last_use > MAX_IDLE_SECONDS:
            self.close()
        self._last_use = time.monotonic()
        return self._connection

    def close(self) -> None:
        """Closes the connection. The next request opens another."""
        self._connection.close()

    def path(self, plural: str, name: str = "") -> str:
        root = next((f"/apis/{group}/v1" for group, plurals in GROUPS.items() if plural in plurals), "/api/v1")
        scope = "" if plural in CLUSTER_SCOPED else f"/namespaces/{self.name}"
        return f"{root}{scope}/{plural}/{name}".rstrip("/")

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        return json.loads(checked(self.connection, method, path, body))

    def status(self, path: str) -> int:
        return exchange(self.connection, "GET", path)[0]

    def create(self, plural: str, name: str = "", annotations: Json | None = None, **fields: Any) -> Json:
        name = name or self.name
        if plural in GROUPS["gateway.networking.k8s.io"]:
            fields |= {"apiVersion": "gateway.networking.k8s.io/v1", "kind": {"gateways": "Gateway", "httproutes": "HTTPRoute"}[plural]}
        return self.call("POST", self.path(plural), {"metadata": {"name": name, "labels": {"app": name}, "annotations": annotations or {}}, **fields})

    def wait(self, what: str, is_done: Callable[[], object]) -> None:
        wait_for(f"{what} of {self.name}", lambda: not is_done() and "not yet", self.cluster.deadline, 0.25)

    def begin(self) -> None:
        self.create("namespaces")
        self.wait("the service account", lambda: self.status(self.path("serviceaccounts", "default")) == 200)

    def deploy(self, name: str, pod: Json) -> None:
        labels = {"app": name}
        template = {"metadata": {"labels": labels}, "spec": pod}
        self.create("deployments", name, spec={"revisionHistoryLimit": 2, "selector": {"matchLabels": labels}, "template": template})

    def expose(self, name: str, **spec: Any) -> Json:
        return self.create("services", name, spec={"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8000}], **spec})

    def ready_pod(self, app: str) -> Json:
        """Waits until the application has one pod, which is ready."""
        pods: list[Json] = []

        def is_alone_and_ready() -> bool:
            pods[:] = self.call("GET", f"{self.path('pods')}?labelSelector=app%3D{app}")["items"]
            return len(pods) == 1 and is_ready(pods[0])

        self.wait(f"the pod {app}", is_alone_and_ready)
        return pods[0]

    def wait_served(self, node: Host, port: int, host: str) -> None:
        self.wait(f"{host} on {node.name}:{port}", lambda: fetch(node, port, host) == 200)

    def cut(self, path: str, protocol: str = "", message: bytes = b"", resets: bool = False) -> None:
        """Opens a stream of the API, sends a message if it is a WebSocket, and drops the connection."""
        api = self.server.api
        with api.context.wrap_socket(socket.create_connection((api.address, api.port), self.cluster.deadline), server_hostname=api.address) as stream:
            head = [f"GET {path} HTTP/1.1", f"Host: {api.address}"]
            if protocol:
                head += ["Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", f"Sec-WebSocket-Protocol: {protocol}",
                         f"Sec-WebSocket-Key: {base64.b64encode(os.urandom(16)).decode()}"]
            stream.sendall("\r\n".join([*head, "", ""]).encode())
            response = stream.recv(4096)
            if not response.startswith((b"HTTP/1.1 101", b"HTTP/1.1 200")):
                raise Failure(f"GET {path}: {response[:300]!r}")
            if message:
                # A binary frame with a mask of zeros, for channel 0.
                stream.sendall(bytes([0x82, 0x81 + len(message), 0, 0, 0, 0, 0]) + message)
            if resets:
                stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def pod_spec(script: str, node: Host | None, container: Json | None = None, **fields: Any) -> Json:
    main = {"name": "main", "image": IMAGE, "imagePullPolicy": "IfNotPresent", "command": ["sh", "-c", script], **(container or {})}
    selector = {"kubernetes.io/hostname": node.name} if node else {}
    return {"terminationGracePeriodSeconds": 1, "containers": [main], "nodeSelector": selector, **fields}


def ingress_rule(host: str, service: str) -> Json:
    backend = {"service": {"name": service, "port": {"number": 80}}}
    return {"host": host, "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}


def fetch(node: Host, port: int, host: str) -> int:
    """Returns the status of a request to a node's port, or 0."""
    if port == HTTPS_PORT:
        connection: http.client.HTTPConnection = http.client.HTTPSConnection(node.address, port, timeout=10, context=ANY_CERTIFICATE)
    else:
        connection = http.client.HTTPConnection(node.address, port, timeout=10)
    try:
        with contextlib.closing(connection):
            connection.request("GET", "/", headers={"Host": host})
            response = connection.getresponse()
            response.read()
            return response.status
    except NETWORK_ERRORS:
        return 0
