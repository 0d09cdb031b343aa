#!/usr/bin/env python3
"""Compares how two API servers store zero values.

    zeros.py LEFT_KUBECONFIG RIGHT_KUBECONFIG [KIND…]

Takes a valid object of each kind and gives every field that it lacks the zero value of its type, one field at a time, by the
left server's OpenAPI. Each is created as a dry run on both servers. Last comes the object with all zeros that the left one accepted.
Prints where one server refuses what the other accepts, and where the stored field differs. Null counts as absent.

Exit code: 0 no difference, 1 differences.
"""

import copy
import functools
import json
import operator
import sys
import tempfile

from compare import HERE, Side, mask

NAMESPACE = "zeros"
SAMPLES = [HERE / "zeros.json", HERE.parent.parent / "control/resources/src/tests/samples.json"]
ZEROS = {"string": "", "integer": 0, "number": 0, "boolean": False, "array": [], "object": {}}
# Set by the server, differently each time.
VOLATILE = {"uid", "creationTimestamp", "managedFields", "clusterIP", "clusterIPs", "nodePort", "healthCheckNodePort"}


def resolve(schemas, schema):
    """Follows a reference."""
    reference = schema.get("allOf", [schema])[0].get("$ref")
    return schemas[reference.rsplit("/", 1)[1]] if reference else schema


def zeros(schemas, schema, value, path=()):
    """Yields the path and the zero value of each field that `value` lacks."""
    schema = resolve(schemas, schema)
    if isinstance(value, list):
        for index, item in enumerate(value):
            yield from zeros(schemas, schema["items"], item, (*path, index))
    elif isinstance(value, dict):
        for name, field in schema.get("properties", {}).items():
            if name in value:
                yield from zeros(schemas, field, value[name], (*path, name))
            elif not resolve(schemas, field).get("format", "").startswith("date"):
                yield (*path, name), ZEROS[resolve(schemas, field).get("type", "integer")]


def with_zeros(sample, fields):
    """Returns a copy of the sample with the given fields."""
    result = copy.deepcopy(sample)
    for path, zero in fields:
        functools.reduce(operator.getitem, path[:-1], result)[path[-1]] = zero
    return result


def stable(value):
    """Drops nulls and volatile fields."""
    if isinstance(value, list):
        return [stable(item) for item in value]
    if isinstance(value, dict):
        return {name: stable(item) for name, item in value.items() if item is not None and name not in VOLATILE}
    return value


def stored(side, collection, sample, fields):
    """Creates the sample with zeros as a dry run; returns what is stored at their paths, or why it is refused."""
    status, _, body = side.request("POST", f"{collection}?dryRun=All", with_zeros(sample, fields))
    answer = json.loads(body)
    if status != 201:
        return False, answer["message"]
    values = {}
    for path, _ in fields:
        try:
            values[".".join(map(str, path))] = functools.reduce(operator.getitem, path, stable(answer))
        except (KeyError, IndexError):
            pass
    return True, mask(json.dumps(values, sort_keys=True))


def differences(sides, sample):
    """Yields, for each request made from one sample, None or the difference."""
    version, kind = sample["apiVersion"], sample["kind"]
    root = f"/apis/{version}" if "/" in version else f"/api/{version}"
    row = next(r for r in sides[0].get(root)["resources"] if r["kind"] == kind and "/" not in r["name"])
    if "list" not in row["verbs"]:
        return
    collection = f"{root}/namespaces/{NAMESPACE}/{row['name']}" if row["namespaced"] else f"{root}/{row['name']}"
    schemas = sides[0].get(f"/openapi/v3{root}")["components"]["schemas"]
    group, _, short = version.rpartition("/")
    wanted = {"group": group, "version": short, "kind": kind}
    schema = next(s for s in schemas.values() if wanted in s.get("x-kubernetes-group-version-kind", []))

    def attempt(what, fields):
        left, right = (stored(side, collection, sample, fields) for side in sides)
        is_same = left == right or not (left[0] or right[0])
        return left[0], None if is_same else f"{kind} {what}\n  - {left[1]}\n  + {right[1]}"

    accepted = []
    for path, zero in zeros(schemas, schema, sample):
        is_accepted, difference = attempt(".".join(map(str, path)), [(path, zero)])
        yield difference
        if is_accepted and not difference:
            accepted.append((path, zero))
    yield attempt("with all zeros", accepted)[1]


def main():
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    kinds = sys.argv[3:]
    texts = (path.read_text().replace('"namespace": "default"', f'"namespace": "{NAMESPACE}"') for path in SAMPLES)
    samples = [sample for text in texts for sample in json.loads(text) if not kinds or sample["kind"] in kinds]
    total = differing = 0
    with tempfile.TemporaryDirectory() as folder:
        sides = [Side(label, path, "kubectl", folder) for label, path in zip(("left", "right"), sys.argv[1:])]
        for side in sides:
            side.enter(NAMESPACE)
        for sample in samples:
            for difference in differences(sides, sample):
                total += 1
                if difference:
                    differing += 1
                    print(f"! {difference}", flush=True)
        for side in sides:
            side.request("DELETE", f"/api/v1/namespaces/{NAMESPACE}")
    print(f"{total} requests, {differing} differ")
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
