"""Scenarios with a driver that works. Each asserts, or notes what must be as in Kubernetes."""

import base64
import json
import re
import subprocess

from api import Json, at, path
from case import CLAIM, NODE, STAGE, Case

NO_ATTACH = {"attachRequired": False}
LATE = "WaitForFirstConsumer"


def claim_status(case: Case) -> Json:
    """Returns the status of the claim without the condition `Unused`, which Kubernetes 1.34 lacks."""
    status = dict(case.get(CLAIM, "data", "status"))
    conditions = [condition for condition in status.pop("conditions", []) if condition["type"] != "Unused"]
    return status | {"conditions": conditions} if conditions else status


def registration(case: Case) -> None:
    def node_id() -> object:
        return json.loads(case.get("Node", NODE, "metadata", "annotations", "csi.volume.kubernetes.io/nodeid") or "{}").get(case.driver)

    case.install(spec=None, wait=False, limit=5)
    case.wait_call("NotifyRegistrationStatus")
    case.note_calls(fields=True)
    case.note("CSINode", case.wait("the CSINode", case.registration))
    entry = next(entry for entry in case.get("CSINode", NODE, "spec", "drivers") if entry["name"] == case.driver)
    assert (entry["allocatable"], entry["nodeID"], entry["topologyKeys"]) == ({"count": 5}, "host-17", [f"{case.driver}/rack"]), entry
    case.note("node ID", case.wait("the annotation", node_id))
    assert [owner["uid"] for owner in case.get("CSINode", NODE, "metadata", "ownerReferences")] == [case.get("Node", NODE, "metadata", "uid")]
    case.delete("Pod", "driver")
    case.wait("the driver to be removed", lambda: not case.registration() and not node_id())
    case.note("label afterwards", case.get("Node", NODE, "metadata", "labels", f"{case.driver}/rack"))


def refused(case: Case, config: Json) -> None:
    case.install(spec=None, wait=False, **config)
    status = case.wait_call("NotifyRegistrationStatus")
    assert status.get("error") and not status.get("plugin_registered") and not case.registration(), status
    assert case.get("Node", NODE, "metadata", "labels", "kubernetes.io/hostname") == NODE


def old_version(case: Case) -> None:
    refused(case, {"version": "0.3.0"})


def topology_collision(case: Case) -> None:
    refused(case, {"topology": {"kubernetes.io/hostname": "another"}})


def lifecycle(case: Case) -> None:
    case.install(STAGE, spec={"podInfoOnMount": True, "tokenRequests": [{"audience": "vault"}]})
    source = {"fsType": "ext4", "volumeAttributes": {"tier": "fast"}, "nodeStageSecretRef": case.secret("stage"),
              "nodePublishSecretRef": case.secret("publish")}
    case.claim("data", source=source, mountOptions=["noatime"], volumeBindingMode=LATE)
    case.pod("writer", "data")
    case.shell("writer", "mkdir /data/sub && echo kept >/data/sub/file")
    case.note("claim", [case.get(CLAIM, "data", "metadata", "annotations"), claim_status(case)])
    case.note("attachments", [[item["metadata"]["name"], item["spec"]] for item in case.attachments()])
    case.wait("the Node's status", lambda: all(case.node_volumes()))
    case.note("in use, attached", case.node_volumes())
    [attachment] = case.attachments()
    spec, published = attachment["spec"], case.wait_call("NodePublishVolume")
    assert (spec["attacher"], spec["nodeName"]) == (case.driver, NODE), spec
    handle = case.get("PersistentVolume", spec["source"]["persistentVolumeName"], "spec", "csi", "volumeHandle")
    assert (published["volume_id"], published["publish_context"]) == (handle, attachment["status"]["attachmentMetadata"]), published
    assert f"kubernetes.io/csi/{case.driver}^{handle}" in [entry["name"] for entry in case.get("Node", NODE, "status", "volumesAttached")]

    tokens = json.loads(case.wait_call("NodePublishVolume")["volume_context"]["csi.storage.k8s.io/serviceAccount.tokens"])
    user = case.api.create("TokenReview", "", "", spec={"token": tokens["vault"]["token"], "audiences": ["vault"]})["status"]["user"]
    case.note("token", [user["username"], user["extra"]["authentication.kubernetes.io/pod-name"]])

    mount = {"name": "data", "mountPath": "/data", "subPath": "sub"}
    case.pod("reader", {"persistentVolumeClaim": {"claimName": "data", "readOnly": True}}, container={"volumeMounts": [mount]})
    case.delete("Pod", "writer")
    case.note("reader", case.shell("reader", "cat /data/file; touch /data/file"))
    case.delete("Pod", "reader")
    case.wait_released()
    case.note_calls(fields=True)
    assert (case.dir / "volumes/data/sub/file").read_text() == "kept\n"
    volume = case.get(CLAIM, "data", "spec", "volumeName")
    case.delete(CLAIM, "data")
    case.wait_gone("PersistentVolume", volume)


def tokens_in_secrets(case: Case) -> None:
    key = "csi.storage.k8s.io/serviceAccount.tokens"
    spec = {"volumeLifecycleModes": ["Ephemeral"], "tokenRequests": [{"audience": "vault", "expirationSeconds": 700}]}
    case.install(spec=NO_ATTACH | spec | {"podInfoOnMount": True, "serviceAccountTokenInSecrets": True})
    case.pod("user", {"csi": {"driver": case.driver}})
    call = case.wait_call("NodePublishVolume")
    assert key not in call.get("volume_context", {}), call
    payload = json.loads(call["secrets"][key])["vault"]["token"].split(".")[1]
    claims = json.loads(base64.urlsafe_b64decode(payload + "=="))
    assert claims["exp"] - claims["iat"] == 700, claims


def host_path(case: Case) -> None:
    """The capabilities, CSIDriver and mounts of csi-driver-host-path."""
    spec = {"volumeLifecycleModes": ["Persistent", "Ephemeral"], "podInfoOnMount": True, "fsGroupPolicy": "File"}
    case.install(STAGE, "VOLUME_CONDITION", "GET_VOLUME_STATS", "SINGLE_NODE_MULTI_WRITER", "EXPAND_VOLUME", spec=spec, like_host_path=True)
    case.claim("data")
    case.pod("user", "data", securityContext={"runAsUser": 1000, "fsGroup": 2000})
    case.note("owners", case.shell("user", "touch /data/file; stat -c '%a %u %g' /data /data/file"))

    def usage() -> list[str]:
        case.api.request("GET", f"{path('Node', name=NODE)}/proxy/stats/summary")
        metrics = case.api.open("GET", f"{path('Node', name=NODE)}/proxy/metrics").read().decode()
        return sorted(re.findall(rf'kubelet_volume_stats_(?!health)\w+{{namespace="{case.name}".*', metrics))

    case.note("NodeGetVolumeStats", case.wait_call("NodeGetVolumeStats"))
    for line in case.wait("the usage", usage):
        case.note(line)
    case.delete("Pod", "user")
    case.wait_released()
    inline = {"driver": case.driver, "volumeAttributes": {"size": "1"}, "nodePublishSecretRef": {"name": case.secret("inline")["name"]}}
    case.pod("inline", {"csi": inline}, securityContext={"fsGroup": 2000})
    case.note("inline owners", case.shell("inline", "touch /data/file; stat -c '%a %u %g' /data /data/file"))
    assert len(list(case.dir.glob("volumes/csi-*/file"))) == 1
    case.delete("Pod", "inline")
    case.note_calls(fields=True)


def no_driver_object(case: Case) -> None:
    case.install(spec=None)
    case.pod("inline", {"csi": {"driver": case.driver}}, wait=False)
    case.wait_event("inline FailedMount")
    case.claim("data")
    case.pod("user", "data")
    case.note_calls(fields=True)


def republish(case: Case) -> None:
    """A driver for secrets: inline only, read-only, and called again to renew them."""
    case.install(spec=NO_ATTACH | {"volumeLifecycleModes": ["Ephemeral"], "podInfoOnMount": True, "requiresRepublish": True})
    case.pod("user", {"csi": {"driver": case.driver, "readOnly": True, "fsType": "tmpfs"}})
    case.api.patch(case.get("Pod", "user"), {"metadata": {"annotations": {"sync": "now"}}})
    case.wait_call("NodePublishVolume", count=2)
    case.note("write", case.shell("user", "touch /data/file"))
    case.note_calls(fields=True)
    case.claim("data")
    case.pod("persistent", "data", wait=False)
    case.wait_event("persistent FailedMount .*Persistent")


def note_groups(case: Case, *volumes: tuple[str, str]) -> None:
    """Notes the capability and the effect of an `fsGroup`, for each access mode and filesystem type."""
    for number, (access, fs_type) in enumerate(volumes):
        case.claim(f"v{number}", access, source={"fsType": fs_type})
        case.pod(f"v{number}", f"v{number}", securityContext={"fsGroup": 2000})
        capabilities = [call["request"]["volume_capability"] for call in case.calls() if at(call, "request", "volume_id") == f"v{number}"]
        case.note(access, [case.shell(f"v{number}", "stat -c '%a %g' /data"), *capabilities])
    assert not case.attachments()


def group_by_default(case: Case) -> None:
    case.install(spec=NO_ATTACH)
    note_groups(case, ("ReadWriteOnce", "ext4"), ("ReadWriteOnce", ""), ("ReadWriteMany", "ext4"), ("ReadWriteOncePod", "ext4"))


def group_never(case: Case) -> None:
    case.install(spec=NO_ATTACH | {"fsGroupPolicy": "None"})
    note_groups(case, ("ReadWriteOnce", "ext4"), ("ReadOnlyMany", ""))


def group_by_driver(case: Case) -> None:
    case.install(STAGE, "VOLUME_MOUNT_GROUP", "SINGLE_NODE_MULTI_WRITER", spec=NO_ATTACH | {"fsGroupPolicy": "File"})
    note_groups(case, ("ReadWriteOncePod", "ext4"))


def request_size(case: Case, size: str) -> None:
    case.api.patch(case.get(CLAIM, "data"), {"spec": {"resources": {"requests": {"storage": size}}}})
    case.wait("the resizer", lambda: case.get(CLAIM, "data", "status", "allocatedResources", "storage") == size
              and case.get(CLAIM, "data", "status", "allocatedResourceStatuses", "storage") != "ControllerResizeInProgress")


def wait_size(case: Case, size: str) -> None:
    # Nodes look at a pod's volumes once a minute, and when it changes.
    case.api.patch(case.get("Pod", "user"), {"metadata": {"annotations": {"size": size}}})
    case.wait(f"a capacity of {size}", lambda: case.get(CLAIM, "data", "status", "capacity", "storage") == size)
    case.note("claim", claim_status(case))


def expansion(case: Case) -> None:
    case.install(STAGE, "EXPAND_VOLUME", spec=NO_ATTACH)
    case.claim("data", source={"fsType": "xfs", "nodeExpandSecretRef": case.secret("expand")}, mountOptions=["noatime"])
    request_size(case, "2Gi")
    case.pod("user", "data")
    wait_size(case, "2Gi")
    case.note_calls()
    request_size(case, "3Gi")
    wait_size(case, "3Gi")
    case.note_calls(fields=True)
    case.wait_event("user FileSystemResizeSuccessful")


def block(case: Case) -> None:
    case.install(STAGE, spec={"podInfoOnMount": True})
    case.claim("data", mode="Block", source={"nodeStageSecretRef": case.secret("stage"), "nodePublishSecretRef": case.secret("publish")})
    case.pod("user", "data", container={"volumeMounts": [], "volumeDevices": [{"name": "data", "devicePath": "/dev/data"}]})
    case.note("device", case.shell("user", "stat -c %F /dev/data; echo raw | busybox dd of=/dev/data conv=fsync status=none"))
    assert (case.dir / "volumes/data").read_bytes().startswith(b"raw\n")
    case.delete("Pod", "user")
    case.wait_released()
    case.note_calls(fields=True)


def block_local(case: Case) -> None:
    """A `local` volume on a loop device. The driver has no part in it."""
    case.install(spec=NO_ATTACH)
    disk = case.dir / "disk"
    disk.write_bytes(bytes(1 << 20))
    device = subprocess.check_output(["losetup", "--find", "--show", disk], text=True).strip()
    try:
        size, both = {"storage": "1Mi"}, {"storageClassName": case.name, "accessModes": ["ReadWriteOnce"], "volumeMode": "Block"}
        affinity = {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}}
        case.create("PersistentVolume", case.name, spec={**both, "capacity": size, "local": {"path": device}, "nodeAffinity": affinity})
        case.create(CLAIM, "data", spec={**both, "resources": {"requests": size}})
        for pod in ("writer", "reader"):
            case.pod(pod, {"persistentVolumeClaim": {"claimName": "data", "readOnly": pod == "reader"}},
                     container={"volumeMounts": [], "volumeDevices": [{"name": "data", "devicePath": "/dev/data"}]})
            assert case.shell(pod, f"echo {pod} >/dev/data; busybox head -c 6 /dev/data").endswith("writer")
    finally:
        subprocess.check_call(["losetup", "--detach", device])


def attach_limit(case: Case) -> None:
    case.install(spec={}, limit=1)
    case.claim("first")
    case.claim("second")
    case.pod("first", "first")
    case.pod("second", "second", wait=False)
    case.wait_event("second FailedScheduling .*exceed max volume count")
    case.delete("Pod", "first")
    case.wait_running("second")


def capacity(case: Case) -> None:
    case.install(spec=NO_ATTACH | {"storageCapacity": True})
    case.claim("data", volumeBindingMode=LATE)
    racks = {rack: case.create("CSIStorageCapacity", rack, storageClassName=f"{case.name}-data", capacity=size,
                               nodeTopology={"matchLabels": {f"{case.driver}/rack": rack}}) for rack, size in (("r1", "1Mi"), ("r2", "1Ti"))}
    case.pod("user", "data", wait=False)
    case.wait_event("user FailedScheduling .*did not have enough free storage")
    case.api.patch(racks["r1"], {"capacity": "1Gi"})
    case.wait_running("user")


SCENARIOS = [lifecycle, host_path, group_by_default, expansion, registration, old_version, topology_collision, no_driver_object, republish,
             group_never, group_by_driver, block, block_local, attach_limit, capacity, tokens_in_secrets]
