"""Model-written expectations for TLS between a Gateway and its backends."""

from case import Case, manifest
from status import accepted, has, policy
from traffic import Port

from .registry import PLAIN, SECURE, test

VALID = "Accepted=True/Accepted; ResolvedRefs=True/ResolvedRefs"
UNUSABLE = "Accepted=False/NoValidCACertificate; ResolvedRefs=False/"
REACHED = "status=200; pod=tls-backend; sees-sni=abc.example.com"
FAILED = "status=500|502|503"


def get(case: Case, suffix: str, expected: str) -> None:
    Port(case, PLAIN).answers(f"GET /backendtlspolicy{suffix}; Host: abc.example.com", expected)


@test("BackendTLSPolicy")
def verifies_backends(case: Case) -> None:
    accepted(case)
    policy(case, "normative-test", SECURE, VALID)
    for name in case.names("BackendTLSPolicy"):
        policy(case, name, PLAIN, VALID)
    Port(case, SECURE, "https").answers("GET /backendtlspolicy; Host: https-listener.org", REACHED)
    get(case, "", REACHED)
    get(case, "-host-mismatch", FAILED)
    get(case, "-cert-mismatch", FAILED)

    def becomes(is_valid):
        policy(case, "reconcile-test", PLAIN, VALID if is_valid else f"{UNUSABLE}InvalidCACertificateRef")
        get(case, "-reconcile-test", REACHED if is_valid else FAILED)

    data = case.get("ConfigMap", "tls-checks-ca-certificate")["data"]
    reference = {"group": "", "kind": "ConfigMap", "name": "changing-ca"}
    case.patch("BackendTLSPolicy", "reconcile-test", spec={"validation": {"caCertificateRefs": [reference]}})
    becomes(False)
    case.create(manifest("ConfigMap", "changing-ca", data=data))
    becomes(True)
    case.patch("ConfigMap", "changing-ca", data={"ca.crt": ""})
    becomes(False)
    case.patch("ConfigMap", "changing-ca", data=data)
    becomes(True)


@test("BackendTLSPolicyConflictResolution")
def oldest_and_narrowest_win(case: Case) -> None:
    accepted(case)
    for name in case.names("BackendTLSPolicy"):
        policy(case, name, PLAIN, "Accepted=False/Conflicted" if name.endswith("-2") else "Accepted=True/Accepted")
    for name in ("conflicted-without", "conflicted-with", "not-conflicted-with"):
        get(case, f"-{name}-section-name", "status=200; sees-sni=other.example.com")
    get(case, "-not-conflicted-without-section-name", REACHED)


@test("BackendTLSPolicyInvalidCACertificateRef", "InvalidCACertificateRef")
@test("BackendTLSPolicyInvalidKind", "InvalidKind")
def fails_closed(case: Case, reason: str) -> None:
    accepted(case, "Accepted=True")
    for name in case.names("BackendTLSPolicy"):
        policy(case, name, PLAIN, UNUSABLE + reason)
        get(case, f"-{name.split('/')[1]}", FAILED)


@test("BackendTLSPolicyObservedGenerationBump")
def observes_generations(case: Case) -> None:
    name = case.only("BackendTLSPolicy")
    policy(case, name, PLAIN, "Accepted=True")
    case.patch("BackendTLSPolicy", name, spec={"validation": {"hostname": "changed.example.com"}})
    policy(case, name, PLAIN, "Accepted=True; generation rose")


@test("BackendTLSPolicySANValidation")
def verifies_subject_names(case: Case) -> None:
    accepted(case)
    for name in case.names("BackendTLSPolicy"):
        policy(case, name, PLAIN, "Accepted=True/Accepted")
        get(case, f"-{name.split('/')[1]}", FAILED if "mismatch" in name else REACHED)


@test("GatewayTLSBackendClientCertificate")
def presents_a_certificate(case: Case) -> None:
    gateway = case.only("Gateway")
    accepted(case)
    policy(case, case.only("BackendTLSPolicy"), gateway, "Accepted=True")
    has(case, "Gateway", gateway, "ResolvedRefs=True/ResolvedRefs")
    Port(case, gateway).answers("GET /; Host: abc.example.com", "status=200; sees-sni=abc.example.com; sees-client=gateway")


@test("GatewayInvalidTLSBackendConfiguration")
def reports_an_unusable_certificate(case: Case) -> None:
    for name in case.names("Gateway"):
        reason = "RefNotPermitted" if name.endswith("reference-grant") else "InvalidClientCertificateRef"
        has(case, "Gateway", name, f"Accepted=True; ResolvedRefs=False/{reason}")
