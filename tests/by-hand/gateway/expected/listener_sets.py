"""Model-written expectations for ListenerSets. Lists follow the order of the manifest."""

from case import Case
from status import ACCEPTED, PROGRAMMED, SERVING, accepted, has, listeners, ready, route
from traffic import Port

from .registry import test

INVALID = "Accepted=False/ListenersNotValid; Programmed=False/ListenersNotValid"


def counts_sets(case: Case, count: int) -> None:
    ready(case)
    has(case, "Gateway", case.only("Gateway"), f"attachedListenerSets={count}")


def counts_routes(case: Case, own: list[int], *sets: list[int]) -> None:
    """Checks `attachedRoutes` of each listener of the Gateway and of its sets."""
    def serving(counts):
        return [f"{SERVING}; kinds=HTTPRoute; attachedRoutes={count}" for count in counts]

    counts_sets(case, len(sets))
    listeners(case, "Gateway", case.only("Gateway"), serving(own))
    for name, counts in zip(case.names("ListenerSet"), sets, strict=True):
        has(case, "ListenerSet", name, PROGRAMMED)
        listeners(case, "ListenerSet", name, serving(counts))


def serves(case: Case, hosts: list[str], paths: dict[str, str]) -> None:
    """Each path has a character for each host: the version of the backend, or `-` for 404."""
    port = Port(case, case.only("Gateway"))
    for path, versions in paths.items():
        for host, version in zip(hosts, versions, strict=True):
            port.routes(f"{host}.com", path, None if version == "-" else int(version))


@test("ListenerSetDefaultNotAllowed", [False])
@test("ListenerSetAllowedNamespaceNone", [False])
@test("ListenerSetAllowedNamespaceSame", [True, False])
@test("ListenerSetAllowedNamespaceSelector", [True, False])
def the_gateway_chooses_sets(case: Case, allowed: list[bool]) -> None:
    for name, is_allowed in zip(case.names("ListenerSet"), allowed, strict=True):
        if is_allowed:
            has(case, "ListenerSet", name, "Accepted=True/Accepted; Programmed=True/Programmed")
            listeners(case, "ListenerSet", name, SERVING)
        else:
            has(case, "ListenerSet", name, "Accepted=False/NotAllowed; Programmed=False/NotAllowed")
    counts_sets(case, sum(allowed))


@test("ListenerSetAllowedRoutesNamespaces")
def listeners_choose_routes(case: Case) -> None:
    counts_routes(case, [0], [3, 1, 1], [1])
    for name in case.names("Route"):
        route(case, name, "Accepted=False/NotAllowedByListeners" if name.endswith("in-gateway-namespace") else ACCEPTED)
    serves(case, [f"listener-set-listener-allowed-routes-{name}" for name in ("all", "same", "selector", "cross-ns-same")], {
        "/route-in-same-namespace": "11--", "/route-in-selected-namespace": "2-2-", "/route-not-in-selected-namespace": "3---",
        "/route-in-listenerset-namespace": "---1", "/route-in-gateway-namespace": "----"})


@test("ListenerSetAllowedRoutesSupportedKinds")
def kinds_must_suit_the_protocol(case: Case) -> None:
    ready(case)
    listeners(case, "ListenerSet", case.only("ListenerSet"), "ResolvedRefs=False/InvalidRouteKinds; kinds=none; attachedRoutes=0")


@test("ListenerSetDualParentRefIndependence")
def parents_are_independent(case: Case) -> None:
    counts_routes(case, [1], [2])
    both, one = case.names("Route")
    route(case, both, ACCEPTED)
    route(case, one, ACCEPTED, case.only("ListenerSet"))
    route(case, one, "Accepted=False/NoMatchingParent", case.only("Gateway"))
    serves(case, ["ls-dual", "gw-dual"], {"/dualboth": "11", "/dualone": "2-"})


@test("ListenerSetGatewayParentSectionNameNotFound")
def a_sets_listener_is_no_section_of_the_gateway(case: Case) -> None:
    counts_routes(case, [0], [1])
    route(case, "route-via-listenerset", ACCEPTED)
    route(case, "route-via-gateway", "Accepted=False/NoMatchingParent")
    serves(case, ["ls-section-name", "gw-section"], {"/goodsection": "1-", "/badsection": "--"})


@test("ListenerSetRouteStatusScopedToParentRef")
def status_names_only_the_parent(case: Case) -> None:
    counts_routes(case, [1], [1])
    accepted(case)
    serves(case, ["gw-parentref", "listenerset-parentref"], {"/gwonly": "1-", "/lsonly": "-2"})


@test("ListenerSetHTTPRouting")
def routes_stay_with_their_parent(case: Case) -> None:
    counts_routes(case, [3, 2], [3, 2], [2, 2])
    accepted(case)
    first, second = "listener-set-http-routing-1", "listener-set-http-routing-2"
    serves(case, [f"{owner}-listener-{number}" for owner in ("gateway", first, second) for number in (1, 2)], {
        "/route": "111111", "/gateway-route": "22----", "/gateway-section-route": "3-----",
        f"/{first}-route": "--22--", f"/{first}-section-route": "--3---", f"/{second}-route": "----22"})


@test("ListenerSetHostnameConflict", "HostnameConflict")
@test("ListenerSetProtocolConflict", "ProtocolConflict")
def the_first_listener_wins(case: Case, reason: str) -> None:
    lost = f"Accepted=False; Programmed=False; Conflicted=True/{reason}"
    for name, expected in zip(case.names("ListenerSet"), ([SERVING, lost, SERVING], [lost], [SERVING, lost], [lost]), strict=True):
        has(case, "ListenerSet", name, "Accepted=True; Programmed=True/Programmed" if SERVING in expected else INVALID)
        listeners(case, "ListenerSet", name, expected)
    counts_sets(case, 2)


@test("ListenerSetReferenceGrant")
def a_set_needs_its_own_grant(case: Case) -> None:
    ready(case)
    granted, other = case.names("ListenerSet")
    has(case, "ListenerSet", granted, PROGRAMMED)
    listeners(case, "ListenerSet", granted, "ResolvedRefs=True")
    has(case, "ListenerSet", other, INVALID)
    listeners(case, "ListenerSet", other, "ResolvedRefs=False/RefNotPermitted")
