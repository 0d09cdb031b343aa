"""Scenarios for Endpoints and EndpointSlices."""

from cluster import LINGER
from stage import HOLD, RELEASE, Stage, Steps, scenario

SERVICE = "spec: {selector: {app: web}, ports: [port: 80]}"


@scenario
def endpoints_of_pods(s: Stage) -> Steps:
    s.patch("Node", "$NS", "metadata: {labels: {topology.kubernetes.io/zone: a}}")
    s.create("Service", "web", SERVICE, "metadata: {labels: {team: a}}, spec: {trafficDistribution: PreferSameNode}")
    s.create("Service", "all", SERVICE, "spec: {clusterIP: None, publishNotReadyAddresses: true, ports: []}")
    s.create("Service", "named", SERVICE, "spec: {ports: [{port: 80, targetPort: absent}]}")
    s.create("Service", "headless", SERVICE, "spec: {clusterIP: None, ports: [{port: 80, targetPort: absent}]}")
    yield s.has("EndpointSlice", count=4)
    s.pod("a", spec=f"hostname: a, subdomain: all, terminationGracePeriodSeconds: {LINGER}")
    s.pod("b", image="unready")
    s.pod("c", image="exit-0")
    yield s.running(1)
    s.delete("Pod", "a")
    yield s.has("EndpointSlice", "endpoints: [conditions: {terminating: true}]", 4)


@scenario
def endpoints_keep_their_slice(s: Stage) -> Steps:
    s.create("Service", "web", SERVICE)
    yield s.has("EndpointSlice")
    name = s.names("EndpointSlice")[0]
    s.pod("a")
    yield s.has("EndpointSlice", f"metadata: {{name: {name}}}, ports: [port: 80]")


@scenario
def endpoints_of_deleted_service(s: Stage) -> Steps:
    s.create("Service", "web", SERVICE, HOLD)
    s.pod("a")
    yield s.running(1)
    s.delete("Service", "web")
    s.pod("b")
    yield s.running(2)
    s.patch("Service", "web", RELEASE)
    yield s.has("EndpointSlice", count=0)


@scenario
def endpoints_of_earlier_service(s: Stage) -> Steps:
    s.create("Service", "web", SERVICE)
    s.pod("a")
    yield s.running(1)
    s.delete("Service", "web", "propagationPolicy: Orphan")
    yield s.has("Service", count=0)
    s.create("Service", "web", SERVICE)
    yield s.has("Endpoints")


@scenario
def endpoints_without_selector(s: Stage) -> Steps:
    s.create("Service", "web", SERVICE)
    s.pod("a")
    yield s.running(1)
    s.patch("Service", "web", "spec: {selector: null}")
    yield s.has("EndpointSlice", "metadata: {ownerReferences: [kind: Endpoints]}")


@scenario
def endpoints_mirrored(s: Stage) -> Steps:
    subset = "addresses: [ip: 192.0.2.1, ip: '2001:db8::1'], notReadyAddresses: [ip: 192.0.2.2], ports: [port: 80]"
    s.create("Endpoints", "web", f"metadata: {{labels: {{a: b}}, annotations: {{c: d}}}}, subsets: [{{{subset}}}]")
    s.create("Service", "web", "spec: {ports: [port: 80]}")
    yield s.has("EndpointSlice", count=2)
    s.patch("Endpoints", "web", "metadata: {annotations: {c: null, e: f}}")
    yield s.has("Endpoints", "metadata: {annotations: {e: f}}")
    s.delete("Service", "web")
    yield s.has("EndpointSlice", count=0)
