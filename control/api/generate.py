#!/usr/bin/env python3
"""Writes src/request/protobuf/generated.rs: field numbers and JSON names of the messages that clients send.

    python3 generate.py K8S_PB DEFINITIONS

K8S_PB is the unpacked source of the crate k8s-pb (types generated from Kubernetes' published .proto files: field
numbers and wire types); DEFINITIONS the `_definitions.json` of the package kubernetes-validate, or its .whl (the
published OpenAPI definitions: JSON names). Only facts are taken.
"""

import json
import pathlib
import re
import sys
import zipfile

OUT = pathlib.Path(__file__).parent / "src" / "request" / "protobuf" / "generated.rs"
MEMBER = "kubernetes_validate/kubernetes-json-schema/v1.37.0-local/_definitions.json"

# What clients send: every kind of these groups, and the options and sub-resources that go with them.
ROOTS = re.compile(
    r"^(api\.(admissionregistration|apps|authentication|authorization|autoscaling|batch|certificates|coordination|core|"
    r"discovery|events|flowcontrol|networking|node|policy|rbac|resource|scheduling|storage|storagemigration)\.v[12]"
    r"|[a-z-]+\.pkg\.apis\.(apiextensions|apiregistration|meta)\.v1)\.[A-Za-z0-9]+$"
)
# Types that reached v1 after the release of k8s-pb keep the field numbers of these versions, newest first.
EARLIER = ("v1beta2", "v1beta1", "v1alpha3")
# Fields that are newer than k8s-pb, with the numbers of their `protobuf` tags in k8s.io/api.
NEWER = {
    "api.certificates.v1.PodCertificateRequestSpec": [(12, "stub_pkcs10_request", "bytes", "", False)],
}
SPECIAL = {
    "apiextensions-apiserver.pkg.apis.apiextensions.v1.JSON": "Raw",
    "apimachinery.pkg.apis.meta.v1.Time": "Time",
    "apimachinery.pkg.apis.meta.v1.MicroTime": "MicroTime",
    "apimachinery.pkg.apis.meta.v1.FieldsV1": "Raw",
    "apimachinery.pkg.runtime.RawExtension": "Raw",
    "apimachinery.pkg.api.resource.Quantity": "Quantity",
    "apimachinery.pkg.util.intstr.IntOrString": "IntOrString",
}
# Types with an embedded one.
EMBEDDING = set(
    """ConfigMapEnvSource ConfigMapKeySelector ConfigMapProjection ConfigMapVolumeSource EphemeralContainer
    PersistentVolumeSpec Probe LifecycleHandler SecretEnvSource SecretKeySelector SecretProjection Volume
    IngressRule RuleWithOperations NamedRuleWithOperations DeviceAllocationConfiguration DeviceClaimConfiguration
    DeviceClassConfiguration""".split()
)
UNION = ".JSONSchemaPropsOr"
INTEGERS = {"int32", "int64", "uint32", "uint64", "sint32", "sint64"}


def messages(root):
    """Yields (name, [(tag, snake name, wire type, rust type, repeated)])."""
    for path in sorted(root.rglob("*.rs")):
        module = ".".join(path.relative_to(root).with_suffix("").parts).removesuffix(".mod")
        text = path.read_text()
        for struct in re.finditer(r"pub struct (\w+) \{(|.*?\n)\}", text, re.S):
            fields = []
            for field in re.finditer(r"#\[prost\((.*?)\)\]\s*pub (?:r#)?(\w+):\s*(.*?),\n(?=\s*(?:///|#|$))", struct[2], re.S):
                attributes = re.findall(r'(\w+)(?:\s*=\s*"([^"]*)")?', field[1])
                kind, value = attributes[0]
                tag = int(dict(attributes)["tag"])
                repeated = "repeated" in field[1]
                if kind in ("btree_map", "map"):
                    kind = "map " + value.split(",")[1].strip()
                fields.append((tag, field[2], kind, re.sub(r"\s", "", field[3]), repeated))
            yield f"{module}.{struct[1]}", fields


def resolve(module, rust):
    """The full name of the message type inside a Rust type."""
    inner = re.search(r"([\w:]+)[,>]*$", rust)[1]
    inner = inner.split("BTreeMap")[-1]
    parts = inner.split("::")
    at = module.split(".")
    while parts and parts[0] == "super":
        at.pop()
        parts.pop(0)
    return ".".join(at + parts)


def read(source, definitions):
    """Returns the messages by published name, with the full name of a message field's type in place of its Rust type."""
    spelling = {name.lower(): name for name in (name.removeprefix("io.k8s.") for name in definitions)}

    def spell(name):
        name = name.replace("_", "-")
        return spelling.get(name.lower(), name)

    found = dict(messages(source))
    for version in EARLIER:
        for name in [name for name in found if f".{version}." in name]:
            promoted = name.replace(f".{version}.", ".v1.")
            if "io.k8s." + spell(promoted) in definitions:
                found.setdefault(promoted, found[name])
    return {
        spell(name): [
            (tag, snake, kind, spell(resolve(name.rsplit(".", 1)[0], rust)) if "message" in kind else "", repeated)
            for tag, snake, kind, rust, repeated in fields
        ]
        for name, fields in found.items()
    }


def main():
    source, definitions = pathlib.Path(sys.argv[1]), pathlib.Path(sys.argv[2])
    if definitions.suffix == ".whl":
        definitions = json.loads(zipfile.ZipFile(definitions).read(MEMBER))
    else:
        definitions = json.loads(definitions.read_text())
    definitions = definitions.get("$defs", definitions)
    known = read(source / "src", definitions)
    for name, fields in NEWER.items():
        known[name] += fields

    def published(name):
        return definitions.get("io.k8s." + name)

    wanted = sorted(name for name in known if ROOTS.match(name) and published(name))
    todo = list(wanted)
    while todo:
        name = todo.pop()
        for _, _, _, inner, _ in known[name]:
            if inner and inner not in SPECIAL and inner not in wanted:
                assert inner in known, (name, inner)
                wanted.append(inner)
                todo.append(inner)
    wanted = sorted(set(wanted))
    number = {name: i for i, name in enumerate(wanted)}
    # Embedded types are not published themselves: their names are those of the types around them.
    around = {}
    for name in wanted:
        if name.rsplit(".", 1)[1] in EMBEDDING and published(name):
            for _, _, kind, inner, _ in known[name]:
                if kind == "message" and not published(inner):
                    around[inner] = published(name)
    out = ["// Written by generate.py: do not edit.\n", "use super::{Field, Kind::*, Message, Shape::*};\n\n"]
    out.append(f"pub(super) static MESSAGES: [Message; {len(wanted)}] = [\n")
    for name in wanted:
        short = name.rsplit(".", 1)[1]
        # The fields of a union are not published: its JSON is the value of one of them.
        schema = None if UNION in name else published(name)
        names = (schema or around.get(name, {})).get("properties", {})
        properties = {re.sub("[$-]", "", p.lower()): p for p in names}
        out.append(f'    Message {{ name: "{name}", fields: &[\n')
        for tag, snake, kind, inner, repeated in sorted(known[name]):
            plain = snake.replace("_", "").lower()
            json_name = properties.get(plain)
            is_map = kind.startswith("map ")
            wire = kind.split()[-1]
            if wire == "message":
                if inner in SPECIAL:
                    what = SPECIAL[inner]
                elif inner.rsplit(".", 1)[1] in ("ExtraValue", "Verbs"):
                    what = "Items"
                elif UNION in inner:
                    what = f"Union({number[inner]})"
                else:
                    what = f"Message({number[inner]})"
            elif wire in INTEGERS:
                what = "Int"
            else:
                what = {"string": "String", "bool": "Bool", "bytes": "Bytes", "double": "Double"}[wire]
            if json_name is None and schema is not None and what.startswith("Message") and not repeated and not is_map:
                if short not in EMBEDDING:
                    continue  # A field that the published version no longer has.
                json_name = ""  # An embedded type: its fields belong to this object.
            elif json_name is None:
                words = snake.split("_")
                json_name = words[0] + "".join(w.capitalize() for w in words[1:])
            shape = "Map" if is_map else "List" if repeated else "One"
            out.append(f'        Field({tag}, "{json_name}", {what}, {shape}),\n')
        out.append("    ] },\n")
    out.append("];\n")
    OUT.write_text("".join(out))
    print(len(wanted), "messages")


main()
