"""Scenarios for volumes and claims."""

from stage import RELEASE, Stage, Steps, scenario

CLAIM = "spec: {storageClassName: $NS, accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}"
VOLUME = "spec: {storageClassName: $NS, accessModes: [ReadWriteOnce], capacity: {storage: 2Gi}, nfs: {server: nfs.test, path: /}}"
MOUNT = "volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]"


@scenario
def volume_binding(s: Stage) -> Steps:
    for size in (1, 3, 5):
        s.create("PersistentVolume", f"$NS-{size}", VOLUME, f"spec: {{capacity: {{storage: {size}Gi}}}}")
    yield s.status("PersistentVolume", "phase: Available", 3)
    s.create("PersistentVolumeClaim", "data", CLAIM)
    yield s.status("PersistentVolumeClaim", "phase: Bound")
    s.create("PersistentVolumeClaim", "small", CLAIM, "spec: {volumeName: $NS-1}")
    s.create("PersistentVolumeClaim", "taken", CLAIM, "spec: {volumeName: $NS-3}")
    s.pod("a", spec=MOUNT)
    yield s.running(1)
    s.delete("PersistentVolumeClaim", "data")
    yield s.has("PersistentVolumeClaim", "metadata: {deletionGracePeriodSeconds: 0}")
    s.delete("Pod", "a")
    yield s.status("PersistentVolume", "phase: Released")


@scenario
def volume_lost(s: Stage) -> Steps:
    s.create("PersistentVolume", "$NS", VOLUME, "spec: {claimRef: {namespace: $NS, name: data}}")
    yield s.status("PersistentVolume", "phase: Available")
    s.create("PersistentVolumeClaim", "data", CLAIM)
    yield s.status("PersistentVolumeClaim", "phase: Bound")
    s.delete("PersistentVolume", "$NS")
    yield s.has("PersistentVolume", "metadata: {deletionGracePeriodSeconds: 0}")
    s.patch("PersistentVolume", "$NS", RELEASE)
    yield s.status("PersistentVolumeClaim", "phase: Lost")


@scenario
def volume_ephemeral(s: Stage) -> Steps:
    s.create("StorageClass", "$NS", "provisioner: example.com/disks, volumeBindingMode: WaitForFirstConsumer")
    yield s.has("StorageClass")
    s.pod("a", spec=f"volumes: [{{name: data, ephemeral: {{volumeClaimTemplate: {{{CLAIM}}}}}}}]")
    s.wait(s.has("Event", "reason: ExternalProvisioning"))
    s.create("PersistentVolume", "$NS", VOLUME, "spec: {claimRef: {namespace: $NS, name: a-data}, persistentVolumeReclaimPolicy: Delete}")
    yield s.running(1)
    s.delete("Pod", "a")
    yield s.status("PersistentVolume", "phase: Failed")
