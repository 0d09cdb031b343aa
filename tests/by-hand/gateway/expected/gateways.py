"""Model-written expectations for a Gateway's addresses, listeners and client certificates."""

from case import STATIC_ADDRESS, Case, require
from status import ACCEPTED, SERVING, accepted, has, listeners, ready
from traffic import Port

from .registry import SECURE, test

NO_AUTHORITY = "Accepted=False/NoValidCACertificate; Programmed=False; ResolvedRefs=False/"


@test("GatewayFrontendClientCertificateValidation", False)
@test("GatewayFrontendClientCertificateValidationInsecureFallback", True)
def verifies_clients(case: Case, is_optional: bool) -> None:
    gateway = case.only("Gateway")
    accepted(case)
    if is_optional:
        has(case, "Gateway", gateway, "InsecureFrontendValidationMode=True/ConfigurationChanged")
    for number, host, version, trusted, foreign in ((443, "example.org", 1, "default-client", "port-client"),
                                                    (8443, "second-example.org", 2, "port-client", "default-client")):
        for certificate in (trusted, foreign, None):
            port = Port(case, gateway, "https", number, client_certificate=certificate)
            if is_optional or certificate == trusted:
                port.routes(host, "/", version)
            else:
                port.rejects(f"GET /; Host: {host}")


@test("GatewayFrontendInvalidDefaultClientCertificateValidation")
def a_missing_authority_closes_only_https(case: Case) -> None:
    gateway = case.only("Gateway")
    listeners(case, "Gateway", gateway, {"http": SERVING, "https": f"{NO_AUTHORITY}InvalidCACertificateRef"})
    Port(case, gateway, port=80).routes("example.org", "/", 1)
    Port(case, gateway, "https", 443).rejects("GET /; Host: example.org")


@test("GatewayInvalidFrontendClientCertificateValidation")
def a_bad_authority_closes_only_its_port(case: Case) -> None:
    reasons = ("InvalidCACertificateRef", "InvalidCACertificateKind", "RefNotPermitted")
    listeners(case, "Gateway", case.only("Gateway"), [SERVING, *(NO_AUTHORITY + reason for reason in reasons)])


@test("GatewayHTTPListenerIsolation")
def only_the_narrowest_listener_serves(case: Case) -> None:
    accepted(case)
    paths = {"bar.com": "/empty-hostname", "bar.example.com": "/wildcard-example-com",
             "bar.foo.example.com": "/wildcard-foo-example-com", "abc.foo.example.com": "/abc-foo-example-com"}
    for gateway in case.names("Gateway"):
        port = Port(case, gateway)
        for host, own in paths.items():
            for path in paths.values():
                port.routes(host, path, 1 if path == own else None)


@test("HTTPRouteHTTPSListenerDetectMisdirectedRequests")
def the_host_must_belong_to_the_handshakes_listener(case: Case) -> None:
    accepted(case)
    # Host: its listener, and the version of its backend.
    hosts = {"example.org": ("any", 1), "unknown-example.org": ("any", None), "second-example.org": ("second", 2),
             "third-example.wildcard.org": ("wildcard", 3), "fifth-example.wildcard.org": ("wildcard", 3),
             "fourth-example.wildcard.org": ("fourth", 1)}
    path = "/detect-misdirected-requests"
    for server_name, (selected, _) in hosts.items():
        port = Port(case, SECURE, "https", server_name=server_name)
        for host, (listener, version) in hosts.items():
            if listener == selected:
                port.routes(host, path, version)
            else:
                port.answers(f"GET {path}; Host: {host}", "status=421")


@test("GatewayInfrastructure")
def generated_objects_carry_its_metadata(case: Case) -> None:
    ready(case)
    gateway = case.get("Gateway", case.only("Gateway"))
    selector = f"gateway.networking.k8s.io/gateway-name={gateway['metadata']['name']}"
    generated = [one["metadata"] for kind in ("ServiceAccount", "Pod", "Service") for one in case.select(kind, selector)]
    require(generated, f"no ServiceAccount, Pod or Service has the label {selector}")
    for metadata in generated:
        for field, wanted in gateway["spec"]["infrastructure"].items():
            require(wanted.items() <= metadata.get(field, {}).items(), f"{metadata['name']} lacks the {field} {wanted}")


@test("GatewayOptionalAddressValue")
def assigns_an_empty_address(case: Case) -> None:
    ready(case)


@test("GatewayStaticAddresses")
def takes_only_usable_addresses(case: Case) -> None:
    gateway = case.only("Gateway")
    _, unusable, usable = has(case, "Gateway", gateway, "Accepted=False/UnsupportedAddress")["spec"]["addresses"]
    case.patch("Gateway", gateway, spec={"addresses": [unusable, usable]})
    has(case, "Gateway", gateway, "Accepted=True/Accepted; Programmed=False/AddressNotUsable")
    case.patch("Gateway", gateway, spec={"addresses": [usable]})
    has(case, "Gateway", gateway, f"Accepted=True/Accepted; Programmed=True/Programmed; address={STATIC_ADDRESS}")
    listeners(case, "Gateway", gateway, f"{ACCEPTED}; kinds=HTTPRoute; attachedRoutes=0")
