"""Asks one proxy about one host, and describes what the client and the applications saw."""

import concurrent.futures
import contextlib
import dataclasses
import email.utils
import re
import socket
import ssl
import threading
import time
from collections.abc import Callable

from ..wire import STRANGER, Message, read_response
from .applications import Applications, Receipt

# By aspect.
Observation = dict[str, object]
# Each hop chooses these for itself.
PER_HOP = {"connection", "keep-alive", "content-length", "transfer-encoding", "date", "server"}
# Below the shortest default timeout, and above three attempts of one second.
PROMPT_SECONDS = 4.5


@dataclasses.dataclass
class Site:
    address: str
    host: str
    applications: Applications

    def send(self, request: str, fields: tuple[str, ...] = (), body: bytes = b"", client: str = STRANGER) -> tuple[Message, str | None]:
        """`request` is `[https] METHOD TARGET`. Returns the response, and the name in the server's certificate."""
        *is_tls, method, target = request.split(" ")
        connection, name = socket.create_connection((self.address, 443 if is_tls else 80), 20, (client, 0)), None
        if is_tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            connection = context.wrap_socket(connection, server_hostname=self.host)
            found = re.search(rb"(front|backend)\.test", connection.getpeercert(True) or b"")
            name = found[0].decode() if found else "other"
        if body and "Transfer-Encoding: chunked" in fields:
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (len(body), body)
        elif body:
            fields = (*fields, f"Content-Length: {len(body)}")

        def upload() -> None:
            with contextlib.suppress(OSError):
                connection.sendall(body)

        with connection, connection.makefile("rb") as stream:
            connection.sendall("\r\n".join([f"{method} {target} HTTP/1.1", f"Host: {self.host}", *fields, "", ""]).encode())
            # A proxy may answer before it has the body. The pause keeps nginx from finding a whole chunked
            # body behind the head.
            if body:
                threading.Timer(0.1, upload).start()
            return read_response(stream, method), name

    def receiver(self, *fields: str) -> tuple[Receipt, Message]:
        self.applications.receipts = []
        response, _ = self.send("GET /", fields)
        return self.applications.receipts[-1], response


Probe = Callable[[Site], Observation]


def describe_cookie(text: str) -> list[str]:
    """Leaves out the value, which is each proxy's own, and gives an expiry as the minutes from now."""
    pair, *attributes = (part.strip() for part in text.split(";"))
    for number, attribute in enumerate(attributes):
        if attribute.startswith("Expires="):
            end = email.utils.parsedate_to_datetime(attribute.removeprefix("Expires="))
            attributes[number] = f"Expires in {round((end.timestamp() - time.time()) / 60)} minutes"
    return [pair.partition("=")[0], *sorted(attributes)]


def describe_receipt(receipt: Receipt) -> Observation:
    role, request = "auth" if receipt.service == "sso" else "request", receipt.request
    found: Observation = {f"{role} {name}": values for name, values in request.headers.items() if name not in PER_HOP}
    if identifier := request.headers.get("x-request-id"):
        found[f"{role} x-request-id"] = re.sub("^[0-9a-f]{32}$", "random", identifier[0])
    return found | {f"{role} line": request.start[:2], f"{role} body": len(request.body or b""), f"{role} TLS": receipt.tls,
                    f"{role} is chunked": "transfer-encoding" in request.headers}


def ask(status: int, request: str = "GET /", *fields: str, body: bytes = b"", client: str = STRANGER) -> tuple[str, Probe]:
    """One request, to which nginx must answer with `status`, so that two broken setups do not count as equal."""
    def probe(site: Site) -> Observation:
        receipts: list[Receipt] = []
        site.applications.receipts, started = receipts, time.monotonic()
        response, certificate = site.send(request, fields, body, client)
        found: Observation = {"verdict": " ".join([response.start[1], *(receipt.service for receipt in receipts)]), "expected": status,
                              "certificate": certificate}
        if response.start[1] == "504":
            found["is prompt"] = time.monotonic() - started < PROMPT_SECONDS
        # The type is that of the proxy's own page, because the applications send none.
        found |= {f"response {name}": values for name, values in response.headers.items() if name not in {*PER_HOP, "content-type"}}
        found["response set-cookie"] = [describe_cookie(text) for text in response.headers.get("set-cookie", [])]
        for receipt in receipts:
            found |= describe_receipt(receipt)
        return found

    return ", ".join([request, *fields, *([] if client == STRANGER else [f"from {client}"])]), probe


def burst(count: int, client: str = STRANGER) -> tuple[str, Probe]:
    """Requests at one moment, each of which stays open for a while."""
    def probe(site: Site) -> Observation:
        with concurrent.futures.ThreadPoolExecutor(count) as pool:
            statuses = pool.map(lambda _: site.send("GET /?pause=1", client=client)[0].start[1], range(count))
        return {"statuses": " ".join(sorted(statuses))}

    return f"{count} at once from {client}", probe


def share(*fields: str) -> tuple[str, Probe]:
    """The canary's share of the requests in quarters. Chance moves it by an eighth less than once in a million runs."""
    def probe(site: Site) -> Observation:
        services = [site.receiver(*fields)[0].service for _ in range(400)]
        count = services.count("other")
        return {"share": {0: "none", len(services): "all"}.get(count, f"{round(4 * count / len(services))}/4")}

    return ", ".join(["the canary's share", *fields]), probe


def stickiness(*fields: str) -> tuple[str, Probe]:
    """Whether clients that return with their cookie, and with `fields`, reach their first endpoint."""
    def probe(site: Site) -> Observation:
        stays, renewals, ports = set(), set(), set()
        for _ in range(40):
            first, response = site.receiver()
            cookies = [f"Cookie: {text.partition(';')[0]}" for text in response.headers.get("set-cookie", [])]
            second, response = site.receiver(*cookies, *fields)
            stays.add(first.port == second.port)
            renewals.add(first.port == second.port and "set-cookie" in response.headers)
            ports.add(first.port)
        return {"always stays": all(stays), "cookie is sent again": any(renewals), "endpoints": sorted(ports)}

    return ", ".join(["returning clients", *fields]), probe


def hashing(request: str, *fields: str) -> tuple[str, Probe]:
    """Whether requests with the same `KEY`, and with another `OTHER`, reach the same endpoint."""
    def probe(site: Site) -> Observation:
        def port(key: int, other: int) -> int:
            first, *rest = (text.replace("KEY", str(key)).replace("OTHER", str(other)) for text in (request, *fields))
            site.applications.receipts = []
            site.send(first, tuple(rest))
            return site.applications.receipts[-1].port

        ports = [{port(key, other) for other in range(3)} for key in range(40)]
        return {"verdict": "stays" if all(len(one) == 1 for one in ports) else "moves", "expected": "stays",
                "endpoints": sorted(set[int]().union(*ports))}

    return ", ".join([request, *fields]), probe


def at_www(label: str, probe: Probe) -> tuple[str, Probe]:
    """The same probe for the host with `www.` in front."""
    return f"www {label}", lambda site: probe(dataclasses.replace(site, host=f"www.{site.host}"))
