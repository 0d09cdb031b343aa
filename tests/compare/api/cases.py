"""Makes cases: the life of one object, with many changed versions of it sent as dry runs."""

import base64
import dataclasses
import itertools
import json
import pathlib
import re

import yaml
from objects import ABSENT, Generator, Node, changed, weighted_paths
from server import PROTOBUF, RECONCILED, compact

CUSTOM = yaml.safe_load((pathlib.Path(__file__).parent / "custom.yaml").read_text())
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
APPLY = "application/apply-patch+yaml"
MERGE = "application/merge-patch+json"
TABLE = "application/json;as=Table;g=meta.k8s.io;v=v1"
METADATA = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
NAMES = {"APIService": "v1.{name}.example.com", "CustomResourceDefinition": "widgets.{name}.example.com", "IPAddress": "2001:db8::{number:x}"}
# Their answers describe the server's own roles and credentials, and a Binding is tested as a subresource.
SKIPPED = ("Binding", "SelfSubjectRulesReview", "TokenReview")
# skiff starts with these.
DEFAULT_CLASSES = [
    ("storage", "storageclasses", "local", {"provisioner": "example.com/a"}),
    ("networking", "ingressclasses", "skiff", {"spec": {"controller": "example.com/a"}}),
]
# Subresources that take the whole object, with the field that each is for.
PARTS = {"status": "status", "approval": "conditions", "ephemeralcontainers": "ephemeralContainers", "resize": "resources"}
# Subresources with a kind of their own: the method, API versions and kind, and a valid body.
BODIES = {
    "scale": ("PUT", ["autoscaling/v1"], "Scale", {"spec": {"replicas": 2}}),
    "binding": ("POST", ["v1"], "Binding", {"target": {"kind": "Node", "name": "a"}}),
    "eviction": ("POST", ["policy/v1", "policy/v1beta1"], "Eviction", {"deleteOptions": {"gracePeriodSeconds": 1}}),
    "token": ("POST", ["authentication.k8s.io/v1"], "TokenRequest", {"spec": {"audiences": ["a"], "expirationSeconds": 3600}}),
}
# Metadata that kinds and subresources treat differently, and that a walk of the schema would seldom reach in
# each.
METADATA_CHANGES = [("labels", {"b": "b"}), ("annotations", {"b": "b"}), ("finalizers", ["example.com/b"]), ("finalizers", ["b"]),
                    ("ownerReferences", [{"apiVersion": "v1", "kind": "Pod", "name": "b", "uid": "b"}]), ("generation", 5),
                    ("generateName", "b"), ("name", "A_b!"), ("name", "a.b"), ("name", "1"), ("name", "a" * 64)]


@dataclasses.dataclass
class Kind:
    api_version: str
    kind: str
    namespace: str
    plural: str
    is_stored: bool
    subresources: list
    root: Node

    @property
    def collection(self):
        return "/".join([prefix_of(self.api_version), *(["namespaces", self.namespace] if self.namespace else []), self.plural])


def prefix_of(version):
    return "/api/v1" if version == "v1" else f"/apis/{version}"


def node_of(schemas, kind, version):
    return Node(schemas, {"$ref": "/" + next(name for name in schemas if name.endswith(f".{version.split('/')[-1]}.{kind}"))})


def discover(side):
    """Yields the kinds that a server can create. Each has a namespace of its own, so that no quota or limit affects another."""
    versions = [version["groupVersion"] for group in side.get("/apis")["groups"] for version in group["versions"]]
    for version in sorted(version for version in ["v1", *versions] if re.fullmatch(r"v\d", version.split("/")[-1]) and "example.com" not in version):
        prefix = prefix_of(version)
        schemas = side.get(f"/openapi/v3{prefix}")["components"]["schemas"]
        resources = side.get(prefix)["resources"]
        for resource in resources:
            name, kind = resource["name"], resource["kind"]
            if "/" not in name and "create" in resource["verbs"] and kind not in SKIPPED:
                namespace = name if resource["namespaced"] else ""
                below = [other["name"].split("/")[1] for other in resources if other["name"].startswith(name + "/") and kind not in RECONCILED]
                yield Kind(version, kind, namespace, name, "get" in resource["verbs"], below, node_of(schemas, kind, version))
    schemas, custom = side.get("/openapi/v3/api/v1")["components"]["schemas"], CUSTOM["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
    root = Node(schemas, {**custom, "properties": node_of(schemas, "Pod", "v1").schema["properties"] | custom["properties"]})
    yield Kind("example.com/v1", "Gadget", "gadgets", "gadgets", True, ["status", "scale"], root)


def establish(definition):
    """Returns the request that does the work of the CRD controllers, which in skiff are not part of the API server."""
    conditions = [{"type": name, "status": "True"} for name in ("NamesAccepted", "Established")]
    status = {"acceptedNames": definition["spec"]["names"], "conditions": conditions}
    return {"method": "PATCH", "path": f"{DEFINITIONS}/{definition['metadata']['name']}/status", "body": {"status": status}, "type": MERGE}


def set_up(kinds):
    """Yields the requests that prepare a server without controllers."""
    yield {"method": "POST", "path": DEFINITIONS, "body": CUSTOM}
    yield establish(CUSTOM)
    for group, plural, name, content in DEFAULT_CLASSES:
        meta = {"name": name, "annotations": {f"{plural.removesuffix('es')}.kubernetes.io/is-default-class": "true"}}
        yield {"method": "POST", "path": f"/apis/{group}.k8s.io/v1/{plural}", "body": {"metadata": meta, **content}}
    for namespace in sorted({kind.namespace for kind in kinds} - {""}):
        yield {"method": "POST", "path": "/api/v1/namespaces", "body": {"metadata": {"name": namespace}}}
        yield {"method": "POST", "path": f"/api/v1/namespaces/{namespace}/serviceaccounts", "body": {"metadata": {"name": "default"}}}


def generate(kinds, random, reference):
    """Yields cases without end. Each is a list of requests with the reference's answers."""
    targets, weights = weighted_paths([(kind, kind.root) for kind in kinds])
    weights = list(itertools.accumulate(weights))
    for number in itertools.count(1):
        kind, target = random.choices(targets, cum_weights=weights)[0]
        yield Case(kind, target, number, random, reference).run()


def merge_patch(value, path):
    """Returns the part of a changed value that leads to the change. Lists are whole."""
    return {path[0]: merge_patch(value.get(path[0]), path[1:])} if path and isinstance(value, dict) else value


def json_patch(path, new):
    pointer = "".join("/" + str(step).replace("~", "~0").replace("/", "~1") for step in path)
    if new is ABSENT:
        return [{"op": "remove", "path": pointer}]
    return [{"op": "replace" if isinstance(path[-1], int) else "add", "path": pointer, "value": new}]


def message(*fields):
    """Encodes short strings and messages as the protobuf fields 1, 2 and so on."""
    return b"".join(bytes([number << 3 | 2, len(field)]) + field for number, field in enumerate(fields, 1))


class Case:
    def __init__(self, kind, target, number, random, reference):
        self.kind, self.target, self.random, self.reference = kind, target, random, reference
        self.generator, self.steps = Generator(random), []
        self.name = NAMES.get(kind.kind, "{name}").format(name=f"case-{number}", number=number)
        self.path = f"{kind.collection}/{self.name}"
        self.object = json.loads(compact(self.generator.make(kind.root, target)).replace("$NAME", f"case-{number}"))
        self.object |= {"apiVersion": kind.api_version, "kind": kind.kind}
        if kind.is_stored:
            self.object["metadata"] = {**self.object.get("metadata", {}), "name": self.name}
        self.stored = self.object

    def send(self, method, path, body=ABSENT, change=None, **more):
        """Asks the reference. Returns the response's object if it accepts."""
        request = {"method": method, "path": path, **({} if body is ABSENT else {"body": body}), **more}
        answer = self.reference.send(request)
        label = self.kind.kind
        if change:
            label += f" {'.'.join(map(str, change[0]))}={'absent' if change[1] is ABSENT else compact(change[1])[:120]}"
        self.steps.append({"label": label, "request": request, "answer": answer})
        return answer.get("body", True) if answer["code"] < 300 else None

    def change(self):
        if self.kind.is_stored and self.random.random() < 0.04:
            name, value = self.random.choice(METADATA_CHANGES)
            return ("metadata", name), value
        return self.generator.change(self.kind.root, self.object, self.target)

    def run(self):
        parts = [part for part in self.kind.subresources if PARTS.get(part) in self.target and (part != "resize" or self.target[0] == "spec")]
        for _ in range(1 if parts else 4):
            change = self.change()
            validation = self.random.choice(["", "", "", "&fieldValidation=Strict", "&fieldValidation=Ignore"])
            self.send("POST", f"{self.kind.collection}?dryRun=All{validation}", changed(self.object, *change), change)
        if self.kind.is_stored and self.create():
            part = "/" + self.random.choice(parts) if parts else ""
            if part and self.random.random() < 0.7:
                self.stored = self.send("PATCH", self.path + part, self.object, type=MERGE) or self.stored
            for _ in range(6):
                self.update(part if self.random.random() < 0.9 else "", "dryRun=All")
            self.update(part, "")
            for name in self.kind.subresources:
                if name in BODIES and self.random.random() < 0.3:
                    self.subresource(name)
            self.read()
            self.delete()
        return self.steps

    def create(self):
        first = self.object
        if self.kind.kind == "Pod" and "ephemeralContainers" in first["spec"]:
            first = changed(first, ("spec", "ephemeralContainers"), ABSENT)
        dry_run = f"{self.kind.collection}?dryRun=All"
        # The reference's encoding tests the decoder, and then each server's own tests the encoder.
        # Its dry run of a Service has an address and ports that it would refuse.
        is_allocated = self.kind.kind == "Service" and not {"clusterIP", "externalName"} & set(first["spec"])
        if self.random.random() < 0.25 and not is_allocated and self.send("POST", dry_run, first, accept=PROTOBUF):
            encoded = base64.b64encode(self.reference.last).decode()
            self.send("POST", dry_run, "echo", type=PROTOBUF)
            self.send("POST", dry_run, encoded, type=PROTOBUF)
        if self.random.random() < 0.5:
            self.stored = self.send("POST", self.kind.collection, first)
        else:
            self.stored = self.send("PATCH", f"{self.path}?fieldManager=first", first, type=APPLY)
        if self.stored and self.kind.collection == DEFINITIONS:
            self.send(**establish(self.stored))
        return self.stored

    def update(self, part, query):
        change = self.change()
        path, new = f"{self.path}{part}?{query}", changed(self.object, *change)
        match self.random.choice(["edit", "edit", "replace", "merge", "strategic-merge", "json", "first", "first", "second", "second&force=true"]):
            case "edit":
                try:
                    new = changed(json.loads(compact(self.stored).replace('["$IP"]', "[]").replace("$IP", "")), *change)
                except (LookupError, TypeError):
                    pass  # The server did not store the field's parent, so the manifest is sent.
                self.send("PUT", path, new, change)
            case "replace":
                self.send("PUT", path, new, change)
            case "merge" | "strategic-merge" as kind:
                self.send("PATCH", path, merge_patch(new, change[0]), change, type=f"application/{kind}-patch+json")
            case "json":
                self.send("PATCH", path, json_patch(*change), change, type="application/json-patch+json")
            case manager:
                self.send("PATCH", f"{path}&fieldManager={manager}", new, change, type=APPLY)

    def subresource(self, name):
        method, versions, kind, content = BODIES[name]
        path, version = f"{self.path}/{name}?dryRun=All", self.random.choice(versions)
        body = {"apiVersion": version, "kind": kind, "metadata": {"name": self.name}, **content}
        change = self.generator.change(node_of(self.kind.root.schemas, kind, "v1"), body, tuple(content))
        if name == "eviction" and self.random.random() < 0.3:
            encoded = b"k8s\0" + message(message(version.encode(), b"Eviction"), message(message(self.name.encode())))
            self.send(method, path, base64.b64encode(encoded).decode(), type=PROTOBUF)
        elif name == "scale" and self.random.random() < 0.5:
            self.send("PATCH", f"{self.path}/scale?fieldManager=scaler", changed(body, *change), change, type=self.random.choice([APPLY, MERGE]))
        else:
            self.send(method, path, changed(body, *change), change)

    def read(self):
        match "get" if self.kind.kind in RECONCILED else self.random.choice(["get", "list", "table", "table", "metadata"]):
            case "get":
                self.send("GET", self.path)
            case "list":
                self.send("GET", f"{self.kind.collection}?fieldSelector=metadata.name={self.name}")
            case "table":
                self.send("GET", f"{self.path}?includeObject=None", accept=TABLE)
            case "metadata":
                self.send("GET", self.path, accept=METADATA)

    def delete(self):
        if self.random.random() < 0.3:
            node = node_of(self.kind.root.schemas, "DeleteOptions", "v1")
            options = {"propagationPolicy": self.random.choice(["Orphan", "Foreground", "Background"])}
            change = self.generator.change(node, options, ())
            self.send("DELETE", self.path, {**changed(options, *change), "dryRun": ["All"]}, change)
        left = self.send("DELETE", self.path) or {}
        # It may hold an address or be a default that the next cases need.
        if left.get("metadata", {}).get("finalizers") and self.kind.kind not in RECONCILED:
            self.send("PATCH", self.path, {"metadata": {"finalizers": None}}, type=MERGE)
