#!/usr/bin/env python3
"""Compares how two API servers validate and store generated custom objects.

Reads the CRDs in the manifests (*.yaml, *.yaml.xz) of DIRECTORY, and those of custom.yaml, which has the features that few real
ones use. Each CRD is created without its conversion webhook on both servers, and deleted afterwards with all its objects.

Objects for every served version are created, applied and updated, half of them with a fault. To test ratcheting, some are stored
before the CRD gets its schema. Prints one example of each class of difference, and how often the servers agree.

Exit code: 0 if verdicts and stored forms differ only by intent, 1 if not. Needs PyYAML and kubectl.
"""

import argparse
import collections
import copy
import http.client
import json
import lzma
import pathlib
import random
import re
import sys
import tempfile

import yaml
from compare import COMMAND_SECONDS, HERE, Side, until
from generator import METADATA, Generator

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
DECISIVE = ("verdict", "stored form")
# A deprecation warning tells that a server still uses the schemaless form of a CRD.
SCHEMALESS = {
    "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
    "deprecated": True,
    "deprecationWarning": "schemaless",
    "selectableFields": [],
}
# Where skiff means to differ from Kubernetes 1.34 on the left: see docs/reference/extensions.md.
# Matched against a difference and its request.
MEANT = {
    "2.0 is an integer": r"expected int, got float64|expected XIntOrString|type float64, expected int64|(generation:|Duplicate value:|self == oldSelf).*\n.*\d\.0\b",
    "a fractional multipleOf applies to integers": r"left refuses: .*factor MultipleOf",
    "a list is not a formatted string": r"right refuses: .*must be of type string: \"array\"",
    "the k8s-* formats are checked": r"right refuses: .*k8s-(short|long)-name",
    "rules read a malformed value as it is": r"left refuses: .*(invalid data,|formatted string|Invalid duration).*\n *ratcheted",
    "apply ignores the types in a status that it drops": r"left refuses: .*typed patch object \(.*?\): (errors:\s+)?\.status",
}
Answer = collections.namedtuple("Answer", "code body warnings")


class Loader(yaml.CSafeLoader):
    """Reads timestamps and `=` as strings, as kubectl does."""


for tag in ("timestamp", "value"):
    Loader.add_constructor(f"tag:yaml.org,2002:{tag}", Loader.construct_scalar)


def definitions(files):
    """Returns the CRDs in manifests, by name."""
    found = {}
    for file in files:
        text = (lzma.decompress(file.read_bytes()) if file.suffix == ".xz" else file.read_bytes()).decode()
        for document in re.split(r"^---.*\n", text, flags=re.MULTILINE):
            if re.search(r"^kind: \"?CustomResourceDefinition", document, re.MULTILINE):
                definition = yaml.load(document, Loader)
                definition["spec"].pop("conversion", None)
                found[definition["metadata"]["name"]] = definition
    return found


def go_number(text):
    """Parses an integer as Go does: past int64 it is a float."""
    return int(text) if abs(int(text)) < 2**63 else float(text)


class Server:
    """A connection to one side that is kept open."""

    def __init__(self, side):
        self.connection = http.client.HTTPSConnection(side.host, side.port, context=side.tls, timeout=COMMAND_SECONDS)

    def send(self, method, path, body=None):
        """Sends a request; PATCH is a server-side apply."""
        kind = "application/apply-patch+yaml" if method == "PATCH" else "application/json"
        text = body and json.dumps(body, ensure_ascii=False).encode()
        self.connection.request(method, path, text, {"Content-Type": kind, "User-Agent": "compare"})
        response = self.connection.getresponse()
        text = response.read().decode()
        body = json.loads(text, parse_int=go_number) if text.startswith("{") else {"message": text}
        return Answer(response.status, body, sorted(response.headers.get_all("Warning", [])))

    def define(self, definition):
        """Creates or replaces a CRD."""
        path = f"{DEFINITIONS}/{definition['metadata']['name']}"
        answer = self.send("PATCH", f"{path}?fieldManager=compare&force=true", definition)
        if answer.code >= 300:
            raise RuntimeError(f"{self.connection.port}: {answer.body['message']}")


def stored_form(body):
    """Drops what differs between servers by nature, and managedFields."""
    volatile = ("uid", "creationTimestamp", "resourceVersion", "managedFields")
    return {**body, "metadata": {name: value for name, value in body["metadata"].items() if name not in volatile}}


def first_difference(left, right, path=""):
    """Describes where two values first differ; None if they do not."""
    if isinstance(left, list) and isinstance(right, list):
        left, right = dict(enumerate(left)), dict(enumerate(right))
    if isinstance(left, dict) and isinstance(right, dict):
        pairs = ((left.get(key, "<absent>"), right.get(key, "<absent>"), f"{path}.{key}") for key in {**left, **right})
        return next(filter(None, (first_difference(*pair) for pair in pairs)), None)
    return None if left == right else f"{path}: {json.dumps(left)} / {json.dumps(right)}"


def causes(answer):
    """Returns the field and message of each cause of a refusal."""
    found = answer.body.get("details", {}).get("causes") or [{"message": answer.body["message"]}]
    return {(cause.get("field", ""), cause["message"]) for cause in found}


class Tally:
    """Counts agreement by aspect, and keeps the shortest example of each class of difference."""

    def __init__(self):
        self.compared, self.differing, self.classes = collections.Counter(), collections.Counter(), collections.Counter()
        self.verdicts, self.meant = collections.Counter(), collections.Counter()
        self.examples = {}

    def note(self, aspect, difference, request):
        """Records one comparison."""
        self.compared[aspect] += 1
        meant = (name for name, pattern in MEANT.items() if re.search(pattern, f"{difference}\n{request}"))
        if difference and aspect in DECISIVE and (name := next(meant, None)):
            self.meant[aspect, name] += 1
        elif difference:
            self.differing[aspect] += 1
            shape = re.sub(r"\"[^\"]*\"|'[^']*'|\S*[.\[]\S*|-?\d+|\b(spec|status)\b", "_", difference)
            key = (aspect, shape[:90])
            self.classes[key] += 1
            example = f"{difference[:1000]}\n    {request}"
            self.examples[key] = min(self.examples.get(key, example), example, key=len)

    def compare(self, operation, request, left, right):
        """Compares two answers; returns whether both accept."""
        request = f"{operation} {json.dumps(request, ensure_ascii=False)}"
        accepted = [answer.code < 300 for answer in (left, right)]
        self.verdicts[operation, "accepted" if accepted[0] else "refused"] += 1
        if accepted[0] != accepted[1]:
            side, refusal = ("right", right) if accepted[0] else ("left", left)
            self.note("verdict", f"only the {side} refuses: {' '.join(min(causes(refusal)))}", request)
            return False
        self.note("verdict", None, request)
        self.note("status code", left.code != right.code and f"{left.code} {min(causes(left))} / {right.code}", request)
        if accepted[0]:
            self.note("stored form", first_difference(stored_form(left.body), stored_form(right.body)), request)
            self.note("warnings", first_difference(left.warnings, right.warnings), request)
            return True
        ours, theirs = causes(left), causes(right)
        only = " / ".join(" ".join(min(some, default=["nothing"])) for some in (ours - theirs, theirs - ours))
        same_fields = {field for field, _ in ours} == {field for field, _ in theirs}
        self.note("fields of causes", not same_fields and only, request)
        self.note("messages of causes", ours != theirs and only, request)
        return False

    def report(self):
        """Prints the examples and the counts."""
        for key, count in sorted(self.classes.items(), key=lambda item: (item[0][0], -item[1])):
            print(f"! {key[0]}, {count} times: {self.examples[key][:3000]}")
        for (operation, verdict), count in sorted(self.verdicts.items()):
            print(f"{operation}: {count} {verdict} by the left")
        for aspect, count in self.compared.items():
            meant = {name: times for (known, name), times in self.meant.items() if known == aspect}
            print(f"{aspect}: {count - self.differing[aspect] - sum(meant.values())} of {count} agree")
            for name, times in meant.items():
                print(f"    {times} differ by intent: {name}")


class Version:
    """One served version of a CRD on both servers."""

    def __init__(self, servers, tally, spec, version, seed):
        self.servers, self.tally, self.name = servers, tally, version["name"]
        self.type = {"apiVersion": f"{spec['group']}/{self.name}", "kind": spec["names"]["kind"]}
        scope = "/namespaces/default" if spec["scope"] == "Namespaced" else ""
        self.path = f"/apis/{self.type['apiVersion']}{scope}/{spec['names']['plural']}"
        self.has_status = "status" in (version.get("subresources") or {})
        self.generator = Generator(version["schema"]["openAPIV3Schema"], random.Random(f"{seed} {self.path}"))

    def wait(self, schemaless):
        """Waits until both servers use the CRD with or without its schema."""

        def is_current():
            answers = [server.send("GET", f"{self.path}?limit=1") for server in self.servers]
            return all(answer.code == 200 and ("schemaless" in str(answer.warnings)) == schemaless for answer in answers)

        until(is_current, self.path)

    def content(self, faulty):
        """Generates the content of an object."""
        content = self.generator.object()
        return self.generator.changed(content, faulty=True) if faulty else content

    def write(self, operation, method, path, name, content):
        """Sends the same object to both servers; returns whether both store it."""
        random = self.generator.random
        metadata = random.choice(METADATA) if random.random() < 0.1 else {}
        body = {**content, **self.type, "metadata": {**metadata, "name": name}}
        # A stored finalizer would keep the CRD from being deleted.
        is_dry_run = method == "PATCH" or "finalizers" in metadata
        query = "?fieldManager=compare&dryRun=All" if is_dry_run else ""
        answers = [server.send(method, self.path + path + query, body) for server in self.servers]
        return self.tally.compare(operation, body, *answers) and not is_dry_run

    def store(self, count):
        """Stores objects while the CRD has no schema, and returns their names."""
        names = [f"old-{self.name}-{number}" for number in range(count)]
        return [name for number, name in enumerate(names) if self.write("create without schema", "POST", "", name, self.content(number % 4))]

    def create(self, count):
        """Creates objects, and returns the names of those that are accepted."""
        names = []
        for number in range(count):
            name, content = f"new-{self.name}-{number}", self.content(number % 2)
            if number % 3 == 0:
                self.write("apply", "PATCH", f"/{name}", name, content)
            if self.write("create", "POST", "", name, content):
                names.append(name)
        return names

    def update(self, operation, name):
        """Reads an object, and tries changes of it as dry runs."""
        path = f"{self.path}/{name}"
        olds = [server.send("GET", path) for server in self.servers]
        if not self.tally.compare("read", path, *olds):
            return
        old = {field: value for field, value in olds[0].body.items() if field not in ("apiVersion", "kind", "metadata")}
        changes = [("", self.generator.changed(old, faulty)) for faulty in (False, True)]
        if self.has_status and "status" in self.generator.schema["properties"]:
            status = {"status": self.generator.value(self.generator.schema["properties"]["status"], ())}
            changes.append(("/status", {**old, **self.generator.changed(status, self.generator.random.random() < 0.5)}))
        for part, new in changes:
            bodies = [{**new, **self.type, "metadata": answer.body["metadata"]} for answer in olds]
            answers = [server.send("PUT", f"{path}{part}?dryRun=All", body) for server, body in zip(self.servers, bodies, strict=True)]
            self.tally.compare(operation + part, {"path": path, "change": first_difference(old, new), "new": new}, *answers)


def compare_definition(servers, tally, definition, seed, count):
    """Runs all requests for one CRD; returns the number of its served versions."""
    spec = definition["spec"]
    versions = [Version(servers, tally, spec, version, seed) for version in spec["versions"] if version["served"]]
    schemaless = copy.deepcopy(definition)
    for version in schemaless["spec"]["versions"]:
        version.update(SCHEMALESS)

    def define(form):
        for server in servers:
            server.define(form)
        for version in versions:
            version.wait(form is schemaless)

    try:
        define(schemaless)
        stored = [version.store(count // 4) for version in versions]
        define(definition)
        for version, names in zip(versions, stored, strict=True):
            for name in names:
                version.update("ratcheted update", name)
            for name in version.create(count)[: count // 4]:
                version.update("update", name)
    finally:
        path = f"{DEFINITIONS}/{definition['metadata']['name']}"
        for server in servers:
            server.send("DELETE", path)
    return len(versions)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kubeconfigs", nargs=2, metavar="KUBECONFIG")
    parser.add_argument("directory", nargs="?", type=pathlib.Path, metavar="DIRECTORY")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--count", type=int, default=24, help="objects to create for each version; 20 times as many for custom.yaml")
    parser.add_argument("--only", default="", help="only CRDs whose name contains this")
    options = parser.parse_args()
    given = definitions(sorted(options.directory.glob("*.yaml*"))) if options.directory else {}
    if options.directory and not given:
        parser.error(f"no CRD in {options.directory}")
    chosen = {name: item for name, item in (definitions([HERE / "custom.yaml"]) | given).items() if options.only in name}
    tally, versions = Tally(), 0
    with tempfile.TemporaryDirectory() as folder:
        servers = [Server(Side(label, path, "kubectl", folder)) for label, path in zip(("left", "right"), options.kubeconfigs, strict=True)]
        for name, definition in chosen.items():
            print(name, file=sys.stderr)
            versions += compare_definition(servers, tally, definition, options.seed, options.count * (1 if name in given else 20))
    tally.report()
    print(f"seed {options.seed}: {len(chosen)} CRDs, {versions} versions")
    return 1 if any(tally.differing[aspect] for aspect in DECISIVE) else 0


if __name__ == "__main__":
    sys.exit(main())
