"""Plays external-provisioner, external-attacher and external-resizer: their conditions, their writes, and no more than their permissions."""

import json
import os
import pathlib
import threading

from api import Api, ApiError, Json, at, path, path_of

RULES = {
    "persistentvolumes": "get list watch create patch delete",
    "persistentvolumeclaims": "get list watch update",
    "persistentvolumeclaims/status": "patch",
    "nodes": "get list watch",
    "storageclasses": "get list watch",
    "csinodes": "get list watch",
    "volumeattachments": "get list watch patch",
    "volumeattachments/status": "patch",
}
PROVISIONED_BY = "pv.kubernetes.io/provisioned-by"
PROVISIONER_FINALIZER = "external-provisioner.volume.kubernetes.io/finalizer"
ATTACHER_FINALIZER = "external-attacher/csi-test"


class Sidecars:
    """Serves every driver that has a directory in `root`, until the program ends. Files there stand for the controller service."""

    def __init__(self, admin: Api, root: pathlib.Path) -> None:
        name, self.root = "csi-sidecars", root
        account = admin.create("ServiceAccount", "default", name)
        rules = [{"apiGroups": ["", "storage.k8s.io"], "resources": [resource], "verbs": verbs.split()} for resource, verbs in RULES.items()]
        admin.create("ClusterRole", "", name, rules=rules)
        subject = {"kind": "ServiceAccount", "name": name, "namespace": "default"}
        admin.create("ClusterRoleBinding", "", name, roleRef={"kind": "ClusterRole", "name": name}, subjects=[subject])
        token = admin.request("POST", f"{path_of(account)}/token", {"spec": {}})["status"]["token"]
        self.api = Api("PersistentVolumeClaim PersistentVolume VolumeAttachment", token)
        self.provisioned: set[str] = set()
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        steps = [("PersistentVolumeClaim", self.provision), ("PersistentVolumeClaim", self.resize), ("VolumeAttachment", self.attach),
                 ("PersistentVolume", self.reclaim)]
        while self.api.changed.wait():
            self.api.changed.clear()
            for kind, step in steps:
                for item in self.api.all(kind):
                    try:
                        step(item)
                    except ApiError as error:
                        # The copy was stale, so another event follows.
                        if error.args[0] not in (404, 409):
                            raise

    def set_finalizer(self, item: Json, finalizer: str, wanted: bool) -> None:
        present = item["metadata"].get("finalizers", [])
        if (finalizer in present) != wanted:
            finalizers = sorted(set(present) ^ {finalizer})
            self.api.patch(item, {"metadata": {"finalizers": finalizers, "resourceVersion": item["metadata"]["resourceVersion"]}})

    def provision(self, claim: Json) -> None:
        meta, spec = claim["metadata"], claim["spec"]
        driver, node = (at(meta, "annotations", f"volume.kubernetes.io/{key}") for key in ("storage-provisioner", "selected-node"))
        if not driver or spec.get("volumeName") or meta["uid"] in self.provisioned:
            return
        storage_class = self.api.request("GET", path("StorageClass", name=spec["storageClassName"]))
        source = {"driver": driver, "volumeHandle": meta["name"]} | json.loads(storage_class["parameters"]["source"])
        volume = {key: spec[key] for key in ("accessModes", "volumeMode", "storageClassName")} | {
            "csi": source,
            "capacity": spec["resources"]["requests"],
            "mountOptions": storage_class.get("mountOptions"),
            "persistentVolumeReclaimPolicy": storage_class["reclaimPolicy"],
            "claimRef": {"apiVersion": "v1", "kind": claim["kind"]} | {key: meta[key] for key in ("namespace", "name", "uid", "resourceVersion")},
        }
        if storage_class["volumeBindingMode"] == "WaitForFirstConsumer":
            labels = self.api.request("GET", path("Node", name=node))["metadata"]["labels"]
            terms = [{"key": key, "operator": "In", "values": [labels[key]]} for key in self.registration(node, driver)["topologyKeys"]]
            volume["nodeAffinity"] = {"required": {"nodeSelectorTerms": [{"matchExpressions": terms}]}}
        data = self.root / driver / "volumes" / meta["name"]
        if spec["volumeMode"] == "Block":
            data.write_bytes(bytes(1 << 20))
        else:
            data.mkdir()
        owner = self.root.stat()
        os.chown(data, owner.st_uid, owner.st_gid)
        metadata = {"annotations": {PROVISIONED_BY: driver}, "finalizers": [PROVISIONER_FINALIZER]}
        self.api.create("PersistentVolume", "", f"pvc-{meta['uid']}", metadata=metadata, spec=volume)
        self.provisioned.add(meta["uid"])

    def registration(self, node: str, driver: str) -> Json:
        return next(dict(entry) for entry in self.api.request("GET", path("CSINode", name=node))["spec"]["drivers"] if entry["name"] == driver)

    def reclaim(self, volume: Json) -> None:
        meta = volume["metadata"]
        attached = [item["spec"]["source"]["persistentVolumeName"] for item in self.api.all("VolumeAttachment")]
        if at(volume, "status", "phase") != "Released" or meta["name"] in attached:
            return
        if "deletionTimestamp" not in meta:
            self.api.request("DELETE", path_of(volume))
        else:
            self.set_finalizer(volume, PROVISIONER_FINALIZER, False)
            self.set_finalizer(volume, ATTACHER_FINALIZER, False)

    def attach(self, attachment: Json) -> None:
        if at(attachment, "status", "attached") and "deletionTimestamp" not in attachment["metadata"]:
            return
        attachment = self.api.request("GET", path_of(attachment))
        spec = attachment["spec"]
        volume = self.api.request("GET", path("PersistentVolume", name=spec["source"]["persistentVolumeName"]))
        folder, handle = self.root / spec["attacher"], volume["spec"]["csi"]["volumeHandle"]
        file, request = folder / "attached" / handle, {"volume_id": handle, "node": spec["nodeName"]}
        if "deletionTimestamp" in attachment["metadata"]:
            if file.exists():
                record(folder, "ControllerUnpublishVolume", request, "VIOLATION: in use" if (folder / "state" / handle).exists() else "OK")
                file.unlink()
            self.set_finalizer(attachment, ATTACHER_FINALIZER, False)
        elif "ControllerPublishVolume" in json.loads((folder / "faults").read_text()):
            self.api.patch(attachment, {"status": {"attachError": {"message": "injected failure"}}})
        elif not at(attachment, "status", "attached"):
            self.set_finalizer(attachment, ATTACHER_FINALIZER, True)
            self.set_finalizer(volume, ATTACHER_FINALIZER, True)
            context = {"host": self.registration(spec["nodeName"], spec["attacher"])["nodeID"]}
            record(folder, "ControllerPublishVolume", request, "VIOLATION: attached elsewhere" if file.exists() else "OK")
            file.write_text(json.dumps(context))
            self.api.patch(attachment, {"status": {"attached": True, "attachmentMetadata": context, "attachError": None}})

    def resize(self, claim: Json) -> None:
        wanted, status = claim["spec"]["resources"]["requests"], claim["status"]

        def mark(condition: str, progress: str) -> None:
            change = {"conditions": [{"type": condition, "status": "True"}], "allocatedResources": wanted,
                      "allocatedResourceStatuses": {"storage": progress}}
            self.api.patch(claim, {"metadata": {"resourceVersion": claim["metadata"]["resourceVersion"]}, "status": change}, "strategic-merge")

        if status["phase"] == "Bound" and wanted not in (status["capacity"], status.get("allocatedResources")):
            mark("Resizing", "ControllerResizeInProgress")
        elif at(status, "allocatedResourceStatuses", "storage") == "ControllerResizeInProgress":
            self.api.patch(self.api.get("PersistentVolume", "", claim["spec"]["volumeName"]), {"spec": {"capacity": wanted}}, "strategic-merge")
            mark("FileSystemResizePending", "NodeResizePending")


def record(folder: pathlib.Path, method: str, request: Json, result: str) -> None:
    """Appends a call to a driver's log, in one write."""
    with (folder / "calls").open("ab", buffering=0) as log:
        log.write(json.dumps({"method": method, "request": request, "result": result}).encode() + b"\n")
