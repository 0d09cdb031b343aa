"""Scenarios for the scheduler's conditions and events."""

from cluster import LINGER
from stage import Stage, Steps, scenario

LARGE = "containers: [{name: main, image: v1, resources: {requests: {cpu: '3'}}}]"


@scenario
def scheduler_refusals(s: Stage) -> Steps:
    s.pod("first", spec=LARGE)
    yield s.running(1)
    term = "requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: kubernetes.io/hostname, labelSelector: {}}]"
    s.pod("large", spec=LARGE)
    s.pod("selector", spec="nodeSelector: {a: b}")
    s.pod("averse", spec=f"affinity: {{podAntiAffinity: {{{term}}}}}")
    s.pod("spread", spec="topologySpreadConstraints: [{maxSkew: 1, topologyKey: a, whenUnsatisfiable: DoNotSchedule}]")
    s.pod("claim", spec="volumes: [{name: data, persistentVolumeClaim: {claimName: absent}}]")
    s.pod("gated", spec="schedulingGates: [name: a]")
    yield s.status("Pod", "conditions: [reason: Unschedulable]", 5)
    for name in s.names("Pod", "status: {phase: Pending}"):
        s.delete("Pod", name)


@scenario
def scheduler_preemption(s: Stage) -> Steps:
    s.create("PriorityClass", "$NS", "value: 10")
    s.pod("low", spec=f"{LARGE}, terminationGracePeriodSeconds: {LINGER}")
    yield s.running(1)
    s.pod("high", spec=f"{LARGE}, priorityClassName: $NS")
    yield s.status("Pod", "nominatedNodeName: $NS")
    s.delete("Pod", "low", "gracePeriodSeconds: 0")
    yield s.has("Pod", "metadata: {name: high}, status: {phase: Running}")
