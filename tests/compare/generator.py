"""Makes objects for a structural schema: mostly valid ones, and ones with a single fault."""

import copy
import functools
import json
import math
import operator
import re
import string
import warnings

with warnings.catch_warnings(action="ignore"):
    import sre_parse

RULES = "x-kubernetes-validations"
INT_OR_STRING = "x-kubernetes-int-or-string"
# A step of a schema path that stands for every item of a list or value of a map.
EACH = "*"
WORDS = ["a", "b", "web", "example.com", "*.example.com", "/path", "10s", "1h", "80", "50%", "10.0.0.1", "http://example.com/a"]
ODD_WORDS = ["", " ", "A_b!", "é世", "a\n", "-1", "a..b", "/a//b", "١"]
ANY = [None, True, 0, -1, 1.5, 2.0, 2**31, 2**63 - 1, 2**63, 1e20, "", "text", [], ["a"], [None], {}, {"a": None}]
UUID = "123e4567-e89b-{}2d3-a456-426614174000"
# By format: a valid value, then values near the border of validity.
FORMATS = {
    "byte": ["aGk=", "aGk", "", "aGl=", "aG\nk=", "a-_="],
    "date": ["2024-02-29", "2023-02-29", "2024-2-9", "0000-01-01", "20240229", "2024-02-29T00:00:00Z"],
    "date-time": ["2024-02-29T23:59:59Z", "2024-02-29t01:02:03.5+01:00", "2024-02-29T24:00:00Z", "2024-02-29T23:59:60Z",
                  "2024-02-29T01:02:03", "2024-02-29 01:02:03Z", "2024-02-29", "2024-02-29T01:02:03,5Z", "2024-02-29T01:02:03+25:00"],
    "duration": ["90m", "1h30.5m", "3 days", "1d", "0", "3", "-5s", "1w2d", "h", "5 parsecs", "P1D", "1H", "1μs"],
    "ipv4": ["10.0.0.1", "10.0.0", "010.0.0.1", "256.0.0.1", "::1", "::ffff:10.0.0.1"],
    "ipv6": ["2001:db8::1", "::", "10.0.0.1", "::ffff:10.0.0.1", "fe80::1%eth0", "1::2::3", "00001::"],
    "cidr": ["10.0.0.0/8", "10.0.0.1/8", "10.0.0.1", "10.0.0.0/33", "010.0.0.0/8", "10.0.0.0/08", "2001:db8::/32"],
    "mac": ["00:11:22:aa:bb:cc", "00-11-22-AA-BB-CC", "00:11-22:aa:bb:cc", "0011.22aa.bbcc", "00:11:22:aa:bb", "001122aabbcc"],
    "hostname": ["a-1.example", "a", "a-b", "ab-c", "a_1.example", "example.com.", "a.b", "10.0.0.1", "-a.com", "é.example", "a.c0m", "a+b"],
    "uri": ["https://example.com/a", "/a", "example", "a:b", "http://a b/", "http://a/%zz", "http://a:x/", "*", "//a", "http://[::1/"],
    "email": ["a@example.com", "A <a@example.com>", "a@b", "example.com", "a@@b", "a b@c", "a..b@c", "a@b>", "a@b,c@d"],
    "uuid": [UUID.format(1), UUID.format(1).upper(), UUID.format(1).replace("-", ""), UUID.format("g")],
    **{f"uuid{v}": [UUID.format(v), UUID.format(1), UUID.format(v).replace("a456", "c456")] for v in (3, 4, 5)},
    "bsonobjectid": ["0123456789abcdef01234567", "0123"],
    "hexcolor": ["#abc", "ABCDEF", "#abcd"],
    "rgbcolor": ["rgb(0, 128,255)", "rgb(0,128,256)", "rgb(01,1,1)", "rgb(+1,1,1)"],
    "ssn": ["000-00-0000", "000000000", "000 00 0000", "000-000-000"],
    "creditcard": ["4111 1111 1111 1111", "4111 1111 1111 1112", "0000000000000000", "4111.1111.1111.1111"],
    "isbn": ["0-8044-2957-X", "978-0-306-40615-7", "0-8044-2957-1"],
    "isbn10": ["0-8044-2957-X", "978-0-306-40615-7"],
    "isbn13": ["978-0-306-40615-7", "978-0-306-40615-8"],
    "k8s-short-name": ["a-1", "1a", "a.1", "A"],
    "k8s-long-name": ["a.b-1", "a..b", "A"],
}
METADATA = [{"name": "a"}, {}, {"name": "a/b"}, {"generateName": "a%"}, {"namespace": "A"}, {"labels": {"a": "b"}}, {"labels": {"a b": "c"}},
            {"labels": {"a": 1}}, {"unknown": 1}, {"finalizers": ["a b"]}, {"ownerReferences": [{}]}, {"generation": -1},
            {"finalizers": ["finalizers.example.com"]}, {"annotations": {"a": None}}, {"labels": None}, {"labels": {}}]


def children(schema):
    """Returns the schemas directly below a schema, by step."""
    below = schema.get("items", schema.get("additionalProperties"))
    return {**schema.get("properties", {}), **({EACH: below} if isinstance(below, dict) else {})}


def walk(schema, path=()):
    """Yields the path and schema of a node and of all below it."""
    yield path, schema
    for step, child in children(schema).items():
        yield from walk(child, (*path, step))


def places(schema, value, path=()):
    """Yields the path, schema and value of all that the schema describes in a value."""
    yield path, schema, value
    below = children(schema)
    members = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for step, member in members:
        child = below.get(step, below.get(EACH))
        if child is not None:
            yield from places(child, member, (*path, step))


def replaced(value, path, new):
    """Returns a copy of a value with another one at a non-empty path."""
    value = copy.deepcopy(value)
    functools.reduce(operator.getitem, path[:-1], value)[path[-1]] = new
    return value


def weight(schema):
    """How much a node deserves to be the subject of an object."""
    keywords = set(schema) - {"type", "description", "properties", "items"}
    return 1 + 3 * len(keywords) + 30 * len(schema.get(RULES, []))


@functools.cache
def parsed(pattern):
    """Parses a regular expression; None if Python's syntax lacks one of its features."""
    try:
        with warnings.catch_warnings(action="ignore"):
            return sre_parse.parse(pattern)
    except re.error:
        return None


class Generator:
    """Generates the content of objects, without their type and metadata."""

    def __init__(self, schema, random):
        content = {name: child for name, child in schema.get("properties", {}).items() if name not in ("apiVersion", "kind", "metadata")}
        self.schema, self.random = {**schema, "properties": content}, random
        nodes = list(walk(self.schema))
        self.paths, self.weights = [path for path, _ in nodes], [weight(node) for _, node in nodes]

    def object(self):
        """Returns an object that has a chosen node and many of that node's neighbours. Rules are met only by chance."""
        return self.value(self.schema, self.random.choices(self.paths, self.weights)[0])

    def changed(self, content, faulty):
        """Returns a copy of an object in which one value is made anew, or has a fault."""
        found = list(places(self.schema, content))
        path, schema, value = self.random.choices(found, [weight(schema) for _, schema, _ in found])[0]
        new = self.random.choice(list(self.faults(schema, value))) if faulty else self.value(schema, ())
        if path:
            return replaced(content, path, new)
        return new if isinstance(new, dict) else content

    def value(self, schema, target=None, words=()):
        """Makes a value. `target` is the path to the chosen node if that is at or below this one; `words` are literals of rules above."""
        choose = self.random.choice
        words = [word for rule in schema.get(RULES, []) for word in re.findall(r"""['"]([\w./*:-]*)['"]""", rule["rule"])] or words
        kind = choose(["integer", "string"]) if schema.get(INT_OR_STRING) else schema.get("type")
        if "enum" in schema:
            return choose(schema["enum"])
        if schema.get("nullable") and self.random.random() < 0.2:
            return None
        if kind == "object":
            return self.members(schema, target, words)
        if kind == "array":
            count = min(max(choose([1, 1, 2] if target is not None else [0, 1]), schema.get("minItems", 0)), schema.get("maxItems", 9))
            items = [self.value(schema["items"], target and target[1:], words) for _ in range(count)]
            keys = schema.get("x-kubernetes-list-map-keys")
            return list({json.dumps([(item or {}).get(key) for key in keys] if keys else item): item for item in items}.values())
        if kind == "string":
            return self.text(schema, words)
        if kind in ("integer", "number"):
            low = schema.get("minimum", min(0, schema.get("maximum", 0)))
            high = schema.get("maximum", low + 100)
            number = min(choose([low, low + 1, low + 2, high]), high)
            return math.ceil(number) if kind == "integer" else choose([number, (low + high) / 2])
        return choose([True, False] if kind == "boolean" else ANY[1:])

    def members(self, schema, target, words):
        """Makes an object or a map."""
        alternative = self.random.choice(schema.get("oneOf", schema.get("anyOf", [{}])))
        wanted = {*schema.get("required", []), *alternative.get("required", []), *(target or ())[:1]}
        below = children(schema)
        expected = 0.3 if target is None else 3 if len(target) < 2 else 0.7
        result = {}
        for step, child in below.items():
            if step in wanted or self.random.random() < min(0.5, expected / len(below)):
                name = self.random.choice(WORDS[:4]) if step == EACH else step
                result[name] = self.value(child, target[1:] if target and target[0] == step else None, words)
        if schema.get("x-kubernetes-preserve-unknown-fields") and self.random.random() < 0.5:
            result["extra"] = self.random.choice(ANY)
        if schema.get("x-kubernetes-embedded-resource"):
            result |= {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}}
        return result

    def text(self, schema, words):
        """Makes a string."""
        if schema.get("format") in FORMATS:
            return FORMATS[schema["format"]][0]
        pattern = schema.get("pattern")
        tree = pattern and parsed(pattern)
        text = self.random.choice(words if words and self.random.random() < 0.5 else WORDS)
        if tree and not re.search(pattern, text):
            text = self.matching(tree)
        return text.ljust(schema.get("minLength", 0), "a")[: schema.get("maxLength")]

    def matching(self, tree):
        """Makes a string that probably matches a parsed regular expression."""
        text = ""
        for code, argument in tree:
            match code.name:
                case "LITERAL":
                    text += chr(argument)
                case "RANGE":
                    text += chr(self.random.randint(*argument))
                case "CATEGORY":
                    text += {"CATEGORY_DIGIT": "7", "CATEGORY_SPACE": " "}.get(argument.name, "w")
                case "IN" if argument[0][0].name != "NEGATE":
                    text += self.matching([self.random.choice(argument)])
                case "IN" | "ANY" | "NOT_LITERAL":
                    text += self.random.choice(string.ascii_lowercase)
                case "BRANCH":
                    text += self.matching(self.random.choice(argument[1]))
                case "SUBPATTERN":
                    text += self.matching(argument[3])
                case "MAX_REPEAT" | "MIN_REPEAT":
                    low, high, inner = argument
                    text += "".join(self.matching(inner) for _ in range(self.random.randint(low, min(high, low + 2))))
        return text

    def faults(self, schema, value):
        """Yields replacements for a value that are invalid, pruned, or just valid."""
        choose = self.random.choice
        yield from (None, choose(ANY))
        yield from FORMATS.get(schema.get("format"), [])
        for bound in (schema[keyword] for keyword in ("minimum", "maximum") if keyword in schema):
            yield from (bound - 1, bound, bound + 1)
        if isinstance(value, str):
            yield from (choose(ODD_WORDS), value + choose(ODD_WORDS), value.swapcase())
            for length in (schema[keyword] for keyword in ("minLength", "maxLength") if schema.get(keyword, math.inf) < 5000):
                yield choose("aé") * (length + choose([-1, 0, 1]))
        elif isinstance(value, list):
            yield from ([], value + value[:1], value[::-1], [*value, None])
            if schema.get("maxItems", math.inf) <= 64:
                yield [self.value(schema["items"]) for _ in range(schema["maxItems"] + 1)]
        elif isinstance(value, dict):
            yield from ({}, {**value, "unknown": choose(ANY)})
            for dropped in value:
                yield {name: member for name, member in value.items() if name != dropped}
            if schema.get("x-kubernetes-embedded-resource"):
                yield from ({**value, "metadata": metadata} for metadata in METADATA)
                yield from ({**value, name: choose(["", "a/b/c", "a b", 1])} for name in ("apiVersion", "kind"))
        elif schema.get("type") in ("integer", "number"):
            yield from (choose(ANY[2:10]), choose(ANY[2:10]))
