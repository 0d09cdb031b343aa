"""Model-written expectations for the extended features of HTTPRoute and GRPCRoute."""

from case import Case, Failure, Skip, equal, require
from status import accepted, ready, refused, route
from traffic import SAMPLE, SAMPLES, TOLERANCE, Port

from .registry import PLAIN, SECURE, test

FIRST = "status=200; pod=infra-backend-v1"


@test("GRPCRouteNamedRule")
def named_grpc_rules(case: Case) -> None:
    accepted(case)
    for version, method in enumerate(("Echo", "EchoTwo"), 1):
        Port(case, PLAIN, "grpc").answers(method, f"code=OK; pod=grpc-infra-backend-v{version}")


@test("HTTPRouteDisallowedKind", "NotAllowedByListeners")
@test("HTTPRouteInvalidParentRefNotMatchingListenerPort", "NoMatchingParent")
@test("HTTPRouteInvalidParentRefSectionNameNotMatchingPort", "NoMatchingParent")
def does_not_attach(case: Case, reason: str) -> None:
    ready(case)
    refused(case, reason)
    route(case, case.only("Route"), "ResolvedRefs=True")


@test("HTTPRouteListenerPortMatching")
def attaches_by_port(case: Case) -> None:
    accepted(case)
    for number, host, version in ((80, "foo.com", 1), (8080, "foo.com:8080", 2), (8080, "bar.com:8080", 2),
                                  (8090, "foo.com:8090", 3), (8090, "bar.com:8090", None)):
        Port(case, case.only("Gateway"), port=number).routes(host, "/", version)


@test("HTTPRouteRedirectPortAndScheme")
def redirects(case: Case) -> None:
    accepted(case)
    # The filter's scheme and port, and those of the Location.
    for port, redirections in (
        (Port(case, PLAIN), ["nil nil http 80", "nil 80 http 80", "nil 8080 http 8080",
                             "https nil https 443", "https 443 https 443", "https 8443 https 8443"]),
        (Port(case, case.only("Gateway")), ["nil nil http 8080", "nil 80 http 80", "https nil https 443"]),
        (Port(case, SECURE, "https"), ["nil nil https 443", "nil 443 https 443", "nil 8443 https 8443",
                                       "http nil http 80", "http 80 http 80", "http 8080 http 8080"]),
    ):
        host = "; Host: example.org" if port.protocol == "https" else ""
        for scheme, number, new_scheme, new_number in map(str.split, redirections):
            port.answers(f"GET /scheme-{scheme}-and-port-{number}{host}",
                         f"status=302; location-host=example.org; location-scheme={new_scheme}; location-port={new_number}")


@test("HTTPRouteRequestHeaderModifierBackendWeights")
def each_backend_has_its_own_filter(case: Case) -> None:
    accepted(case)
    port = Port(case, PLAIN)
    port.answers("GET /", "status=200")
    pairs = {(answer.deployment(), answer.seen["headers"].get("backend")) for answer in port.sample("GET /", 100)}
    equal("the set of backends and their headers", pairs, {(name, name) for name in ("infra-backend-v1", "infra-backend-v2")})


def reaches_the_primary(port: Port, path: str) -> None:
    if "modify" in path:
        port.answers(f"GET {path}; X-Header-Remove: gone; X-Header-Add-Append: first",
                     f"{FIRST}; sees-no X-Header-Remove; sees X-Header-Add: header-val-1; "
                     "sees X-Header-Add-Append: first,header-val-2; sees X-Header-Set: set-overwrites-values")
    else:
        port.answers(f"GET {path}", FIRST)


def copies(case: Case, version: int, path: str) -> int:
    return case.logs(f"infra-backend-v{version}").splitlines().count(path)


@test("HTTPRouteRequestMirror", ["/mirror", "/mirror-and-modify-headers"], [2])
@test("HTTPRouteRequestMultipleMirrors", ["/multi-mirror", "/multi-mirror-and-modify-request-headers"], [2, 3])
def mirrors(case: Case, paths: list[str], versions: list[int]) -> None:
    accepted(case)
    for path in paths:
        reaches_the_primary(Port(case, PLAIN), path)

    def have_copies():
        for path in paths:
            for version in versions:
                require(copies(case, version, path), f"infra-backend-v{version} got no copy of {path}")

    case.eventually("mirrors", have_copies)


@test("HTTPRouteRequestPercentageMirror")
def mirrors_a_share(case: Case) -> None:
    accepted(case)
    port = Port(case, PLAIN)
    for path, wanted in (("/percent-mirror", 0.2), ("/percent-mirror-fraction", 0.5), ("/percent-mirror-and-modify-headers", 0.35)):
        reaches_the_primary(port, path)
        for number in range(SAMPLES):
            port.sample(f"GET {path}/{number}")
            share = copies(case, 2, f"{path}/{number}") / SAMPLE
            if abs(share - wanted) <= TOLERANCE:
                break
        else:
            raise Failure(f"the mirror got {share} of the requests for {path}, not {wanted}")


@test("HTTPRouteRetry")
def retries(case: Case) -> None:
    if "retry" not in case.objects("Route")[0]["spec"]["rules"][0]:
        raise Skip("these CRDs drop the field retry, which is in the experimental channel")
    accepted(case)
    table = [("500-attempts-3", 500, 2, 200), ("500-attempts-3", 500, 4, 500), ("500-attempts-3", 503, 2, 503)]
    for code in (500, 502, 503, 504):
        table += [("all-attempts-2", code, 1, 200), ("all-attempts-2", code, 3, code)]
    for rule, code, failures, result in table:
        Port(case, PLAIN).answers(f"GET /retry/code-{rule}?code={code}&failures={failures}&id={{unique}}", f"status={result}")


@test("HTTPRouteCORS")
def cors(case: Case) -> None:
    accepted(case)
    port = Port(case, PLAIN)
    both = "x-header-1,x-header-2"

    def fields(wanted):
        names = {f"access-control-{key.replace('_', '-')}": value for key, value in wanted.items()}
        return "; ".join(f"lists {name}: {value}" if value else f"gets-no {name}" for name, value in names.items())

    def preflight(path, origin, method, status="200|204", **wanted):
        asked = "; Access-Control-Request-Headers: x-header-1, x-header-2" if "allow_headers" in wanted else ""
        port.answers(f"OPTIONS {path}; Origin: {origin}; Access-Control-Request-Method: {method}{asked}", f"status={status}; {fields(wanted)}")

    def actual(request, origin, **wanted):
        port.answers(f"{request}; Origin: {origin}", f"{FIRST}; {fields(wanted)}")

    for origin in ("https://www.foo.com", "https://www.bar.com", "https://deep.www.bar.com"):
        preflight("/cors-1", origin, "GET", allow_origin=origin, allow_methods="GET,OPTIONS", allow_headers=both,
                  expose_headers="x-header-3,x-header-4", max_age="3600", allow_credentials="true")
        actual("GET /cors-1; Access-Control-Request-Method: GET", origin, allow_origin=origin)
    preflight("/cors-1", "https://foobar.com", "GET", "200|204|403", allow_origin=None)
    actual("GET /cors-1", "https://foobar.com", allow_origin=None)
    origin = "https://www.foo.com"
    preflight("/cors-2", origin, "POST", allow_origin=origin, allow_methods="POST|*", allow_credentials=None)
    for origin in ("https://foobar.com", "https://foobar.com:12345"):
        preflight("/cors-wildcard-origin", origin, "PUT", allow_origin=f"{origin}|*", allow_methods="PUT", allow_credentials=None)
        actual("PUT /cors-wildcard-origin", origin, allow_origin=f"{origin}|*", allow_credentials=None)
    path, origin = "/cors-wildcard-methods-headers", "https://other.foo.com"
    preflight(path, origin, "PUT", allow_origin=origin, allow_methods="PUT", allow_headers=both, allow_credentials="true")
    preflight(f"{path}-unauth", origin, "PUT", allow_origin=f"{origin}|*", allow_methods="PUT|*", allow_headers=f"{both}|*",
              allow_credentials=None)
    actual(f"GET {path}; Cookie: a=b", origin, allow_origin=origin, allow_credentials="true")
    actual(f"GET {path}-unauth; Cookie: a=b", origin, allow_origin=origin, allow_credentials=None)
