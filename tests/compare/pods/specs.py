"""Generates pods in which every two choices of different fields occur together."""

import copy
import itertools
import random
from typing import Any

Json = dict[str, Any]
Choices = dict[str, str]
# The node's directories for results and for hostPath volumes.
OUT, HOST = "/var/lib/probe/out", "/var/lib/probe/host"


def container(**fields: Any) -> Json:
    return {"containers": [fields]}


def security(**fields: Any) -> Json:
    return container(securityContext=fields)


def variables(**values: str | Json) -> list[Json]:
    return [{"name": name, "value" if isinstance(value, str) else "valueFrom": value} for name, value in values.items()]


def field(path: str) -> Json:
    return {"fieldRef": {"fieldPath": path}}


def resource(name: str, divisor: str = "1") -> Json:
    return {"resourceFieldRef": {"containerName": "main", "resource": name, "divisor": divisor}}


def volumes(*mounts: tuple[str, Json, Json]) -> Json:
    """Takes the path, the source and further fields of each mount."""
    return {
        "volumes": [{"name": f"v{index}", **source} for index, (_, source, _) in enumerate(mounts)],
        **container(volumeMounts=[{"name": f"v{index}", "mountPath": path, **more} for index, (path, _, more) in enumerate(mounts)]),
    }


OBJECTS: list[Json] = [
    {"kind": "ConfigMap", "data": {"plain": "value", "with.dot": "two\nlines", "1st": "$(plain)"}, "binaryData": {"binary": "YWJj"}},
    {"kind": "Secret", "stringData": {"password": "secret", "empty": ""}},
    {"kind": "Service", "spec": {"clusterIP": "10.96.0.77", "ports": [{"name": "web-ui", "port": 80}, {"name": "dns", "port": 53, "protocol": "UDP"}]}},
    {"kind": "ServiceAccount"},
]
NAMED = {"name": "probe"}
MAP: Json = {"configMap": NAMED}
EMPTY: Json = {"emptyDir": {}}
DOWNWARD = {"items": [{"path": "labels", **field("metadata.labels")}, {"path": "deep/memory", "mode": 0o444, **resource("limits.memory", "1Mi")}]}
DNS = {"nameservers": ["198.51.100.54"], "searches": ["own.test", "node.test"], "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]}
SMALL, LARGE = {"cpu": "50m", "memory": "32Mi"}, {"cpu": "1500m", "memory": "100M"}
SYSCTLS = {"net.ipv4.ip_local_port_range": "20000 30000", "net/ipv4/tcp_keepalive_time": "600", "net.ipv4.ip_unprivileged_port_start": "100"}
# For each field, the part of a pod's spec that each choice adds.
FIELDS: dict[str, dict[str, Json]] = {
    "image": {name: container(image=f"localhost/{name}:v1") for name in ("plain", "bare", "named", "grouped", "numeric")},
    "user": {
        "image": {},
        "known": {"securityContext": {"runAsUser": 1000}},
        "homeless": {"securityContext": {"runAsUser": 1002, "runAsGroup": 63}},
        "unknown": {"securityContext": {"runAsUser": 1000}, **security(runAsUser=5000)},
        "root": security(runAsUser=0),
        "group": security(runAsGroup=5001),
    },
    "groups": {"none": {}, "fs": {"securityContext": {"fsGroup": 2000}}, "more": {"securityContext": {"supplementalGroups": [3000, 50]}}},
    "privileges": {
        "default": {},
        "restricted": security(allowPrivilegeEscalation=False, capabilities={"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]}),
        "changed": security(capabilities={"drop": ["NET_RAW", "chown"], "add": ["SYS_ADMIN", "SYS_NICE", "net_admin"]}),
        "all": security(capabilities={"add": ["ALL"], "drop": ["MKNOD"]}),
        "privileged": security(privileged=True),
    },
    "root": {"writable": {}, "read-only": security(readOnlyRootFilesystem=True)},
    "seccomp": {
        "unset": {},
        "default": {"securityContext": {"seccompProfile": {"type": "RuntimeDefault"}}},
        "unconfined": security(seccompProfile={"type": "Unconfined"}),
    },
    "namespaces": {"own": {}, "network": {"hostNetwork": True}, "pid": {"hostPID": True}, "ipc": {"hostIPC": True},
                   "shared": {"shareProcessNamespace": True}},
    "streams": {"none": {}, "stdin": container(stdin=True), "terminal": container(stdin=True, tty=True), "output": container(tty=True)},
    "dns": {
        "cluster": {},
        "node": {"dnsPolicy": "Default"},
        "own": {"dnsPolicy": "None", "dnsConfig": DNS},
        "merged": {"dnsPolicy": "ClusterFirstWithHostNet", "dnsConfig": DNS},
    },
    "names": {
        "pod": {},
        "subdomain": {"hostname": "host", "subdomain": "sub"},
        "full": {"subdomain": "sub", "setHostnameAsFQDN": True},
        "aliases": {"hostAliases": [{"ip": "198.51.100.9", "hostnames": ["a.test", "b"]}, {"ip": "2001:db8::9", "hostnames": ["c"]}]},
    },
    "resources": {
        "none": {},
        "burstable": container(resources={"requests": SMALL, "limits": LARGE}),
        "guaranteed": container(resources={"limits": {"cpu": "150m", "memory": "64Mi"}}),
        "pod": {"resources": {"requests": SMALL, "limits": LARGE}},
        "critical": {"priorityClassName": "system-node-critical", **container(resources={"requests": SMALL})},
    },
    "env": {
        "none": {"enableServiceLinks": False},
        "expanded": container(
            env=[*variables(A="1", B="$(A) $$(A) $(C) $(FROM_IMAGE) $(PROBE_SERVICE_HOST) $(", C="", PROBE_PORT="own"), *variables(A="2$(A)")],
            args=["$(A)", "$$(A)", "$(HOSTNAME)", "$(KUBERNETES_SERVICE_PORT)", ""]),
        "objects": container(envFrom=[{"configMapRef": NAMED}, {"prefix": "S_", "secretRef": NAMED}], env=variables(
            plain={"secretKeyRef": {**NAMED, "key": "password"}}, ABSENT={"configMapKeyRef": {**NAMED, "key": "absent", "optional": True}})),
        "downward": container(env=variables(
            NODE=field("spec.nodeName"), NODE_IP=field("status.hostIP"), POD_IPS=field("status.podIPs"), LABEL=field("metadata.labels['no']"),
            CPU=resource("limits.cpu"), MILLI=resource("requests.cpu", "1m"), MEMORY=resource("requests.memory", "1Mi"))),
        "defaults": container(env=variables(HOME="/own", HOSTNAME="own", PATH="/own", TERM="own")),
        "empty": container(env=variables(HOME="", HOSTNAME="", PATH="", TERM="")),
    },
    "volumes": {
        "none": {},
        "empty": volumes(("/v/disk", EMPTY, {}), ("/v/disk/nested", EMPTY, {"readOnly": True}),
                         ("/v/memory", {"emptyDir": {"medium": "Memory"}}, {}), ("/v/sized", {"emptyDir": {"medium": "Memory", "sizeLimit": "8Mi"}}, {})),
        "objects": volumes(("/v/map", MAP, {}), ("/v/secret", {"secret": {"secretName": "probe", "defaultMode": 0o400}}, {}),
                           ("/v/downward", {"downwardAPI": DOWNWARD}, {}), ("/v/absent", {"configMap": {"name": "absent", "optional": True}}, {}),
                           ("/v/projected", {"projected": {"defaultMode": 0o550, "sources": [MAP, {"secret": NAMED}]}}, {})),
        "subpaths": volumes(("/v/made", EMPTY, {"subPath": "a/b"}), ("/etc/key", MAP, {"subPath": "plain"}), ("/v/no-key", MAP, {"subPath": "no"}),
                            ("/v/host", {"hostPath": {"path": HOST}}, {"subPath": "directory", "readOnly": True})),
        "host": volumes(("/v/host", {"hostPath": {"path": HOST}}, {"readOnly": True}), ("/v/file", {"hostPath": {"path": f"{HOST}/file"}}, {}),
                        ("/v/follows", {"hostPath": {"path": HOST}}, {"mountPropagation": "HostToContainer"}),
                        ("/v/null", {"hostPath": {"path": "/dev/null", "type": "CharDevice"}}, {})),
        "system": volumes(("/dev/shm", {"emptyDir": {"medium": "Memory", "sizeLimit": "16Mi"}}, {}), ("/tmp", EMPTY, {}), ("/data", EMPTY, {}),
                          ("/var/run", EMPTY, {}), ("/etc/hosts", MAP, {"subPath": "plain"})),
    },
    "directory": {"image": {}, "absent": container(workingDir="/made/for/pod"), "volume": container(workingDir="/v/disk/work")},
    "token": {"mounted": {}, "none": {"automountServiceAccountToken": False, **container(terminationMessagePath="/message/file")}},
    "sysctls": {"none": {}, "safe": {"securityContext": {"sysctls": [{"name": name, "value": value} for name, value in SYSCTLS.items()]}}},
    "sidecar": {"none": {}, "one": {"initContainers": [{"name": "side", "image": "localhost/plain:v1", "args": ["side"], "restartPolicy": "Always"}]}},
}
# The API server refuses these pairs.
INVALID = [{("sysctls", "safe"), ("namespaces", "network")}]


def pairs(choices: Choices) -> set[frozenset[tuple[str, str]]]:
    return {frozenset(pair) for pair in itertools.combinations(choices.items(), 2)}


def cover(seed: int) -> list[Choices]:
    """Returns the defaults, and then rows that each cover as many missing pairs as a greedy search finds."""
    chance = random.Random(seed)
    invalid = {frozenset(pair) for pair in INVALID}
    rows = [{name: next(iter(options)) for name, options in FIELDS.items()}]
    missing = {frozenset({(a, x), (b, y)}) for a, b in itertools.combinations(FIELDS, 2) for x in FIELDS[a] for y in FIELDS[b]}
    missing -= invalid | pairs(rows[0])

    def candidate(start: Choices) -> Choices:
        row = dict(start)
        for name in chance.sample(list(FIELDS), len(FIELDS)):
            if name not in row:
                added = {option: {frozenset({(name, option), other}) for other in row.items()} for option in FIELDS[name]}
                valid = [option for option in added if not added[option] & invalid]
                row[name] = max((len(added[option] & missing), chance.random(), option) for option in valid)[2]
        return {name: row[name] for name in FIELDS}

    while missing:
        starts = sorted(sorted(pair) for pair in missing)
        rows.append(max((candidate(dict(chance.choice(starts))) for _ in range(10)), key=lambda row: len(pairs(row) & missing)))
        missing -= pairs(rows[-1])
    return rows


def merge(into: Json, part: Json) -> None:
    """Merges maps and the only container, and appends to other lists."""
    for key, value in copy.deepcopy(part).items():
        if key not in into:
            into[key] = value
        elif key == "containers":
            merge(into[key][0], value[0])
        elif isinstance(value, dict):
            merge(into[key], value)
        else:
            into[key] += value


def manifest(name: str, spec: Json) -> Json:
    """Completes a spec to a pod on the node, in which every container has the pod's directory for results."""
    spec = copy.deepcopy(spec)
    merge(spec, {"nodeName": "compare-node", "restartPolicy": "Never", "serviceAccountName": "probe",
                 "volumes": [{"name": "out", "hostPath": {"path": f"{OUT}/{name}"}}]})
    for each in spec["containers"] + spec.get("initContainers", []):
        merge(each, {"imagePullPolicy": "Never", "volumeMounts": [{"name": "out", "mountPath": "/out"}]})
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "probe"}}, "spec": spec}


def pod(name: str, choices: Choices) -> Json:
    def run(role: str) -> Json:
        return {"exec": {"command": ["/probe", role, "$(A)", "$(B)", "$(NODE)", "$(plain)"]}}

    startup = {**run("check"), "periodSeconds": 1, "timeoutSeconds": 60}
    spec = {"terminationGracePeriodSeconds": 1, **container(name="main", args=["main"], lifecycle={"postStart": run("hook")}, startupProbe=startup)}
    for key, option in choices.items():
        merge(spec, FIELDS[key][option])
    return manifest(name, spec)
