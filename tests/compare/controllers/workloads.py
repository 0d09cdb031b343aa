"""Scenarios for Deployments, ReplicaSets, StatefulSets, DaemonSets, disruption budgets and autoscalers."""

from cluster import LINGER
from stage import Stage, Steps, scenario

CLAIM = "spec: {storageClassName: '', accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}"
CLAIMS = f"volumeClaimTemplates: [{{metadata: {{name: data}}, {CLAIM}}}]"
SLOW = f"terminationGracePeriodSeconds: {LINGER}"


@scenario
def deployment_rollout(s: Stage) -> Steps:
    s.workload("Deployment", "replicas: 2, revisionHistoryLimit: 1")
    yield s.running(2)
    for image in ("v2", "v1", "v3"):
        s.set_image("Deployment", image)
        yield s.running(2, image)


@scenario
def deployment_stuck(s: Stage) -> Steps:
    s.workload("Deployment", "replicas: 4")
    yield s.running(4)
    s.set_image("Deployment", "unready")
    yield s.running(2, "unready")
    s.patch("Deployment", "web", "spec: {replicas: 8}")
    yield s.status("Deployment", "replicas: 10")
    s.patch("Deployment", "web", "spec: {progressDeadlineSeconds: 1}")
    yield s.status("Deployment", "conditions: [reason: ProgressDeadlineExceeded]")


@scenario
def deployment_paused(s: Stage) -> Steps:
    s.workload("Deployment", "paused: true")
    yield s.status("Deployment", "observedGeneration: 1")
    s.patch("Deployment", "web", "spec: {paused: false}")
    yield s.running(1)
    s.patch("Deployment", "web", "metadata: {annotations: {note: a}}, spec: {paused: true, replicas: 2}")
    yield s.running(2)
    s.delete("Deployment", "web", "propagationPolicy: Orphan")
    yield s.has("Deployment", count=0)
    s.workload("Deployment", "replicas: 2")
    yield s.status("Deployment", "readyReplicas: 2")


@scenario
def deployment_recreate(s: Stage) -> Steps:
    s.workload("Deployment", "strategy: {type: Recreate}", pod=SLOW)
    yield s.running(1)
    s.set_image("Deployment", "v2")
    yield s.status("ReplicaSet", "replicas: 0")
    s.delete("Pod", s.names("Pod")[0], "gracePeriodSeconds: 0")
    yield s.running(1, "v2")


@scenario
def deployment_long_name(s: Stage) -> Steps:
    s.workload("Deployment", name="a" * 253)
    yield s.running(1)


@scenario
def deployment_over_quota(s: Stage) -> Steps:
    s.create("ResourceQuota", "limit", "spec: {hard: {pods: '0', count/replicasets.apps: '1'}}")
    yield s.status("ResourceQuota", "used: {pods: '0'}")
    s.workload("Deployment")
    yield s.status("Deployment", "conditions: [type: ReplicaFailure]")
    s.workload("Deployment", name="second")
    yield s.status("Deployment", "conditions: [reason: ReplicaSetCreateError]")


@scenario
def replicaset_ownership(s: Stage) -> Steps:
    s.pod("cheap", "metadata: {annotations: {controller.kubernetes.io/pod-deletion-cost: '-1'}}")
    s.pod("dear")
    s.pod("ill", image="unready")
    s.pod("done", image="exit-0")
    yield s.running(2)
    s.workload("ReplicaSet")
    yield s.has("Pod", count=2)
    s.patch("Pod", "dear", "metadata: {labels: {app: other}}")
    yield s.running(2)


@scenario
def replication_controller(s: Stage) -> Steps:
    s.workload("ReplicationController", "replicas: 2, minReadySeconds: 1")
    yield s.status("ReplicationController", "availableReplicas: 2")
    s.delete("ReplicationController", "web")
    yield s.has("ReplicationController", count=0)


@scenario
def statefulset_rollout(s: Stage) -> Steps:
    s.workload("StatefulSet", "replicas: 3, serviceName: web, ordinals: {start: 1}, updateStrategy: {rollingUpdate: {partition: 1}}")
    yield s.running(3)
    s.set_image("StatefulSet", "v2")
    yield s.running(2, "v2")
    s.set_image("Pod", "exit-1", "web-1")
    yield s.running(1)
    s.set_image("StatefulSet", "v1")
    yield s.running(3)


@scenario
def statefulset_percentage(s: Stage) -> Steps:
    s.workload("StatefulSet", "replicas: 3, podManagementPolicy: Parallel, updateStrategy: {rollingUpdate: {maxUnavailable: 50%}}")
    yield s.running(3)
    s.set_image("StatefulSet", "unready")
    yield s.status("StatefulSet", "observedGeneration: 2")


@scenario
def statefulset_terminating(s: Stage) -> Steps:
    s.workload("StatefulSet", "updateStrategy: {type: OnDelete}", pod=SLOW)
    yield s.running(1)
    s.set_image("StatefulSet", "v2")
    s.delete("Pod", "web-0")
    yield s.status("StatefulSet", "observedGeneration: 2, currentReplicas: null")


@scenario
def statefulset_retention(s: Stage) -> Steps:
    policy = "persistentVolumeClaimRetentionPolicy: {whenScaled: Delete, whenDeleted: Delete}"
    s.workload("StatefulSet", f"replicas: 3, {CLAIMS}, {policy}", pod="nodeName: $NS")
    yield s.running(3)
    s.patch("StatefulSet", "web", "spec: {replicas: 2}")
    yield s.has("PersistentVolumeClaim", count=2)
    s.set_image("Pod", "unready", "web-0")
    yield s.status("StatefulSet", "readyReplicas: 1")
    s.patch("StatefulSet", "web", "spec: {replicas: 1}")
    yield s.status("StatefulSet", "observedGeneration: 3")
    s.delete("Pod", "web-1")
    yield s.has("Pod", count=1)
    s.delete("StatefulSet", "web")
    yield s.has("PersistentVolumeClaim", count=0)


@scenario
def statefulset_claim_owner(s: Stage) -> Steps:
    owner = s.create("ConfigMap", "operator")
    claim = f"metadata: {{name: data, ownerReferences: [{{{owner}, controller: true}}]}}, {CLAIM}"
    s.workload("StatefulSet", f"volumeClaimTemplates: [{{{claim}}}]", pod="nodeName: $NS")
    yield s.running(1)
    s.patch("StatefulSet", "web", "spec: {persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete}}")
    yield s.status("StatefulSet", "observedGeneration: 2")
    s.delete("StatefulSet", "web")
    yield s.has("Pod", count=0)


@scenario
def daemonset_rollout(s: Stage) -> Steps:
    s.node("$NS-b")
    toleration = "key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 5"
    s.workload("DaemonSet", pod=f"tolerations: [{{{toleration}}}]")
    yield s.running(2)
    s.set_image("DaemonSet", "v2")
    yield s.running(2, "v2")
    s.set_image("Pod", "exit-1", s.names("Pod", "spec: {nodeName: $NS}")[0])
    yield s.has("Event", "reason: FailedDaemonPod")


@scenario
def daemonset_surge(s: Stage) -> Steps:
    s.node("$NS-b")
    s.workload("DaemonSet", "updateStrategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}")
    yield s.running(2)
    s.patch("Node", "$NS-b", "spec: {taints: [{key: a, effect: NoSchedule}]}")
    s.wait(s.has("Node", "spec: {taints: [key: a]}"))
    # Kubernetes notices the taint only with the next change of the set.
    s.patch("DaemonSet", "web", "spec: {revisionHistoryLimit: 5}")
    yield s.status("DaemonSet", "numberMisscheduled: 1")
    for image in ("unready", "v2"):
        s.set_image("DaemonSet", image)
        yield s.running(1, image)


@scenario
def daemonset_terminating(s: Stage) -> Steps:
    s.workload("DaemonSet", pod=SLOW)
    yield s.running(1)
    s.set_image("DaemonSet", "v2")
    yield s.has("Event", "reason: SuccessfulDelete")


@scenario
def disruption_budgets(s: Stage) -> Steps:
    s.workload("Deployment", "replicas: 3", name="app")
    s.workload("Job", name="job")
    s.pod("bare")
    yield s.running(5)
    budgets = [("app", "minAvailable: 50%"), ("app", "maxUnavailable: 1"), ("app", ""), ("none", "minAvailable: 1")]
    for number, (app, limit) in enumerate([*budgets, ("job", "maxUnavailable: 1"), ("web", "maxUnavailable: 1")]):
        s.create("PodDisruptionBudget", f"{app}-{number}", f"spec: {{selector: {{matchLabels: {{app: {app}}}}}, {limit}}}")
    yield s.status("PodDisruptionBudget", "conditions: [type: DisruptionAllowed]", 6)


@scenario
def autoscaler_without_metrics(s: Stage) -> Steps:
    for name, replicas in (("zero", 0), ("few", 1), ("enough", 2), ("many", 4)):
        s.workload("Deployment", f"replicas: {replicas}, paused: true", name=name)
    yield s.status("Deployment", "observedGeneration: 1", 4)
    for name in ("zero", "few", "enough", "many", "missing"):
        target = f"scaleTargetRef: {{apiVersion: apps/v1, kind: Deployment, name: {name}}}"
        s.create("HorizontalPodAutoscaler", name, f"spec: {{minReplicas: 2, maxReplicas: 3, {target}}}")
    yield s.status("HorizontalPodAutoscaler", "conditions: [type: ScalingActive]", 4)
