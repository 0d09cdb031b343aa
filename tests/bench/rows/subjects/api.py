"""Requests to the API: large objects, many objects, custom resources and admission."""

import contextlib
import json
import urllib.parse

from client import collection, exchange, path_of

from rows.model import Row, Scene, Step, repeatable
from rows.stage import Json, Stage
from rows.steps import (
    CORE,
    app,
    create,
    create_each,
    emptied,
    get,
    gone,
    manifest,
    namespace,
    pod,
    settings,
    write_each,
)

RBAC = "rbac.authorization.k8s.io"
ADMISSION = "admissionregistration.k8s.io/v1"
LARGE = path_of(app("large", 0))
WRITES = 50
RANGES = {"type": "array", "maxItems": 10_000, "items": {
    "type": "object", "properties": {"low": {"type": "integer"}, "high": {"type": "integer"}},
    "x-kubernetes-validations": [{"rule": "self.low <= self.high"}]}}


def with_variables(count: int, value: str = "old") -> Json:
    large = app("large", 0)
    large["spec"]["template"]["spec"]["containers"][0]["env"] = [{"name": f"V{number}", "value": value} for number in range(count)]
    return large


def patch(name: str, media_type: str, query: str = "") -> Row:
    """A row that changes every variable of a Deployment."""
    def step(stage: Stage) -> str:
        body: object = with_variables(stage.size, "new")
        if media_type == "json-patch+json":
            body = [{"op": "replace", "path": f"/spec/template/spec/containers/0/env/{at}/value", "value": "new"} for at in range(stage.size)]
        return stage.request("PATCH", LARGE + query, body, {"Content-Type": f"application/{media_type}"})

    return Row(name, step, '"V$LAST","value":"new"', before=create(with_variables), after=delete(LARGE), is_repeatable=True)


def delete(path: str) -> Step:
    return lambda stage: stage.request("DELETE", path)


def definition(kind: str, spec: Json, group: str = "bench.test") -> Json:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}}
    return manifest("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{kind.lower()}s.{group}", None, spec={
        "group": group, "scope": "Namespaced", "names": {"plural": f"{kind.lower()}s", "kind": kind}, "versions": [version]})


def fields(count: int) -> Json:
    return {"type": "object", "properties": {f"field{n}": {"type": "string", "description": "A sentence about it. " * 5} for n in range(count)}}


def served(plural: str) -> Step:
    """`{}` in the plural stands for the last number."""
    return lambda stage: stage.until(plural, lambda: stage.status(f"/apis/bench.test/v1/{plural.format(stage.size - 1)}") == 200)


def list_in_pages(stage: Stage) -> int:
    count, query = 0, {"limit": "500", "labelSelector": "bench"}
    while True:
        page = stage.get(f"{CORE}/configmaps?{urllib.parse.urlencode(query)}")
        count += len(page["items"])
        query["continue"] = page["metadata"].get("continue", "")
        if not query["continue"]:
            return count


def create_dependents(stage: Stage) -> None:
    owner = json.loads(stage.request("POST", collection(settings(0, "owned")), manifest("v1", "ConfigMap", "owner", "owned")))
    references = [{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["metadata"]["uid"]}]
    dependents = [manifest("v1", "Secret", f"dependent-{number}", "owned") for number in range(stage.size)]
    stage.api.create_all([one | {"metadata": one["metadata"] | {"ownerReferences": references}} for one in dependents])


def open_watches(stage: Stage) -> None:
    for number in range(stage.size):
        connection = stage.resources.enter_context(contextlib.closing(stage.api.connect()))
        connection.request("GET", f"{CORE}/configmaps?watch=true&labelSelector=watcher%3D{number}")
        stage.resources.enter_context(connection.getresponse())


def writes(name: str, one: Json, user: str | None = None) -> Row:
    """A row that creates copies of an object, one after the other."""
    def step(stage: Stage) -> set[int]:
        body = one | {"metadata": {"generateName": "written-", "labels": {"bench": "yes"}}}
        headers = {"Impersonate-User": user} if user else {}
        return {exchange(stage.kept_connection(), "POST", collection(one), body, headers)[0] for _ in range(WRITES)}

    return Row(f"{WRITES} {name}", step, r"^\{201\}$", is_repeatable=True)


def binding(number: int) -> Json:
    return manifest(f"{RBAC}/v1", "RoleBinding", f"user-{number}", roleRef={"apiGroup": RBAC, "kind": "ClusterRole", "name": "edit"},
                    subjects=[{"apiGroup": RBAC, "kind": "User", "name": f"user-{number}"}])


def admission_policy(number: int) -> Json:
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}
    return manifest(ADMISSION, "ValidatingAdmissionPolicy", f"policy-{number}", None, spec={
        "matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": f"object.metadata.name != 'bad-{number}'"}]})


def admission_binding(number: int) -> Json:
    name = f"policy-{number}"
    return manifest(ADMISSION, "ValidatingAdmissionPolicyBinding", name, None, spec={"policyName": name, "validationActions": ["Deny"]})


def wait_for_type_checks(stage: Stage) -> None:
    last = path_of(admission_policy(stage.size - 1))
    stage.until("the type check", lambda: "typeChecking" in stage.get(last).get("status", {}))


def pending_pod(number: int) -> Json:
    return pod(f"pending-{number}", nodeSelector={"pool": "gone"})


INSTALL = "helm install bench ./chart"
SCENES = [
    Scene("large object", 300, "items", "up", [
        patch("server-side apply", "apply-patch+yaml", "?fieldManager=bench&force=true"),
        patch("strategic merge", "strategic-merge-patch+json"),
        patch("JSON patch", "json-patch+json"),
        Row("create under CEL rules", create(lambda n: manifest("bench.test/v1", "Range", "large", spec=[{"low": 0, "high": at} for at in range(n)])),
            '"high":$LAST', before=(create(definition("Range", RANGES)), served("ranges"))),
    ]),
    Scene("large CRD", 500, "fields", "up", [
        Row("create", (create(lambda n: definition("Wide", fields(n))), served("wides")), "WideList", check=get("/apis/bench.test/v1/wides")),
    ]),
    Scene("CRDs", 30, "CRDs", ("up", create_each(lambda n: definition(f"Kind{n}", fields(300))), served("kind{}s")), [
        Row("OpenAPI v2, first", get("/openapi/v2"), "Kind$LAST"),
        *repeatable(
            Row("OpenAPI v3 group", get("/openapi/v3/apis/bench.test/v1"), "Kind$LAST"),
            Row("OpenAPI v3 index", get("/openapi/v3"), "bench.test"),
            Row("discovery", get("/apis", "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"), "Kind$LAST"),
        ),
        Row("delete an empty namespace", (delete("/api/v1/namespaces/empty"), gone("/api/v1/namespaces/empty")), "^0$",
            before=namespace("empty"), check="count namespaces --field-selector metadata.name=empty"),
    ]),
    Scene("objects", 500, "objects", ("up", create_each(settings)), [
        *repeatable(
            Row("list by selector", get(f"{CORE}/configmaps?labelSelector=tenth%3D0"), '"settings-0"'),
            Row("list in pages", list_in_pages, "^$N$"),
            Row("list as a table", get(f"{CORE}/configmaps", "application/json;as=Table;v=v1;g=meta.k8s.io"), r'"cells":\["settings-$LAST"'),
            Row("list as protobuf", get(f"{CORE}/configmaps", "application/vnd.kubernetes.protobuf"), "(?s)^k8s.*settings-$LAST"),
        ),
        Row("namespace deletion", (delete("/api/v1/namespaces/full"), gone("/api/v1/namespaces/full")), "^0$",
            before=(namespace("full"), create_each(lambda n: settings(n, "full"))), check="count configmaps -n full"),
        Row("garbage collection", (delete("/api/v1/namespaces/owned/configmaps/owner"), emptied("/api/v1/namespaces/owned/secrets")), "^0$",
            before=(namespace("owned"), create_dependents), check="count secrets -n owned"),
    ]),
    Scene("Helm", 50, "objects", ("up", write_each("chart/templates/{}.yaml", settings),
                                  "echo '{apiVersion: v2, name: bench, version: 1.0.0}' >chart/Chart.yaml"), [
        Row("helm install", INSTALL, "^$N$", check="count configmaps -l bench", after="helm uninstall bench"),
        Row("helm uninstall", "helm uninstall bench", "^0$", before=INSTALL, check="count configmaps -l bench"),
    ]),
    Scene("watchers", 100, "watchers", ("up", open_watches), [writes("creates", settings(0))]),
    Scene("roles", 300, "bindings", ("up", create_each(binding)), [writes("creates by a bound user", settings(0), "user-0")]),
    Scene("quota", 300, "pods", ("up", create_each(pending_pod), "kubectl create quota all --hard pods=99999",
                                 "kubectl wait quota/all --for jsonpath={.status.used.pods}=${N/%000/k}"), [writes("pods", pending_pod(0))]),
    Scene("admission", 10, "policies", ("up", create_each(admission_policy, admission_binding), wait_for_type_checks), [
        writes("creates", settings(0)),
    ]),
]
