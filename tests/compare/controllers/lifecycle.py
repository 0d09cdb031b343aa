"""Scenarios for garbage collection, nodes, namespaces, accounts, roles and quota."""

from cluster import LINGER
from stage import HOLD, RELEASE, Stage, Steps, scenario


def owned(*owners: str) -> str:
    """Returns metadata with blocking references to the owners."""
    references = ", ".join(f"{{{owner}, blockOwnerDeletion: true}}" for owner in owners)
    return f"metadata: {{ownerReferences: [{references}]}}"


@scenario
def podgc_missing_node(s: Stage) -> Steps:
    s.pod("a", HOLD, spec="nodeName: absent")
    s.pod("b", HOLD, spec="schedulerName: absent")
    s.delete("Pod", "b")
    yield s.status("Pod", "phase: Failed", 2)
    for name in "ab":
        s.patch("Pod", name, RELEASE)


@scenario
def podgc_out_of_service(s: Stage) -> Steps:
    s.node("$NS-b")
    s.pod("a", image="unready", spec="nodeName: $NS")
    yield s.running(1, "unready")
    s.cluster.report_node(s.namespace, False)
    yield s.has("Node", "spec: {taints: [effect: NoExecute]}")
    s.patch("Node", "$NS", "spec: {taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]}")
    yield s.has("Pod", count=0)


@scenario
def taint_eviction(s: Stage) -> Steps:
    forever, brief = "{key: a, operator: Exists}", "{key: a, operator: Exists, effect: NoExecute, tolerationSeconds: 1}"
    for name, tolerations in (("none", ""), ("brief", f"{brief}, {forever}"), ("forever", f"{forever}, {brief}")):
        s.pod(name, spec=f"terminationGracePeriodSeconds: {LINGER}, tolerations: [{tolerations}]")
    yield s.running(3)
    s.patch("Node", "$NS", "spec: {taints: [{key: a, effect: NoExecute}]}")
    yield s.has("Pod", "metadata: {name: brief}, status: {conditions: [type: DisruptionTarget]}")


@scenario
def garbage_propagation(s: Stage) -> Steps:
    owners = {policy: s.create("Secret", policy.lower()) for policy in ("Background", "Foreground", "Orphan")}
    keeper = s.create("Secret", "keeper")
    for policy, owner in owners.items():
        child = s.create("ConfigMap", policy.lower(), owned(owner))
        s.create("ConfigMap", f"{policy.lower()}-leaf", owned(child), HOLD)
        s.create("ConfigMap", f"{policy.lower()}-shared", owned(owner, keeper))
    yield s.has("ConfigMap", count=10)
    for policy in owners:
        s.delete("Secret", policy.lower(), f"propagationPolicy: {policy}")
    yield s.has("Secret", count=2)
    for policy in owners:
        s.patch("ConfigMap", f"{policy.lower()}-leaf", RELEASE)
    yield s.has("Secret")


@scenario
def garbage_invalid_owners(s: Stage) -> Steps:
    owner = s.create("Secret", "owner", owned(s.create("Secret", "root")))
    yield s.has("Secret", count=2)
    s.create("ClusterRole", "$NS", owned(owner))
    types = {"dangling": ("v1", "Secret"), "kind": ("v1", "Absent"), "version": ("apps/v1beta1", "Deployment")}
    for name, (version, kind) in types.items():
        s.create("ConfigMap", name, owned(f"apiVersion: {version}, kind: {kind}, name: absent, uid: $NS-{name}"))
    yield s.has("ConfigMap", "metadata: {name: dangling}", 0)
    s.delete("Secret", "root")
    yield s.has("Secret", count=0)


@scenario
def namespace_deletion(s: Stage) -> Steps:
    s.create("Secret", "a", HOLD)
    s.create("ConfigMap", "a", HOLD)
    s.pod("a", spec="nodeName: $NS")
    yield s.running(1)
    s.delete("Namespace", "$NS")
    yield s.has("ServiceAccount", count=0)
    s.patch("Secret", "a", RELEASE)
    s.patch("ConfigMap", "a", RELEASE)
    yield s.has("Namespace", count=0)


@scenario
def service_accounts(s: Stage) -> Steps:
    s.create("ServiceAccount", "robot")
    annotation = "metadata: {annotations: {kubernetes.io/service-account.name: robot}}"
    s.create("Secret", "robot", "type: kubernetes.io/service-account-token", annotation)
    yield s.has("Secret", "data: {}")
    s.patch("ConfigMap", "kube-root-ca.crt", "data: {extra: a}")
    s.delete("ServiceAccount", "default")
    s.delete("ServiceAccount", "robot")
    yield s.has("Secret", count=0)


@scenario
def role_aggregation(s: Stage) -> Steps:
    for name in "ab":
        s.create("ClusterRole", f"$NS-{name}", f"metadata: {{labels: {{$NS: {name}}}}}, rules: [{{nonResourceURLs: [/{name}], verbs: [get]}}]")
    s.create("ClusterRole", "$NS", "aggregationRule: {clusterRoleSelectors: [matchLabels: {$NS: b}, matchLabels: {$NS: a}]}")
    yield s.has("ClusterRole", "rules: [nonResourceURLs: [/a]]", 2)
    s.delete("ClusterRole", "$NS-a")
    yield s.has("ClusterRole", "rules: [nonResourceURLs: [/a]]", 0)


@scenario
def quota_usage(s: Stage) -> Steps:
    s.pod("a", spec="containers: [{name: main, image: v1, resources: {requests: {cpu: 100m, memory: 1Gi}}}]")
    s.pod("b")
    s.create("ResourceQuota", "all", "spec: {hard: {pods: '9', count/pods: '9', cpu: '1', memory: 2Gi, configmaps: '9', count/absent: '1'}}")
    s.create("ResourceQuota", "scoped", "spec: {hard: {pods: '9'}, scopes: [BestEffort]}")
    yield s.status("ResourceQuota", "used: {pods: '2'}")
    s.set_image("Pod", "exit-0", "a")
    s.delete("Pod", "b")
    yield s.status("ResourceQuota", "used: {pods: '0'}", 2)
