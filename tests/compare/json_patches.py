#!/usr/bin/env python3
"""Records Kubernetes' answers to seeded JSON patches, which a unit test of skiff-schema replays.

    tests/compare/control-plane k8s/bin ref tests/compare/json_patches.py ref/kubeconfig

The first line of the record is the object. Each other line is a patch, and the `spec` that results or the status code.
"""

import json
import pathlib
import random
import subprocess
import sys
import urllib.error
import urllib.request

RECORD = pathlib.Path(__file__).resolve().parents[2] / "control/schema/src/patch/json/recorded.jsonl"
SPEC = {"m": {"a": 1, "n": None, "~/": 2}, "l": [1, {"a": 2}], "e": []}
PATHS = [
    *(f"/spec/m/{key}" for key in ["a", "b", "n", "~0~1", "~2", "", "-", "a/b", "b/c", "n/c"]),
    *(f"/spec/l/{key}" for key in ["0", "1", "2", "3", "-", "-0", "-1", "-2", "-3", "-4", "01", "+1", "x", "-1/a", "-/a"]),
    *["/spec/e/0", "/spec/e/-1", "/spec/m", "/spec/l", "text/spec/m/a", "spec"],
]
# Not recorded: a `test` without a value, on which 1.34 panics, and replacing the whole object by a number,
# which it ignores.
MALFORMED = [
    {},
    None,
    [1],
    [None],
    [{}],
    [{"op": "jump", "path": "/spec/m"}],
    [{"op": "add", "path": 1}],
    [{"op": "add", "path": "", "value": {}}],
    [{"op": "remove", "path": ""}],
    [{"op": "test", "path": "", "value": {}}],
    [{"op": "copy", "path": "/spec/x"}],
    [{"op": "copy", "path": "/spec/x", "from": ""}],
    [{"op": "add", "path": "/spec/x"}],
]
SCHEMA = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "documents.patch.test"},
    "spec": {
        "group": "patch.test",
        "scope": "Cluster",
        "names": {"kind": "Document", "plural": "documents"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": SCHEMA}],
    },
}


def patches():
    yield from MALFORMED
    chance = random.Random(1)
    for path in PATHS:
        for op, value in [("add", 9), ("replace", 9), ("remove", 9), ("test", 1), ("test", None)]:
            yield [{"op": op, "path": path, "value": value}]
        for op in ["copy", "move"]:
            for source in chance.sample(PATHS, 3):
                yield [{"op": op, "path": path, "from": source}]


def answer(url, patch):
    headers = {"Content-Type": "application/json-patch+json"}
    request = urllib.request.Request(url, json.dumps(patch).encode(), headers, method="PATCH")
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
            return json.load(response)["spec"]
    except urllib.error.HTTPError as error:
        return error.code


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    kubectl = ["kubectl", "--kubeconfig", sys.argv[1]]
    document = {"apiVersion": "patch.test/v1", "kind": "Document", "metadata": {"name": "a"}, "spec": SPEC}
    subprocess.run([*kubectl, "create", "-f-"], input=json.dumps(DEFINITION), text=True, check=True)
    subprocess.run([*kubectl, "wait", "--for=condition=Established", "crd/documents.patch.test"], check=True)
    subprocess.run([*kubectl, "create", "-f-"], input=json.dumps(document), text=True, check=True)
    with subprocess.Popen([*kubectl, "proxy", "--port=0"], stdout=subprocess.PIPE, text=True) as proxy:
        try:
            url = f"http://{proxy.stdout.readline().split()[-1]}/apis/patch.test/v1/documents/a?dryRun=All"
            rows = [{"spec": SPEC}, *([patch, answer(url, patch)] for patch in patches())]
        finally:
            proxy.terminate()
    RECORD.write_text("".join(json.dumps(row, separators=(",", ":")) + "\n" for row in rows))


if __name__ == "__main__":
    main()
