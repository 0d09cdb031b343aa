"""The servers behind both proxies, which record what they receive, and their certificates."""

import contextlib
import dataclasses
import pathlib
import socket
import ssl
import threading
import time
import urllib.parse

from sandbox import run

from ..wire import BACKEND, Message, read_body, read_head

ADDRESS = BACKEND[0]
# The ports of the endpoints of each Service. nginx itself serves the two that speak HTTP/2.
SERVICES = {"web": [9100], "other": [9101], "pair": [9102, 9103], "sso": [9104], "tls": [9105], "h2c": [9106], "h2": [9107],
            "unresponsive": [9108], "empty": []}
SSO = f"http://{ADDRESS}:{SERVICES['sso'][0]}"


@dataclasses.dataclass
class Receipt:
    service: str
    port: int
    request: Message
    # The SNI and the subject of the client's certificate.
    tls: tuple[str | None, str] | None


def create_certificates(folder: pathlib.Path) -> None:
    """Writes NAME.crt and NAME.key. The CA signs all but `stranger`."""
    for name in ("ca", "stranger", "backend", "client", "front"):
        signed = [] if name in ("ca", "stranger") else ["-CA", folder / "ca.crt", "-CAkey", folder / "ca.key",
                                                        "-addext", "basicConstraints=CA:FALSE"]
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={name}.test",
            "-addext", f"subjectAltName=DNS:{name}.test", "-keyout", folder / f"{name}.key", "-out", folder / f"{name}.crt", *signed)


class Applications:
    """A request's query chooses the `status`, and the seconds to `pause` before reading its body. `sso` answers with `X-Verdict`."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.receipts: list[Receipt] = []
        self.server_name: str | None = None
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(folder / "backend.crt", folder / "backend.key")
        self.context.load_verify_locations(folder / "ca.crt")
        self.context.verify_mode = ssl.CERT_OPTIONAL
        self.context.sni_callback = lambda _socket, name, _context: setattr(self, "server_name", name)
        for service in ("web", "other", "pair", "sso", "tls"):
            for port in SERVICES[service]:
                threading.Thread(target=self.accept, args=[service, socket.create_server((ADDRESS, port))], daemon=True).start()
        # The kernel drops further attempts to connect while this queue is full.
        unresponsive = (ADDRESS, SERVICES["unresponsive"][0])
        self.full_queue = socket.create_server(unresponsive, backlog=0), socket.create_connection(unresponsive)

    def accept(self, service: str, server: socket.socket) -> None:
        while True:
            threading.Thread(target=self.serve, args=[service, server.accept()[0]], daemon=True).start()

    def serve(self, service: str, connection: socket.socket) -> None:
        tls, receipts = None, self.receipts
        with contextlib.suppress(EOFError, OSError):
            if service == "tls":
                connection = self.context.wrap_socket(connection, server_side=True)
                tls = self.server_name, str((connection.getpeercert() or {}).get("subject"))
            with connection, connection.makefile("rb") as stream:
                request = read_head(stream)
                query = dict(urllib.parse.parse_qsl(request.start[1].partition("?")[2]))
                time.sleep(float(query.get("pause", 0)))
                request.body = read_body(stream, request.headers, False)
                if request.body is None:
                    return
                receipts.append(Receipt(service, connection.getsockname()[1], request, tls))
                status, fields = query.get("status", "200"), ""
                if service == "sso":
                    status = request.headers.get("x-verdict", ["200"])[0]
                    fields = "X-User: ann\r\nX-Other: 1\r\nSet-Cookie: session=1\r\nWWW-Authenticate: Bearer\r\n"
                elif "location" in query:
                    fields = f"Location: {query['location']}\r\n"
                elif "padding" in query:
                    fields = f"X-Padding: {'a' * int(query['padding'])}\r\n"
                elif "grant" in query:
                    fields = "Access-Control-Allow-Origin: https://own.test\r\n"
                connection.sendall(f"HTTP/1.1 {status} X\r\n{fields}Connection: close\r\nContent-Length: 0\r\n\r\n".encode())
