"""The Secrets and ConfigMaps that upstream's suite generates."""

import pathlib

from case import manifest
from sandbox import run

BACKEND = "DNS:abc.example.com,DNS:other.example.com,URI:spiffe://abc.example.com/test-identity"
FRONTEND = "DNS:example.org,DNS:second-example.org,DNS:unknown-example.org,DNS:https-listener.org,DNS:*.wildcard.org"
# Name: issuer and subject names. Clients trust only `ca`.
LEAVES = {
    "frontend": ("ca", FRONTEND),
    "backend": ("ca", BACKEND),
    "terminate": ("ca", "DNS:tls.example.com"),
    "gateway": ("ca", "DNS:gateway.test"),
    "default-client": ("default-ca", "DNS:client.test"),
    "port-client": ("port-ca", "DNS:client.test"),
}
SECRETS = {
    "gateway-conformance-web-backend/certificate": "frontend",
    "tls-validity-checks-certificate": "frontend",
    "tls-checks-certificate": "backend",
    "tls-passthrough-checks-certificate": "backend",
    "gateway-conformance-app-backend/tls-passthrough-checks-certificate": "backend",
    "tls-terminate-checks-certificate": "terminate",
    "tls-checks-client-certificate": "gateway",
}
CONFIG_MAPS = {
    "tls-checks-ca-certificate": "ca",
    "mismatch-ca-certificate": "port-ca",
    "tls-validity-checks-ca-certificate": "default-ca",
    "tls-validity-checks-per-port-ca-certificate": "port-ca",
    "gateway-conformance-web-backend/web-backend-cm": "default-ca",
}


def generate(directory: pathlib.Path) -> list[dict]:
    """Writes NAME.crt and NAME.key, and returns the objects that hold them."""
    def issue(name, *options):
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={name}",
            "-keyout", f"{name}.key", "-out", f"{name}.crt", *options, cwd=directory)

    def read(file):
        return (directory / file).read_text()

    directory.mkdir()
    for name in set(CONFIG_MAPS.values()):
        issue(name, "-addext", "keyUsage=critical,keyCertSign")
    for name, (issuer, names) in LEAVES.items():
        issue(name, "-CA", f"{issuer}.crt", "-CAkey", f"{issuer}.key", "-addext", f"subjectAltName={names}",
              "-addext", "basicConstraints=critical,CA:FALSE")
    return [
        *(manifest("Secret", name, type="kubernetes.io/tls", stringData={"tls.crt": read(f"{leaf}.crt"), "tls.key": read(f"{leaf}.key")})
          for name, leaf in SECRETS.items()),
        *(manifest("ConfigMap", name, data={"ca.crt": read(f"{issuer}.crt")}) for name, issuer in CONFIG_MAPS.items()),
    ]
