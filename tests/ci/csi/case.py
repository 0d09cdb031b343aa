"""One scenario's namespace, driver and transcript."""

import dataclasses
import hashlib
import itertools
import json
import os
import pathlib
import re
import subprocess
import time
from collections.abc import Callable
from typing import Any, TypeVar

from api import Api, Json, at, path
from sidecars import Sidecars

T = TypeVar("T")
NODE = "compare-node"
KUBELET = "/var/lib/kubelet"
CLAIM = "PersistentVolumeClaim"
STAGE = "STAGE_UNSTAGE_VOLUME"
# Nodes may make these calls at any time.
UNORDERED = ("GetPluginInfo", "NodeGetCapabilities", "NodeGetVolumeStats")


@dataclasses.dataclass
class Cluster:
    """What all scenarios share. The node's user owns `root`."""

    api: Api
    sidecars: Sidecars
    root: pathlib.Path
    image: str
    agent: int
    timeout: float


class Case:
    def __init__(self, cluster: Cluster, name: str) -> None:
        self.cluster, self.api, self.name = cluster, cluster.api, name
        self.driver = f"{name}.csi.test"
        self.dir = cluster.root / self.driver
        self.transcript: list[str] = []
        self.masks: dict[str, str] = {}
        self.noted_calls = 0
        self.last_shell = ""
        self.pods: set[str] = set()

    def create(self, kind: str, name: str, **fields: Any) -> Json:
        item = self.api.create(kind, self.name, name, **fields)
        self.masks[item["metadata"]["uid"]] = f"<{name}>"
        if kind in self.api.objects:
            self.wait(f"{kind} {name} to exist", lambda: self.get(kind, name))
        return item

    def get(self, kind: str, name: str, *field: str) -> Any:
        return at(self.api.get(kind, self.name, name), *field)

    def delete(self, kind: str, name: str, wait: bool = True, **options: Any) -> None:
        self.api.request("DELETE", path(kind, self.name, name), options)
        if wait:
            self.wait_gone(kind, name)

    def wait(self, what: str, condition: Callable[[], T]) -> T:
        """Polls ever more slowly, because a dozen scenarios wait at once and most conditions read a whole log."""
        begun = time.monotonic()
        while not (value := condition()):
            waited = time.monotonic() - begun
            assert waited < self.cluster.timeout, f"waited for {what}"
            time.sleep(min(0.05 + waited / 10, 0.5))
        return value

    def wait_gone(self, kind: str, name: str) -> None:
        self.wait(f"{kind} {name} to go", lambda: not self.get(kind, name))

    def events(self) -> list[str]:
        events = (event for event in self.api.all("Event") if event["metadata"]["namespace"] == self.name)
        return [f"{event['involvedObject']['name']} {event['reason']} {event['message']}" for event in events]

    def wait_event(self, pattern: str) -> None:
        """Waits for an event whose `OBJECT REASON MESSAGE` matches."""
        self.wait(f"the event {pattern}", lambda: any(re.match(pattern, event) for event in self.events()))

    # The driver

    def install(self, *capabilities: str, spec: Json | None, wait: bool = True, **config: Any) -> None:
        """Starts a driver. `spec` is that of its CSIDriver, if it has one."""
        self.create("Namespace", self.name)
        config = {"name": self.driver, "endpoint": f"{KUBELET}/plugins/{self.name}/csi.sock", "capabilities": capabilities,
                  "attach": (spec or {}).get("attachRequired", True), "topology": {f"{self.driver}/rack": "r1"}} | config
        for folder in ("volumes", "attached", "state"):
            (self.dir / folder).mkdir(parents=True)
        for name, text in {"config.json": json.dumps(config), "calls": "", "faults": "{}"}.items():
            (self.dir / name).write_text(text)
        owner = self.cluster.root.stat()
        for file in (self.dir, *self.dir.iterdir()):
            os.chown(file, owner.st_uid, owner.st_gid)
        if spec is not None:
            self.create("CSIDriver", self.driver, spec=spec)
        self.create("ConfigMap", "code", data={file.name: file.read_text() for file in pathlib.Path(__file__).parent.glob("driver/*.py")})
        self.wait("the ServiceAccount", lambda: self.get("ServiceAccount", "default"))
        self.start_driver()
        if wait:
            self.wait_call("NotifyRegistrationStatus")
            self.wait("the CSINode", self.registration)
            self.noted_calls = len(self.calls())

    def start_driver(self) -> None:
        """Creates a pod with the mounts of csi-driver-host-path, and the host's Python."""
        host = {
            "/csi": (f"{KUBELET}/plugins/{self.name}", "DirectoryOrCreate"),
            "/registration": (f"{KUBELET}/plugins_registry", "Directory"),
            f"{KUBELET}/pods": (f"{KUBELET}/pods", "DirectoryOrCreate"),
            f"{KUBELET}/plugins": (f"{KUBELET}/plugins", "Directory"),
            "/csi-data-dir": (f"{self.dir}/", "DirectoryOrCreate"),
            "/dev": ("/dev", "Directory"),
        }
        python = [folder for folder in ("/usr", "/lib", "/lib64") if os.path.exists(folder)]
        host |= {folder: (folder, "Directory") for folder in python}

        def container(name: str, *folders: str) -> Json:
            mounts = [{"name": os.path.basename(folder), "mountPath": folder, "readOnly": folder in python,
                       "mountPropagation": "Bidirectional" if folder.startswith(KUBELET) else "None"}
                      for folder in ("/code", "/csi", "/csi-data-dir", *python, *folders)]
            return {"name": name, "image": self.cluster.image, "command": ["/usr/bin/python3", f"/code/{name}.py"], "volumeMounts": mounts,
                    "env": [{"name": "PATH", "value": "/usr/sbin:/usr/bin:/bin"}], "securityContext": {"privileged": True}}

        volumes = [{"name": os.path.basename(folder), "hostPath": {"path": source, "type": kind}} for folder, (source, kind) in host.items()]
        containers = [container("node", f"{KUBELET}/pods", f"{KUBELET}/plugins", "/dev"), container("registrar", "/registration")]
        if self.dir.stat().st_uid == 0:
            # A root node would leave the default's mount point in the machine's /dev.
            containers[0]["terminationMessagePath"] = "/tmp/termination-log"
        self.create("Pod", "driver", spec={"containers": containers, "volumes": [*volumes, {"name": "code", "configMap": {"name": "code"}}]})

    def registration(self) -> Json:
        return next((entry for entry in self.get("CSINode", NODE, "spec", "drivers") if entry["name"] == self.driver), {})

    def inject(self, **faults: str) -> None:
        """Replaces the driver's faults, by method."""
        (self.dir / "new-faults").write_text(json.dumps(faults))
        (self.dir / "new-faults").rename(self.dir / "faults")
        self.cluster.sidecars.api.changed.set()

    def calls(self, method: str = "", result: str = "") -> list[Json]:
        calls = map(json.loads, (self.dir / "calls").read_text().split("\n")[:-1])
        return [call for call in calls if call["method"].startswith(method) and call["result"].startswith(result)]

    def wait_call(self, method: str, result: str = "OK", count: int = 1) -> Json:
        """Waits until there have been `count` such calls, and returns the last request."""
        return dict(self.wait(f"{method} {result} ({count})", lambda: self.calls(method, result)[count - 1:])[-1]["request"])

    def wait_released(self) -> None:
        """Waits until no volume is published, staged or attached."""
        self.wait("the volumes to be released", lambda: not (os.listdir(self.dir / "state") or self.attachments() or any(self.node_volumes())))

    def attachments(self) -> list[Json]:
        return [item for item in self.api.all("VolumeAttachment") if item["spec"]["attacher"] == self.driver]

    def node_volumes(self) -> list[list[Any]]:
        """Returns this driver's part of the Node's `volumesInUse` and `volumesAttached`."""
        lists = (self.get("Node", NODE, "status", field) for field in ("volumesInUse", "volumesAttached"))
        return [[entry for entry in entries if f"/{self.driver}^" in str(entry)] for entries in lists]

    # Its users

    def secret(self, name: str) -> Json:
        self.create("Secret", name, stringData={"password": f"for-{name}"})
        return {"name": name, "namespace": self.name}

    def claim(self, name: str, access: str = "ReadWriteOnce", mode: str = "Filesystem", source: Json | None = None, **storage_class: Any) -> None:
        """Creates a claim with a class of its own. `source` has further fields of the PersistentVolume's `csi`."""
        class_name = f"{self.name}-{name}"
        self.create("StorageClass", class_name, provisioner=self.driver, parameters={"source": json.dumps(source or {})},
                    allowVolumeExpansion=True, **storage_class)
        spec = {"storageClassName": class_name, "accessModes": [access], "volumeMode": mode, "resources": {"requests": {"storage": "1Gi"}}}
        self.create(CLAIM, name, spec=spec)
        if "volumeBindingMode" not in storage_class:
            self.wait(f"{name} to be bound", lambda: self.get(CLAIM, name, "status", "phase") == "Bound")

    def pod(self, name: str, volume: str | Json, wait: bool = True, container: Json | None = None, **spec: Any) -> None:
        """Creates a pod that has a claim or another volume at /data."""
        source = {"persistentVolumeClaim": {"claimName": volume}} if isinstance(volume, str) else volume
        main = {"name": "main", "image": self.cluster.image, "command": ["sh", "-c", "trap exit TERM; sleep 3600 & wait"],
                "volumeMounts": [{"name": "data", "mountPath": "/data"}]} | (container or {})
        spec = {"containers": [main], "volumes": [{"name": "data"} | source], "terminationGracePeriodSeconds": 1} | spec
        uid = self.create("Pod", name, spec=spec)["metadata"]["uid"]
        self.masks[hashlib.sha256(f"{uid}data".encode()).hexdigest()] = f"<sha256 of {name}'s UID and volume name>"
        self.pods.add(name)
        if wait:
            self.wait_running(name)

    def wait_running(self, pod: str) -> None:
        self.wait(f"{pod} to run", lambda: self.get("Pod", pod, "status", "phase") == "Running")

    def shell(self, pod: str, script: str) -> str:
        """Returns the output of a script, with its errors."""
        command = ["kubectl", "--namespace", self.name, "exec", pod, "--", "sh", "-c", f"exec 2>&1; {script}"]
        # On a busy machine, kubectl 1.30 to 1.33 drop the first output of a WebSocket.
        env = os.environ | {"KUBECTL_REMOTE_COMMAND_WEBSOCKETS": "false"}
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=self.cluster.timeout, env=env)
        self.last_shell = f"{pod}: exit code {done.returncode}, {done.stdout!r}, {done.stderr!r}"
        return done.stdout.strip()

    def finish(self) -> None:
        """Deletes the pods, and checks that the node left nothing behind and broke no rule."""
        for pod in sorted(self.pods):
            if self.get("Pod", pod):
                self.delete("Pod", pod)
        self.wait_released()
        assert not self.calls(result="VIOLATION")
        if self.get("Pod", "driver"):
            # A refused registrar restarts, and ignores SIGTERM until it has a handler.
            self.delete("Pod", "driver", gracePeriodSeconds=1)

    # The transcript, which must equal that of Kubernetes

    def note(self, what: str, value: object = None) -> None:
        line = what if value is None else f"{what}: {json.dumps(value, sort_keys=True)}"
        for text, mask in self.masks.items():
            line = line.replace(text, mask)
        self.transcript.append(re.sub(r"\d{4}-\d\d-\d\dT[\d:]{8}Z", "<time>", re.sub(r"eyJ[\w.-]+", "<token>", line)))

    def note_calls(self, fields: bool = False) -> None:
        """Notes the calls since the last time. A repeated call counts once."""
        calls = self.calls()[self.noted_calls:]
        self.noted_calls += len(calls)
        for call, _ in itertools.groupby(call for call in calls if call["method"] not in UNORDERED):
            self.note(f"{call['method']} {call['result']}")
            for field, value in sorted(call["request"].items()) if fields else ():
                self.note(f"    {field}", value)
