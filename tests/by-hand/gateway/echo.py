"""The backend of every pod. It answers HTTP/1.1, h2c, gRPC, TCP or UDP with JSON that describes the pod and what it received."""

import base64
import collections
import contextlib
import hashlib
import json
import os
import socket
import ssl
import threading
import time
import urllib.parse

POD = {"pod": socket.gethostname()}
ATTEMPTS: collections.Counter = collections.Counter()
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


def describe(connection: socket.socket, **fields) -> bytes:
    if isinstance(connection, ssl.SSLSocket):
        subject = (connection.getpeercert() or {}).get("subject")
        fields |= {"sni": connection.requested_name, "client": subject and subject[0][0][1]}
    return json.dumps(POD | fields).encode()


def joined(pairs) -> dict[str, str]:
    values = collections.defaultdict(list)
    for name, value in pairs:
        values[name.lower()].append(value.strip())
    return {name: ",".join(parts) for name, parts in values.items()}


def websocket_accept(key: str) -> str:
    return base64.b64encode(hashlib.sha1((key + WEBSOCKET_GUID).encode()).digest()).decode()


def websocket(connection: socket.socket, stream, key: str) -> None:
    """Echoes frames of up to 125 bytes."""
    connection.sendall("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
                       f"Sec-WebSocket-Accept: {websocket_accept(key)}\r\n\r\n".encode())
    while head := stream.read(6):
        payload = bytes(byte ^ head[2 + at % 4] for at, byte in enumerate(stream.read(head[1] & 127)))
        connection.sendall(bytes([head[0], len(payload)]) + payload)


def http1(connection: socket.socket) -> None:
    stream = connection.makefile("rb")
    while line := stream.readline():
        method, path, _ = line.decode().split()
        headers = joined(field.split(":", 1) for field in iter(lambda: stream.readline().decode().strip(), ""))
        stream.read(int(headers.get("content-length", 0)))
        while "transfer-encoding" in headers and len(stream.read(int(stream.readline(), 16) + 2)) > 2:
            pass
        if headers.get("upgrade") == "websocket":
            return websocket(connection, stream, headers["sec-websocket-key"])
        os.write(1, f"{path}\n".encode())
        query = dict(urllib.parse.parse_qsl(path.partition("?")[2]))
        time.sleep(float(query.get("delay", "0").removesuffix("s")))
        ATTEMPTS[path] += 1
        status = query["code"] if ATTEMPTS[path] <= int(query.get("failures", 0)) else 200
        body = describe(connection, method=method, path=path, host=headers.get("host"), headers=headers)
        extra = "".join(f"{field}\r\n" for field in headers.get("x-echo-set-header", "").split(",") if field)
        head = f"HTTP/1.1 {status} Echo\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n{extra}\r\n"
        connection.sendall(head.encode() + (b"" if method == "HEAD" else body))


def http2(connection: socket.socket) -> None:
    # Most pods never need these, and start faster without them.
    import h2.config
    import h2.connection
    import h2.events

    peer = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="utf-8"))
    peer.initiate_connection()
    requests = {}
    while data := connection.recv(65536):
        for event in peer.receive_data(data):
            if isinstance(event, h2.events.RequestReceived):
                requests[event.stream_id] = joined(event.headers)
            elif isinstance(event, h2.events.DataReceived):
                peer.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            elif isinstance(event, h2.events.StreamEnded):
                headers = requests.pop(event.stream_id)
                body = describe(connection, method=headers[":method"], path=headers[":path"], host=headers.get(":authority"), headers=headers)
                if "GRPC_ECHO_SERVER" in os.environ:
                    peer.send_headers(event.stream_id, [(":status", "200"), ("content-type", "application/grpc")])
                    peer.send_data(event.stream_id, len(body).to_bytes(5, "big") + body)
                    peer.send_headers(event.stream_id, [("grpc-status", "0")], end_stream=True)
                else:
                    peer.send_headers(event.stream_id, [(":status", "200")])
                    peer.send_data(event.stream_id, body, end_stream=True)
        connection.sendall(peer.data_to_send())


def tcp(connection: socket.socket) -> None:
    """Speaks first, and then echoes."""
    connection.sendall(describe(connection) + b"\n")
    while data := connection.recv(4096):
        connection.sendall(data)


def udp(port: int) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("", port))
        while True:
            data, client = server.recvfrom(2048)
            server.sendto(describe(server, data=data.decode()), client)


def tls_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(os.environ["TLS_SERVER_CERT"], os.environ.get("TLS_SERVER_PRIVKEY") or os.environ["TLS_SERVER_PRIV_KEY"])
    context.sni_callback = lambda connection, name, _: setattr(connection, "requested_name", name)
    if authorities := os.environ.get("TLS_CLIENT_CACERTS"):
        context.load_verify_locations(authorities)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def listen(port: int, protocol, context: ssl.SSLContext | None = None) -> None:
    def serve(plain):
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with contextlib.suppress(OSError), context.wrap_socket(plain, server_side=True) if context else plain as connection:
            protocol(connection)

    def accept(server):
        while True:
            threading.Thread(target=serve, args=[server.accept()[0]]).start()

    threading.Thread(target=accept, args=[socket.create_server(("", port))]).start()


def main() -> None:
    if "UDP_ECHO_SERVER" in os.environ:
        udp(int(os.environ.get("UDP_PORT", "8080")))
    protocol = tcp if "TCP_ECHO_SERVER" in os.environ else http2 if "GRPC_ECHO_SERVER" in os.environ else http1
    listen(3000, protocol)
    listen(3001, http2)
    if "TLS_SERVER_CERT" in os.environ:
        listen(8443, protocol, tls_context())
    threading.Event().wait()


if __name__ == "__main__":
    main()
