"""Clients of the echo server. Each makes one exchange on a connected socket."""

import dataclasses
import http.client
import json
import socket

import h2.config
import h2.connection
import h2.events
import h2.exceptions
from case import Failure, equal, require
from echo import joined, websocket_accept

GRPC_CODES = {"0": "OK", "12": "UNIMPLEMENTED", "14": "UNAVAILABLE"}


@dataclasses.dataclass
class Request:
    method: str
    path: str
    host: str
    headers: dict[str, str]


@dataclasses.dataclass
class Answer:
    # What the echo server reported. Empty if something else answered.
    seen: dict
    status: str = ""
    headers: dict[str, str] = dataclasses.field(default_factory=dict)

    def deployment(self) -> str:
        return self.seen.get("pod", "").rsplit("-", 2)[0]


def report(body: bytes) -> dict:
    try:
        return json.loads(body) if body.startswith(b'{"pod"') else {}
    except ValueError as error:
        raise Failure(f"damaged body {body!r}") from error


def send_head(connection: socket.socket, request: Request, extra: dict[str, str]) -> http.client.HTTPResponse:
    fields = "".join(f"{name}: {value}\r\n" for name, value in ({"Host": request.host} | request.headers | extra).items())
    connection.sendall(f"{request.method} {request.path} HTTP/1.1\r\n{fields}\r\n".encode())
    response = http.client.HTTPResponse(connection, method=request.method)
    response.begin()
    return response


def http1(connection: socket.socket, request: Request) -> Answer:
    with send_head(connection, request, {}) as response:
        return Answer(report(response.read()), str(response.status), joined(response.getheaders()))


def websocket(connection: socket.socket, request: Request) -> Answer:
    key, mask = "c2l4dGVlbiBieXRlIGtleQ==", b"mask"
    upgrade = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": key}
    with send_head(connection, request, upgrade) as response:
        equal("status", response.status, 101)
        equal("Sec-WebSocket-Accept", response.getheader("Sec-WebSocket-Accept"), websocket_accept(key))
        for first, payload in ((0x81, b"text"), (0x82, b"\0\r\n\xff")):
            connection.sendall(bytes([first, 0x84]) + mask + bytes(a ^ b for a, b in zip(payload, mask, strict=True)))
            equal("the frame", response.fp.read(6), bytes([first, 4]) + payload)
    return Answer({}, "101")


def stream(connection: socket.socket, request: Request, extra: dict[str, str], message: bytes) -> tuple[dict[str, str], bytes]:
    """Returns the headers and trailers, and the body, of one HTTP/2 stream."""
    peer = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
    peer.initiate_connection()
    head = {":method": request.method, ":scheme": "http", ":authority": request.host, ":path": request.path}
    peer.send_headers(1, list((head | request.headers | extra).items()), end_stream=not message)
    if message:
        peer.send_data(1, message, end_stream=True)
    fields, body = [], b""
    while True:
        connection.sendall(peer.data_to_send())
        data = connection.recv(65536)
        require(data, "the connection closed before the stream ended")
        try:
            events = peer.receive_data(data)
        except h2.exceptions.H2Error as error:
            raise Failure(f"{error!r} in {data[:60]!r}") from error
        for event in events:
            require(not isinstance(event, h2.events.StreamReset), str(event))
            if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
                fields += event.headers
            elif isinstance(event, h2.events.DataReceived):
                body += event.data
            elif isinstance(event, h2.events.StreamEnded):
                return joined(fields), body


def h2c(connection: socket.socket, request: Request) -> Answer:
    headers, body = stream(connection, request, {}, b"")
    return Answer(report(body), headers[":status"], headers)


def grpc(connection: socket.socket, request: Request) -> Answer:
    headers, body = stream(connection, request, {"content-type": "application/grpc", "te": "trailers"}, bytes(5))
    # gRPC clients read a plain 404 as UNIMPLEMENTED.
    code = headers.get("grpc-status", "12" if headers[":status"] == "404" else f"HTTP {headers[':status']} without grpc-status")
    return Answer(report(body[5:]), GRPC_CODES.get(code, code), headers)


def tcp(connection: socket.socket, _: Request) -> Answer:
    with connection.makefile("rb") as lines:
        greeting = lines.readline()
        if not greeting:
            raise ConnectionResetError("closed without a greeting")
        connection.sendall(b"ping\n")
        equal("the echo", lines.readline(), b"ping\n")
    return Answer(report(greeting))


def udp(connection: socket.socket, _: Request) -> Answer:
    connection.send(b"ping")
    seen = report(connection.recv(2048))
    equal("the echo", seen.get("data"), "ping")
    return Answer(seen)
