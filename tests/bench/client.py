"""An administrator's API client, write load whose acknowledgements are recorded, and manifests."""

import base64
import concurrent.futures
import contextlib
import functools
import http.client
import itertools
import json
import re
import ssl
import tempfile
import threading
import time
import urllib.parse

IMAGE = "bench.test/hello:v1"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
NETWORK_ERRORS = (OSError, http.client.HTTPException)
# For a client that has other servers to try.
FAILOVER_TIMEOUT = 1.0
TIMEOUT = 120
BEGUN = time.monotonic()


class Failure(Exception):
    """A deadline has passed, a request was refused, or a property does not hold."""


def say(text):
    """Prints a progress line."""
    print(f"[{time.monotonic() - BEGUN:4.0f} s] {text}", flush=True)


def wait_for(what, pending, seconds, period=0.5):
    """Polls `pending`, which describes what is still missing, until it returns nothing. Prints that every ten seconds."""
    begun = printed = time.monotonic()
    while missing := pending():
        now = time.monotonic()
        if now - begun > seconds:
            raise Failure(f"waited {seconds} s for {what}: {missing}")
        if now - printed > 10:
            say(f"  waiting for {what}: {missing}")
            printed = now
        time.sleep(period)


def short_of(count, wanted):
    """A result for `wait_for`."""
    return None if count >= wanted else f"{count} of {wanted}"


def exchange(connection, method, path, body=None, headers=None):
    """Sends one request, and returns the status and the bytes of the response. A PATCH is a JSON merge patch by default."""
    content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
    connection.request(method, path, json.dumps(body).encode() if body else None, {"Content-Type": content_type, **(headers or {})})
    response = connection.getresponse()
    return response.status, response.read()


def checked(connection, method, path, body=None, headers=None):
    """Returns the bytes of a successful response."""
    status, text = exchange(connection, method, path, body, headers)
    if status >= 300:
        raise Failure(f"{method} {path}: {status}: {text[:500].decode(errors='replace')}")
    return text


class Client:
    """The API server at an address, with the client certificate of a kubeconfig that need not exist yet."""

    def __init__(self, address, port, kubeconfig):
        self.address, self.port, self.kubeconfig = address, port, kubeconfig

    def url(self):
        return f"https://{self.address}:{self.port}"

    @functools.cached_property
    def context(self):
        fields = re.findall(r"([a-z-]+)-data: (\S+)", self.kubeconfig.read_text())
        pem = {name: base64.b64decode(value).decode() for name, value in fields}
        context = ssl.create_default_context(cadata=pem["certificate-authority"])
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(pem["client-certificate"] + pem["client-key"])
            file.flush()
            context.load_cert_chain(file.name)
        return context

    def connect(self, timeout=TIMEOUT):
        """Returns a connection that opens at its first request."""
        return http.client.HTTPSConnection(self.address, self.port, context=self.context, timeout=timeout)

    def ask(self, method, path, body=None, timeout=FAILOVER_TIMEOUT):
        """Returns the status of the response, 0 without one, and its object."""
        try:
            with contextlib.closing(self.connect(timeout)) as connection:
                status, text = exchange(connection, method, path, body)
        except NETWORK_ERRORS:
            return 0, {}
        return status, json.loads(text) if text.startswith(b"{") else {}

    def call(self, method, path, body=None):
        """Returns the object of a successful response."""
        with contextlib.closing(self.connect()) as connection:
            return json.loads(checked(connection, method, path, body))

    def items(self, path):
        """Yields the objects of a collection."""
        query = {"limit": 2000}
        while True:
            page = self.call("GET", f"{path}?{urllib.parse.urlencode(query)}")
            yield from page["items"]
            query["continue"] = page["metadata"].get("continue")
            if not query["continue"]:
                return

    def create_all(self, objects, connections=4):
        def create(share):
            with contextlib.closing(self.connect()) as connection:
                for one in share:
                    checked(connection, "POST", collection(one), one)

        with concurrent.futures.ThreadPoolExecutor(connections) as pool:
            list(pool.map(create, (objects[first::connections] for first in range(connections))))

    def create_namespace(self, name):
        """Returns when pods can be created in it."""
        self.call("POST", "/api/v1/namespaces", {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
        for path in ("serviceaccounts/default", "configmaps/kube-root-ca.crt"):
            self.wait_status(f"/api/v1/namespaces/{name}/{path}", 200, TIMEOUT)

    def wait_status(self, path, wanted, seconds):
        def pending():
            status, _ = self.ask("GET", path, timeout=10)
            return status != wanted and f"status {status}"

        wait_for(f"status {wanted} from {path}", pending, seconds, 0.1)

    def schedulable_nodes(self):
        """Names of the nodes that are Ready and have no taint."""
        return {node["metadata"]["name"] for node in self.items("/api/v1/nodes") if is_ready(node) and not node["spec"].get("taints")}


def is_ready(node_or_pod):
    return any(one["type"] == "Ready" and one["status"] == "True" for one in node_or_pod["status"].get("conditions", []))


def collection(manifest):
    """The path at which an object is created."""
    root = "apis" if "/" in manifest["apiVersion"] else "api"
    scope = f"namespaces/{manifest['metadata']['namespace']}/" if "namespace" in manifest["metadata"] else ""
    plural = re.sub("sss$", "sses", re.sub("cys$", "cies", manifest["kind"].lower() + "s"))
    return f"/{root}/{manifest['apiVersion']}/{scope}{plural}"


def path_of(manifest):
    return f"{collection(manifest)}/{manifest['metadata']['name']}"


def config_map(namespace, name, **data):
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": namespace}, "data": data}


def deployment(namespace, name, replicas, **pod_spec):
    """A Deployment of the web server from tests/lib/hello-image.sh."""
    container = {"name": "web", "image": IMAGE, "imagePullPolicy": "Never", "ports": [{"containerPort": 8080}]}
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container], **pod_spec}}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "namespace": namespace},
            "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}}


def service(namespace, name):
    """The Service of the Deployment of the same name."""
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": namespace},
            "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": 8080}]}}


def write(targets, name, stop, acknowledged, pause):
    """Creates ConfigMaps, and moves to the next target after an error or a timeout."""
    at, number, connection = 0, 0, None
    while not stop.wait(pause):
        object_name = f"{name}-{number}"
        number += 1
        with contextlib.suppress(*NETWORK_ERRORS):
            connection = connection or targets[at % len(targets)].connect(FAILOVER_TIMEOUT)
            if exchange(connection, "POST", CONFIG_MAPS, config_map("default", object_name, k="v" * 200))[0] == 201:
                acknowledged.append((time.monotonic(), object_name))
                continue
        if connection:
            connection.close()
        connection = None
        at += 1


@contextlib.contextmanager
def writing(targets, name, writers, pause=0):
    """Writes in the background. Yields a growing list of the time and the name of each acknowledged write."""
    stop, acknowledged = threading.Event(), []
    threads = [threading.Thread(target=write, args=(targets, f"{name}-{n}", stop, acknowledged, pause)) for n in range(writers)]
    for thread in threads:
        thread.start()
    try:
        yield acknowledged
    finally:
        stop.set()
        for thread in threads:
            thread.join()


def longest_gap(acknowledged, since):
    """The longest time after `since` without an acknowledgement."""
    points = [since, *sorted(at for at, _ in acknowledged if at > since)]
    return max((later - earlier for earlier, later in itertools.pairwise(points)), default=float("inf"))


def lost(acknowledged, server):
    """The number of acknowledged writes that a server does not have."""
    stored = {item["metadata"]["name"] for item in server.items(CONFIG_MAPS)}
    return sum(name not in stored for _, name in acknowledged)
