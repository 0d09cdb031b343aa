"""Makes objects of the built-in kinds from a server's OpenAPI, and single-field changes of them."""

import collections
import copy
import dataclasses
import pathlib

import yaml
from server import RECONCILED

EXAMPLES = yaml.safe_load((pathlib.Path(__file__).parent / "examples.yaml").read_text())
# A step of a schema path that stands for an item of a list or a value of a map.
EACH = "*"
# The value of a change that removes a field.
ABSENT = object()
TIME = "2020-01-02T03:04:05Z"
# By type: a valid value, then values near the border of validity.
SCALARS = {
    "string": ["a", "", "", "", "b", " ", "A_b!", "Ab", "a.b", "a/b", "/a", "../a", "..", "*", "1", "-a", "a%", "é", "example.com/a",
               "kubernetes.io/a", "a" * 64, "a" * 254, "a" * 1100],
    "integer": [1, 0, 0, -1, -1, 2, 101, 4000, 65536, 2**31 - 1, 2**31],
    "number": [1, 0, -1, 1.5],
    "boolean": [True, False],
    "byte": ["aGk=", "", "aGk", "YQ=="],
    "Quantity": ["1", "0", 0, "-1", 0.5, "1500m", "1.1Gi", "1024Mi", "1e3", "1n", "100Ei", "", "1x"],
    "IntOrString": [1, 0, -1, 65536, "", "a", "1", "0%", "50%", "100%", "101%", "A_b!"],
    "Time": [TIME, "2021-01-02T03:04:05.5+01:00", "0001-01-01T00:00:00Z", "", "2020-01-02"],
    "MicroTime": ["2020-01-02T03:04:05.000006Z", "2021-01-02T03:04:05.000000+01:00", TIME, ""],
    "raw": [{"a": "b"}, {}, {"a": None}, [], "a", 1],
}
# These are alike in every kind.
TYPE_META = ((), ("apiVersion",), ("kind",))
SERVER_METADATA = {"deletionGracePeriodSeconds", "deletionTimestamp", "namespace", "resourceVersion", "selfLink", "uid"}
RAW = ("RawExtension", "JSON", "FieldsV1")
KEYS = ["b", "", "A_b!", "..", "example.com/a", "kubernetes.io/a", "a" * 64, "a" * 254]
RESOURCES = ["cpu", "memory", "storage", "ephemeral-storage", "pods", "hugepages-2Mi", "requests.cpu"]


@dataclasses.dataclass
class Node:
    """A schema with its reference resolved. `field` is TYPE.FIELD of the nearest field at or above it."""

    schemas: dict
    schema: dict
    field: str = ""
    name: str = ""

    def __post_init__(self):
        if reference := self.schema.get("allOf", [self.schema])[0].get("$ref"):
            self.name = reference.rsplit(".", 1)[1]
            self.schema = self.schemas[reference.rsplit("/", 1)[1]]
        if self.name.startswith("JSONSchemaPropsOr"):
            self.name, self.schema = "JSONSchemaProps", self.schemas[reference.rsplit("/", 1)[1].split("Or")[0]]
        self.type = self.schema.get("type")
        if self.name in RAW or self.schema.get("x-kubernetes-preserve-unknown-fields"):
            self.type = "raw"
        elif self.name in SCALARS:
            self.type = self.name
        elif self.schema.get("x-kubernetes-int-or-string"):
            self.type = "IntOrString"
        elif self.schema.get("format") == "date-time":
            self.type = "Time"
        elif self.schema.get("format") == "byte":
            self.type = "byte"
        elif "additionalProperties" in self.schema:
            self.type = "map"

    def steps(self):
        return [EACH] if self.type in ("array", "map") else list(self.schema.get("properties", {}))

    def child(self, step):
        if self.type in ("array", "map"):
            return Node(self.schemas, self.schema.get("items") or self.schema["additionalProperties"], self.field)
        return Node(self.schemas, self.schema["properties"][step], f"{self.name}.{step}")

    def walk(self, path=(), above=()):
        """Yields the path and node of all that is below. A recursive type is entered twice."""
        if above.count(self.name) < (2 if path[-2:] == ("properties", EACH) else 1) or not self.name:
            for step in self.steps():
                yield (*path, step), self.child(step)
                yield from self.child(step).walk((*path, step), (*above, self.name))

    def words(self):
        """Returns the valid values of a scalar."""
        listed = EXAMPLES["fields"].get(self.field) or self.schema.get("enum") or EXAMPLES["fields"].get(self.field.split(".")[-1], [])
        default = SCALARS[self.type][0]
        return [word for word in listed if type(word) is type(default)] or [default]


def may_be_valid(kind, path):
    """Whether a manifest may have a path. The others are reached only by changes."""
    if path[0] == "metadata":
        return not set(path[1:2]) & SERVER_METADATA
    return (kind == "Pod" or "ephemeralContainers" not in path) and (kind not in RECONCILED or path[0] != "status")


def weighted_paths(roots):
    """Returns each (kind, path) with a weight. A field that many kinds share weighs less in each."""
    found = [(kind, path, node.field) for kind, root in roots for path, node in root.walk() if may_be_valid(kind.kind, path)]
    counts = collections.Counter(field for _, _, field in found)
    weights = [counts[field] ** -0.85 * (2 if len(path) <= 2 else 1) * (3 if kind.kind == "Pod" else 1) for kind, path, field in found]
    return [(kind, path) for kind, path, _ in found], weights


def depth_in(value, path):
    """Returns how many steps of a schema path a value has."""
    if not path or not isinstance(value, (dict, list)):
        return 0
    members = value if isinstance(value, list) else [member for name, member in value.items() if path[0] in (EACH, name)]
    return 1 + depth_in(members[0], path[1:]) if members else 0


def changed(value, path, new):
    """Returns a copy of a value with another one, or none, at a path."""
    if not path:
        return new
    value = copy.copy(value)
    member = changed(value[path[0]], path[1:], new) if path[1:] else new
    if member is ABSENT:
        del value[path[0]]
    else:
        value[path[0]] = member
    return value


class Generator:
    def __init__(self, random):
        self.random = random

    def make(self, node, path=(), given=None):
        """Completes a value, or makes one, so that it has the schema path and is probably valid."""
        if node.type in SCALARS:
            return self.random.choice(node.words()) if given is None else given
        if node.type == "array":
            return [self.make(node.child(EACH), () if index else path[1:], item) for index, item in enumerate(given or [None])]
        if node.type == "map":
            items = given or {"cpu" if node.child(EACH).type == "Quantity" else "a": None}
            return {key: self.make(node.child(EACH), path[1:], item) for key, item in items.items()}
        if given is None:
            examples = [example for example in EXAMPLES["types"].get(node.name, []) if set(example) <= set(node.steps())] or [{}]
            best = max(depth_in(example, path) for example in examples)
            given = self.random.choice([example for example in examples if depth_in(example, path) == best])
        value = dict(given)
        for name in dict.fromkeys([*given, *node.schema.get("required", []), *path[:1]]):
            value[name] = self.make(node.child(name), path[1:] if path[:1] == (name,) else (), given.get(name))
        return value

    def change(self, root, value, target):
        """Returns the path and new value of one change, most often at or near the schema path `target`."""
        found = list(places(root, value))
        weights = [1 + 3 * len(found) * (steps == target) + len(found) // 2 * (target[:-1] in (steps, steps[:-1])) for _, steps, _, _ in found]
        weights = [weight / 5 if steps in TYPE_META else weight for weight, (_, steps, _, _) in zip(weights, found, strict=True)]
        path, _, node, old = self.random.choices(found, weights)[0]
        lacking = [name for name in node.steps() if name not in old] if node.type == "object" else []
        if lacking and self.random.random() < (0.6 if path else 0.9):
            name = self.random.choice(lacking)
            new = self.make(node.child(name))
            return (*path, name), new if self.random.random() < 0.5 else self.random.choice([None, *self.others(node.child(name), new)])
        if not path:
            return ("unknown",), 1
        kinds = [[ABSENT], [None], [1, "a", [], {}, True, 1.5], self.others(node, old)]
        return path, self.random.choice(self.random.choices(kinds, [4, 3, 1, 22])[0])

    def others(self, node, old):
        """Returns replacements for a value: empty, out of range, malformed, duplicated or just different."""
        choose = self.random.choice
        if node.type == "string":
            return [*SCALARS["string"], old + " ", old.swapcase(), *(choose(node.words()) for _ in range(5))]
        if node.type in SCALARS:
            return SCALARS[node.type]
        if node.type == "array":
            item = node.child(EACH)
            return [[], [], old + old[:1], old + old[:1], old[:1] * 33, [*old, self.make(item)], [choose(self.others(item, old[0])), *old]]
        if node.type == "map":
            keys = KEYS + RESOURCES * (node.child(EACH).type == "Quantity") + EXAMPLES["keys"].get(node.field, [])
            return [{}, *({**choose([old, {}]), choose(keys): self.make(node.child(EACH))} for _ in range(4))]
        return [{}, {}, {**old, "unknown": 1}, self.make(node)]


def places(node, value, path=(), steps=()):
    """Yields the path, schema path, node and value of everything in a value."""
    yield path, steps, node, value
    if node.type not in SCALARS:
        for key, member in enumerate(value) if node.type == "array" else value.items():
            yield from places(node.child(key), member, (*path, key), (*steps, key if node.type == "object" else EACH))
