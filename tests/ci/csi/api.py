"""A client of the Kubernetes API that keeps a watched copy of some kinds."""

import base64
import http.client
import json
import pathlib
import ssl
import subprocess
import tempfile
import threading
import urllib.parse
from typing import Any

Json = dict[str, Any]
VERSIONS = {
    "v1": "Namespace Node PersistentVolume PersistentVolumeClaim Pod Event Secret ConfigMap ServiceAccount",
    "storage.k8s.io/v1": "StorageClass CSIDriver CSINode VolumeAttachment CSIStorageCapacity",
    "rbac.authorization.k8s.io/v1": "ClusterRole ClusterRoleBinding",
    "authentication.k8s.io/v1": "TokenReview",
}
KINDS = {kind: version for version, kinds in VERSIONS.items() for kind in kinds.split()}
NAMESPACED = ("PersistentVolumeClaim", "Pod", "Event", "Secret", "ConfigMap", "ServiceAccount", "CSIStorageCapacity")


class ApiError(Exception):
    """A refused request. The first argument is the status code."""


def path(kind: str, namespace: str = "", name: str = "") -> str:
    plural = (kind.lower() + "s").replace("sss", "sses").replace("tys", "ties")
    scope = f"/namespaces/{namespace}" if namespace and kind in NAMESPACED else ""
    return f"/{'api' if KINDS[kind] == 'v1' else 'apis'}/{KINDS[kind]}{scope}/{plural}/{name}".rstrip("/")


def path_of(item: Json) -> str:
    return path(item["kind"], item["metadata"].get("namespace", ""), item["metadata"]["name"])


def at(item: Any, *keys: str) -> Any:
    """Returns a nested field, or an empty dictionary."""
    for key in keys:
        item = item.get(key) or {}
    return item


class Api:
    """Connects as the user of $KUBECONFIG, or with a token."""

    def __init__(self, watched: str, token: str = "") -> None:
        config = json.loads(subprocess.check_output(["kubectl", "config", "view", "--minify", "--flatten", "--output=json"]))
        cluster, user = config["clusters"][0]["cluster"], config["users"][0]["user"]
        self.server = urllib.parse.urlsplit(cluster["server"]).netloc
        self.tls = ssl.create_default_context(cadata=base64.b64decode(cluster["certificate-authority-data"]).decode())
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        if not token:
            with tempfile.NamedTemporaryFile() as file:
                pathlib.Path(file.name).write_bytes(b"\n".join(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key")))
                self.tls.load_cert_chain(file.name)
        self.objects: dict[str, dict[str, Json]] = {kind: {} for kind in watched.split()}
        self.changed = threading.Event()
        for kind in self.objects:
            threading.Thread(target=self._watch, args=(kind,), daemon=True).start()

    def open(self, method: str, url: str, body: object = None, form: str = "json") -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(self.server, context=self.tls)
        connection.request(method, url, None if body is None else json.dumps(body), self.headers | {"Content-Type": f"application/{form}"})
        response = connection.getresponse()
        if response.status >= 300:
            raise ApiError(response.status, method, url, response.read().decode())
        return response

    def request(self, method: str, url: str, body: object = None, form: str = "json") -> Json:
        return dict(json.load(self.open(method, url, body, form)))

    def create(self, kind: str, namespace: str, name: str, **fields: Any) -> Json:
        metadata = {"name": name} | fields.get("metadata", {})
        return self.request("POST", path(kind, namespace), fields | {"apiVersion": KINDS[kind], "kind": kind, "metadata": metadata})

    def patch(self, item: Json, change: Json, form: str = "merge") -> Json:
        """Patches an object, or its status if the change has one."""
        return self.request("PATCH", path_of(item) + ("/status" if "status" in change else ""), change, f"{form}-patch+json")

    def get(self, kind: str, namespace: str, name: str) -> Json:
        """Returns the watched copy, or an empty dictionary."""
        return self.objects[kind].get(path(kind, namespace, name), {})

    def all(self, kind: str) -> list[Json]:
        return list(self.objects[kind].values())

    def _watch(self, kind: str) -> None:
        for line in self.open("GET", f"{path(kind)}?watch=1&resourceVersion=0"):
            event = json.loads(line)
            if event["type"] == "DELETED":
                del self.objects[kind][path_of(event["object"])]
            else:
                self.objects[kind][path_of(event["object"])] = event["object"]
            self.changed.set()
