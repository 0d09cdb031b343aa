"""Steps that send traffic through a Gateway."""

import collections
import contextlib
import dataclasses
import socket
import ssl
import urllib.parse
import uuid

import probes
import status
from case import Case, Failure, equal, items, require
from probes import Answer, Request

PROBES = {"http": probes.http1, "https": probes.http1, "h2c": probes.h2c, "grpc": probes.grpc, "websocket": probes.websocket,
          "tcp": probes.tcp, "tls": probes.tcp, "udp": probes.udp}
GRPC_SERVICE = "gateway_api_conformance.echo_basic.grpcecho.GrpcEcho"
DEFAULT_PORTS = {"http": 80, "https": 443}
IN_A_ROW = 3
# Shares may be random, so a sample outside the tolerance is drawn again.
SAMPLE, TOLERANCE, SAMPLES = 500, 0.05, 5


def check_location(scheme: str, request: Request, answer: Answer, wanted: dict[str, str]) -> None:
    text = answer.headers.get("location", "")
    require(text, "the redirect has no Location")
    location = urllib.parse.urlsplit(urllib.parse.urljoin(f"{scheme}://{request.host}{request.path}", text))
    equal(f"the scheme of {text!r}", location.scheme, wanted.get("location-scheme", scheme))
    equal(f"the host of {text!r}", location.hostname, wanted.get("location-host", location.hostname))
    equal(f"the path of {text!r}", location.path, wanted.get("location-path", request.path))
    default = DEFAULT_PORTS[location.scheme]
    equal(f"the port of {text!r}", location.port or default, int(wanted.get("location-port", default)))


def check_header(verb: str, field: str, answer: Answer) -> None:
    """`lists` is `gets` for a set of values in any order, with alternatives separated by `|`."""
    name, _, value = field.partition(": ")
    is_at_backend = verb.startswith("sees")
    require(answer.seen or not is_at_backend, "no backend answered")
    actual = (answer.seen["headers"] if is_at_backend else answer.headers).get(name.lower())
    what = f"{name} {'at the backend' if is_at_backend else 'in the response'}"
    if verb == "lists":
        members = set((actual or "").replace(" ", "").split(","))
        require(members in [set(choice.split(",")) for choice in value.split("|")], f"{what} is {actual!r}, not {value}")
    else:
        equal(what, actual, None if verb.endswith("-no") else value)


def check(scheme: str, request: Request, answer: Answer, expected: str) -> None:
    wanted, has_changed_headers = {}, False
    for item in items(expected):
        verb, _, field = item.partition(" ")
        key, _, value = item.partition("=")
        if verb in ("sees", "sees-no", "gets", "gets-no", "lists"):
            check_header(verb, field, answer)
            has_changed_headers |= verb.startswith("sees")
        elif key in ("status", "code"):
            require(answer.status in value.split("|"), f"{key} is {answer.status} from {answer.deployment() or 'the gateway'}, not {value}")
        elif key == "pod":
            equal("the backend", answer.deployment(), value)
        elif key in ("sees-sni", "sees-client"):
            equal(key, answer.seen.get(key.removeprefix("sees-")), value or None)
        elif key in ("sees-path", "sees-host", "location-scheme", "location-host", "location-port", "location-path"):
            wanted[key] = value
        else:
            raise Failure(f"unknown expectation {item!r}")
    if answer.status.startswith("30"):
        check_location(scheme, request, answer, wanted)
    elif answer.status in ("200", "OK") and request.method not in ("HEAD", "OPTIONS"):
        for part in ("method", "path", "host"):
            equal(f"the {part} at the backend", answer.seen.get(part), wanted.get(f"sees-{part}", getattr(request, part)))
        if not has_changed_headers:
            for name, value in request.headers.items():
                check_header("sees", f"{name}: {value}", answer)


@dataclasses.dataclass
class Port:
    """A port of a Gateway, by default that of its first listener. Every request has a connection of its own."""

    case: Case
    gateway: str
    protocol: str = "http"
    port: int | None = None
    # By default the request's host.
    server_name: str | None = None
    client_certificate: str | None = None

    def __post_init__(self):
        gateway = status.has(self.case, "Gateway", self.gateway, "address=any")
        self.address = gateway["status"]["addresses"][0]["value"]
        self.port = self.port or gateway["spec"]["listeners"][0]["port"]

    def describe(self, text: str) -> str:
        tls = [self.server_name and f"SNI {self.server_name}", self.client_certificate]
        return ", ".join(filter(None, [f"{self.protocol} to {self.gateway} at {self.address}:{self.port}", *tls, text]))

    def parse(self, text: str) -> Request:
        first, *fields = items(text)
        headers = dict(field.split(": ", 1) for field in fields)
        method, _, path = (f"POST /{GRPC_SERVICE}/{first}" if self.protocol == "grpc" else first).partition(" ")
        authority = self.address if self.port in DEFAULT_PORTS.values() else f"{self.address}:{self.port}"
        return Request(method, path, headers.pop("Host", authority), headers)

    def send(self, request: Request) -> Answer:
        with contextlib.ExitStack() as stack:
            is_udp = self.protocol == "udp"
            connection = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM if is_udp else socket.SOCK_STREAM))
            connection.settimeout(1 if is_udp else self.case.suite.timeout)
            connection.connect((self.address, self.port))
            if not is_udp:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.protocol in ("https", "tls"):
                folder = self.case.suite.certificates
                context = ssl.create_default_context(cafile=folder / "ca.crt")
                if name := self.client_certificate:
                    context.load_cert_chain(folder / f"{name}.crt", folder / f"{name}.key")
                connection = stack.enter_context(context.wrap_socket(connection, server_hostname=self.server_name or request.host))
            return PROBES[self.protocol](connection, request)

    def answers(self, text: str, expected: str) -> None:
        """`{unique}` in a request differs for each attempt."""
        def attempt():
            request = self.parse(text.replace("{unique}", uuid.uuid4().hex))
            check("https" if self.protocol == "https" else "http", request, self.send(request), expected)

        self.case.eventually(self.describe(text), attempt, IN_A_ROW)

    def routes(self, host: str, path: str, version: int | None) -> None:
        """A GET reaches that version of infra-backend, or with None gets 404."""
        self.answers(f"GET {path}; Host: {host}", f"status=200; pod=infra-backend-v{version}" if version else "status=404")

    def rejects(self, text: str = "") -> None:
        """The Gateway ends the connection. Silence, or a certificate that the client refuses, does not count."""
        def attempt():
            try:
                answer = self.send(self.parse(text))
            except ssl.SSLCertVerificationError:
                raise
            except (ConnectionError, ssl.SSLError):
                return
            raise Failure(f"{answer.deployment() or 'the gateway'} answered {answer.status}")

        self.case.eventually(f"rejection of {self.describe(text)}", attempt, IN_A_ROW)

    def sample(self, text: str, size: int = SAMPLE) -> list[Answer]:
        """Every request must reach a backend."""
        try:
            answers = [self.send(self.parse(text)) for _ in range(size)]
        except OSError as error:
            raise Failure(f"{self.describe(text)}: one of {size} requests failed: {error}") from error
        failed = collections.Counter(answer.status for answer in answers if not answer.seen)
        require(not failed, f"{self.describe(text)}: statuses of requests that reached no backend: {dict(failed)}")
        return answers

    def shares(self, text: str, wanted: dict[str, float]) -> None:
        used = {name for name, share in wanted.items() if share}
        self.case.eventually(self.describe(text), lambda: equal("the set of backends", {one.deployment() for one in self.sample(text, 30)}, used))
        for _ in range(SAMPLES):
            counts = collections.Counter(answer.deployment() for answer in self.sample(text))
            equal(f"{self.describe(text)}: the set of backends", set(counts), used)
            if all(abs(counts[name] / SAMPLE - share) <= TOLERANCE for name, share in wanted.items()):
                return
        raise Failure(f"{self.describe(text)}: {dict(counts)} does not match {wanted}")
