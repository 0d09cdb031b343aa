"""Model-written expectations for TLSRoute, TCPRoute and UDPRoute."""

import datetime
import time

from case import Case, Skip, equal, manifest, require
from status import accepted, listeners, ready, refused, route
from traffic import Port

from .registry import test

PASSED_THROUGH = ("abc.example.com", "pod=tcp-backend; sees-sni=abc.example.com")
TERMINATED = ("tls.example.com", "pod=tcp-backend; sees-sni=")


def ports(case: Case) -> list[Port]:
    gateway = case.only("Gateway")
    return [Port(case, gateway, one["protocol"].lower(), one["port"]) for one in case.get("Gateway", gateway)["spec"]["listeners"]]


def attached(case: Case, count: int) -> None:
    accepted(case)
    kind = case.objects("Route")[0]["kind"]
    listeners(case, "Gateway", case.only("Gateway"), f"Accepted=True/Accepted; kinds={kind}; attachedRoutes={count}")


@test("TCPRouteInvalidBackendRefNonexistent", "BackendNotFound")
@test("TCPRouteInvalidCrossNamespaceBackendRef", "RefNotPermitted")
@test("UDPRouteInvalidBackendRefNonexistent", "BackendNotFound")
@test("UDPRouteInvalidCrossNamespaceBackendRef", "RefNotPermitted")
@test("TLSRouteInvalidReferenceGrant", "RefNotPermitted")
def reports_a_bad_backend(case: Case, reason: str) -> None:
    accepted(case, f"Accepted=True; ResolvedRefs=False/{reason}")


@test("TLSRouteInvalidBackendRefNonexistent", "BackendNotFound")
@test("TLSRouteInvalidBackendRefUnknownKind", "InvalidKind")
def rejects_clients_of_a_bad_backend(case: Case, reason: str) -> None:
    reports_a_bad_backend(case, reason)
    Port(case, case.only("Gateway"), "tls", server_name="example.com").rejects()


@test("TCPRouteInvalidNonTCPListener", ["NotAllowedByListeners"])
@test("UDPRouteNotAllowedByListeners", ["NotAllowedByListeners"])
@test("TLSRouteInvalidNoMatchingListener", ["NotAllowedByListeners", "NotAllowedByListeners", "NoMatchingParent"])
@test("TLSRouteInvalidNoMatchingListenerHostname", ["NoMatchingListenerHostname"] * 2)
def does_not_attach(case: Case, reasons: list[str]) -> None:
    ready(case)
    for name, reason in zip(case.names("Route"), reasons, strict=True):
        refused(case, reason, name)


@test("TCPRouteParentRefAttachAll", ["tcp-echo-attach-all"] * 4)
@test("TCPRouteParentRefPortAndSectionName", ["tcp-echo-one", "tcp-echo-two", "tcp-echo-three"])
@test("UDPRoute", ["coredns"])
@test("UDPRouteParentRefAttachAllListeners", ["udp-echo-attach-all"] * 3)
@test("UDPRouteParentRefPortAndSectionName", ["udp-echo-by-port", "udp-echo-by-section", "udp-echo-by-section-and-port"])
def each_listener_reaches(case: Case, backends: list[str]) -> None:
    attached(case, 1)
    for port, backend in zip(ports(case), backends, strict=True):
        port.answers("", f"pod={backend}")


@test("TCPRouteReferenceGrant", "tcp-reference-grant-backend")
@test("UDPRouteReferenceGrant", "udp-echo-reference-grant")
def follows_the_grant(case: Case, backend: str) -> None:
    each_listener_reaches(case, [backend])
    case.delete("ReferenceGrant", case.only("ReferenceGrant"))
    route(case, case.only("Route"), "ResolvedRefs=False/RefNotPermitted")


@test("TCPRouteMultipleRoutesAttachment", "tcp")
@test("UDPRouteMultipleRoutesAttachment", "udp")
def the_oldest_route_wins(case: Case, protocol: str) -> None:
    winner = f"{protocol}-attach-backend-1"
    each_listener_reaches(case, [winner])
    older = case.objects("Route")[0]
    created = datetime.datetime.fromisoformat(older["metadata"]["creationTimestamp"]).timestamp()
    case.eventually("a later timestamp", lambda: require(time.time() > created + 1, "the clock stands still"))
    backend = older["spec"]["rules"][0]["backendRefs"][0] | {"name": f"{protocol}-attach-backend-2"}
    case.create(manifest(older["kind"], f"{protocol}route-attach-newer", spec=older["spec"] | {"rules": [{"backendRefs": [backend]}]}))
    attached(case, 2)
    equal("the set of backends", {answer.deployment() for answer in ports(case)[0].sample("", 100)}, {winner})


@test("TCPRouteWeightedRouting", "tcp")
@test("UDPRouteWeightedRouting", "udp")
def weights(case: Case, protocol: str) -> None:
    accepted(case)
    ports(case)[0].shares("", {f"{protocol}-backend-v1": 0.7, f"{protocol}-backend-v2": 0.3})


@test("TLSRouteSimpleSameNamespace", [PASSED_THROUGH])
@test("TLSRouteTerminateSimpleSameNamespace", [TERMINATED])
@test("TLSRouteMixedTerminationSameNamespace", [PASSED_THROUGH, TERMINATED])
def forwards_tls(case: Case, names: list[tuple[str, str]]) -> None:
    attached(case, 1)
    for name, expected in names:
        Port(case, case.only("Gateway"), "tls", server_name=name).answers("", expected)


@test("TLSRouteHostnameIntersection")
def serves_only_common_names(case: Case) -> None:
    accepted(case)
    for gateway in case.names("Gateway"):
        port = Port(case, gateway, "https")
        port.answers("GET /; Host: abc.example.com", "status=200; pod=tls-backend")
        if "exact" not in gateway:
            port.answers("GET /; Host: other.example.com", "status=200; pod=tls-backend-2")
        port.rejects(f"GET /; Host: unmatched.{'org' if 'empty' in gateway else 'com'}")


@test("TLSRouteListenerPassthroughSupportedKinds", "ResolvedRefs=False/InvalidRouteKinds")
@test("TLSRouteListenerTerminateSupportedKinds", "Accepted=True/Accepted")
def supports_tls_routes(case: Case, condition: str) -> None:
    listeners(case, "Gateway", case.only("Gateway"), f"{condition}; kinds=TLSRoute; attachedRoutes=0")


@test("TLSRouteListenerTerminateNotSupported", "TLSRouteModeTerminate", "UnsupportedValue")
@test("TLSRouteListenerMixedTerminationNotSupported", "TLSRouteModeMixed", "ProtocolConflict")
def refuses_an_unsupported_mode(case: Case, feature: str, reason: str) -> None:
    if {"name": feature} in case.get("GatewayClass", f"/{case.suite.gateway_class}")["status"].get("supportedFeatures", []):
        raise Skip(f"it applies only to a class whose supportedFeatures lack {feature}")
    listeners(case, "Gateway", case.only("Gateway"), f"Accepted=False/{reason}; attachedRoutes=0")
