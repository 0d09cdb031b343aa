#!/usr/bin/env python3
"""Records Kubernetes' answers to the inputs that the unit tests of skiff-resources replay.

    tests/compare/control-plane BIN DIR tests/compare/record_validation.py DIR/kubeconfig [FILE…]

Rewrites the indented lines of each file, by default of all in control/resources/src/tests/recorded/, whose mod.rs describes the
format. Use a disposable cluster: the inputs of updates are stored and deleted. Needs kubectl.
"""

import functools
import json
import pathlib
import sys
import tempfile
import time

from compare import HERE, Side

NAMESPACE = "recorded"
FOLDER = HERE.parent.parent / "control/resources/src/tests/recorded"


@functools.cache
def collection(side, version, kind):
    """Returns the path of a kind's objects."""
    root = f"/apis/{version}" if "/" in version else f"/api/{version}"
    resource = next(r for r in side.get(root)["resources"] if r["kind"] == kind and "/" not in r["name"])
    scope = f"/namespaces/{NAMESPACE}" if resource["namespaced"] else ""
    return f"{root}{scope}/{resource['name']}"


def build(template, members):
    """Returns the object of one input."""
    value = json.loads(template.replace("$", members))
    value.setdefault("metadata", {}).setdefault("name", "a")
    return value


def send(side, first, second=None):
    """Creates `first`, or replaces it with `second`, as a dry run."""
    path = collection(side, first["apiVersion"], first["kind"])
    if second is None:
        return side.request("POST", f"{path}?dryRun=All", first)
    status, _, body = side.request("POST", path, first)
    if status != 201:
        sys.exit(f"cannot create {first}: {body}")
    path += "/" + first["metadata"]["name"]
    # The only kind here that refuses an update without a version. Its controller writes the status once.
    if first["kind"] == "PodDisruptionBudget":
        deadline = time.monotonic() + 30
        while "observedGeneration" not in (stored := side.get(path))["status"]:
            if time.monotonic() > deadline:
                sys.exit(f"{path} got no status")
        second["metadata"]["resourceVersion"] = stored["metadata"]["resourceVersion"]
    answer = side.request("PUT", f"{path}?dryRun=All", second)
    side.request("DELETE", f"{path}?propagationPolicy=Background")
    return answer


def describe(shown, status, headers, body):
    """Returns the lines that record an answer."""
    body = json.loads(body)
    if status == 422:
        return sorted({f"{cause['reason'].removeprefix('FieldValue')} {cause['field']}" for cause in body["details"]["causes"]})
    if status >= 300:
        return [f"status {status} {body['message']}"]
    lines = sorted("warning " + json.loads(header.split(" ", 2)[2]) for header in headers.get_all("Warning", []))
    for pointer in shown.split(",") if shown != "-" else []:
        value = body
        for step in pointer.split("/")[1:]:
            value = value[int(step)] if isinstance(value, list) else (value or {}).get(step)
        lines.append("stored " + json.dumps(value, separators=(",", ":"), sort_keys=True))
    return lines


def record(side, file):
    """Rewrites the answers in one file."""
    lines = []
    for line in file.read_text().splitlines():
        if not line.startswith(" "):
            lines.append(line)
        if line.startswith("@"):
            _, shown, template = line.split(" ", 2)
        elif line.startswith('"'):
            answer = send(side, *(build(template, members) for members in line.split(" => ")))
            lines += ["  " + text for text in describe(shown, *answer)]
    file.write_text("\n".join(lines) + "\n")


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as folder:
        side = Side("reference", sys.argv[1], "kubectl", folder)
        side.enter(NAMESPACE)
        for file in sys.argv[2:] or sorted(FOLDER.glob("*.txt")):
            record(side, pathlib.Path(file))


if __name__ == "__main__":
    main()
