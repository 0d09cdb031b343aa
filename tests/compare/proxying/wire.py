"""A client and a backend that send exactly the given bytes. Strings hold one byte in each character."""

import contextlib
import dataclasses
import socket
import ssl
import threading
import time

import h2.connection
import h2.events

BACKEND = ("192.0.2.1", 9000)
STRANGER, TRUSTED_PROXY, ADMINISTRATOR = "192.0.2.10", "192.0.2.11", "192.0.2.12"
OK = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
# In a response: the backend closes the connection, or is silent for PAUSE_SECONDS.
CLOSE, PAUSE = "<close>", "<pause>"
PAUSE_SECONDS = 0.4
SIZED = b'POST /earlier HTTP/1.1\r\nHost: one.test\r\nContent-Length: 9\r\n\r\n\r\n\r\nGET "'
CHUNKED = b'POST /earlier HTTP/1.1\r\nHost: one.test\r\nTransfer-Encoding: chunked\r\n\r\n9\r\n\r\n\r\nGET "\r\n0\r\n\r\n'
# The request that has used the connection before.
EARLIER = {"after another": SIZED, "after chunks": CHUNKED}
DELIVERIES = ["alone", "over TLS", "in pieces", "pipelined", *EARLIER]


@dataclasses.dataclass
class Case:
    name: str
    target: str = "/"
    method: str = "GET"
    host: str | None = "one.test"
    fields: tuple[str, ...] = ()
    body: str = ""
    version: str = "HTTP/1.1"
    response: str = OK
    delivery: str = "alone"
    client: str = STRANGER
    newline: str = "\r\n"

    def request(self) -> bytes:
        host = [] if self.host is None else [f"Host: {self.host}"]
        return self.newline.join([f"{self.method} {self.target} {self.version}", *host, *self.fields, "", self.body]).encode("latin-1")


@dataclasses.dataclass
class Message:
    start: list[str]
    headers: dict[str, list[str]]
    # None if it was cut short.
    body: bytes | None = b""


def read_line(stream) -> str:
    line = stream.readline()
    if not line.endswith(b"\n"):
        raise EOFError
    return line.decode("latin-1").rstrip("\r\n")


def read_fields(stream) -> dict[str, list[str]]:
    fields = {}
    while line := read_line(stream):
        name, _, value = line.partition(":")
        fields.setdefault(name.lower(), []).append(value.strip(" \t"))
    return fields


def read_head(stream) -> Message:
    return Message(read_line(stream).split(" "), read_fields(stream))


def read_body(stream, headers: dict[str, list[str]], ends_at_close: bool) -> bytes | None:
    with contextlib.suppress(EOFError, ConnectionError, ValueError):
        if "transfer-encoding" in headers:
            body = b""
            while size := int(read_line(stream).partition(";")[0], 16):
                body += stream.read(size)
                read_line(stream)
            read_fields(stream)
            return body
        if "content-length" in headers:
            size = int(headers["content-length"][0])
            return body if len(body := stream.read(size)) == size else None
        return stream.read() if ends_at_close else b""
    return None


def read_response(stream, method: str) -> Message:
    while (response := read_head(stream)).start[1] in ("100", "102", "103"):
        pass
    if method != "HEAD" and response.start[1] not in ("101", "204", "304"):
        response.body = read_body(stream, response.headers, True)
    return response


class Backend:
    """Records complete requests, and answers them with `response`."""

    def __init__(self):
        self.response, self.received = OK, []
        threading.Thread(target=self.accept, args=[socket.create_server(BACKEND)], daemon=True).start()

    def accept(self, server: socket.socket) -> None:
        while True:
            threading.Thread(target=self.serve, args=[server.accept()[0]], daemon=True).start()

    def serve(self, connection: socket.socket) -> None:
        with contextlib.suppress(EOFError, OSError), connection, connection.makefile("rb") as stream:
            response = ""
            while not response.endswith(CLOSE):
                request = read_head(stream)
                request.body = read_body(stream, request.headers, False)
                if request.body is None:
                    return
                response = OK
                if request.start[1] != "/earlier":
                    self.received.append(request)
                    response = self.response
                if request.start[0] == "HEAD":
                    response = "".join(response.partition("\r\n\r\n")[:2])
                for number, part in enumerate(response.removesuffix(CLOSE).split(PAUSE)):
                    time.sleep(PAUSE_SECONDS if number else 0)
                    connection.sendall(part.encode("latin-1"))


def exchange_http1(connection: socket.socket, case: Case) -> Message:
    request = case.request()
    with connection.makefile("rb") as stream:
        if case.delivery in EARLIER:
            connection.sendall(EARLIER[case.delivery])
            read_response(stream, "POST")
        # A proxy may refuse a request before it has all of it.
        with contextlib.suppress(ConnectionError):
            for _ in range(4 if case.delivery == "in pieces" else 0):
                connection.sendall(request[:7])
                request = request[7:]
                time.sleep(0.001)
            connection.sendall(SIZED + request if case.delivery == "pipelined" else request)
        if case.delivery == "pipelined":
            read_response(stream, "POST")
        return read_response(stream, case.method)


def exchange_http2(connection: socket.socket, case: Case) -> Message:
    """Sends only the method, host and target, and reads only the status."""
    peer = h2.connection.H2Connection()
    peer.initiate_connection()
    head = {":method": case.method, ":scheme": "http", ":authority": case.host, ":path": case.target}
    peer.send_headers(1, [(name, value.encode("latin-1")) for name, value in head.items()], end_stream=True)
    connection.sendall(peer.data_to_send())
    while data := connection.recv(65536):
        for event in peer.receive_data(data):
            if isinstance(event, h2.events.ResponseReceived):
                return Message(["HTTP/2", dict(event.headers)[b":status"].decode()], {})
            if isinstance(event, h2.events.StreamReset):
                return Message(["HTTP/2", "closed"], {})
    raise EOFError


@dataclasses.dataclass
class Outcome:
    response: Message
    received: list[Message]

    @property
    def status(self) -> str:
        return self.response.start[1]


@dataclasses.dataclass
class Proxy:
    address: str
    backend: Backend

    def send(self, case: Case) -> Outcome:
        self.backend.response, self.backend.received = case.response, []
        is_tls = case.delivery == "over TLS"
        try:
            connection = socket.create_connection((self.address, 443 if is_tls else 80), 10, (case.client, 0))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if is_tls:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
                connection = context.wrap_socket(connection)
            with connection:
                response = (exchange_http2 if case.version == "HTTP/2" else exchange_http1)(connection, case)
        except (EOFError, OSError) as error:
            response = Message(["", "silence" if isinstance(error, TimeoutError) else "closed"], {})
        return Outcome(response, self.backend.received)
