"""The services outside the cluster, which listen on the bridge: a registry, and a webhook that allows everything."""

import gzip
import hashlib
import http.server
import io
import json
import pathlib
import ssl
import sys
import tarfile
import threading
from typing import Any

from namespaces import Bridge, run

REGISTRY = f"{Bridge.GATEWAY}:5000"
# Nothing listens here.
CLOSED_REGISTRY = f"{Bridge.GATEWAY}:5001"
WEBHOOK = f"{Bridge.GATEWAY}:9443"


class Image:
    """The image of an OCI layout, with one more layer that has a file of this name."""

    def __init__(self, layout: pathlib.Path, name: str) -> None:
        self.blobs: dict[str, bytes] = {}

        def read(descriptor: dict[str, Any]) -> bytes:
            return (layout / "blobs" / descriptor["digest"].replace(":", "/")).read_bytes()

        base = json.loads((layout / "index.json").read_text())["manifests"][0]
        manifest = json.loads(read(base))
        config = json.loads(read(manifest["config"]))
        self.blobs.update((layer["digest"], read(layer)) for layer in manifest["layers"])
        files = io.BytesIO()
        with tarfile.open(fileobj=files, mode="w") as archive:
            archive.addfile(tarfile.TarInfo(name))
        config["rootfs"]["diff_ids"].append(digest_of(files.getvalue()))
        self.last_layer = self.add(manifest["layers"][0], gzip.compress(files.getvalue(), mtime=0))
        manifest["layers"].append(self.last_layer)
        manifest["config"] = self.add(manifest["config"], json.dumps(config).encode())
        self.manifest = self.add(base, json.dumps(manifest).encode())

    def add(self, like: dict[str, Any], content: bytes) -> dict[str, Any]:
        """Adds a blob, and returns its descriptor."""
        self.blobs[digest_of(content)] = content
        return {**like, "digest": digest_of(content), "size": len(content)}

    def save(self, layout: pathlib.Path) -> None:
        (layout / "blobs/sha256").mkdir(parents=True)
        for digest, content in self.blobs.items():
            (layout / "blobs" / digest.replace(":", "/")).write_bytes(content)
        (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [self.manifest]}))
        (layout / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))


def digest_of(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


class Server(http.server.ThreadingHTTPServer):
    def __init__(self, address: str, layout: pathlib.Path) -> None:
        host, port = address.split(":")
        super().__init__((host, int(port)), Handler)
        self.layout = layout

    def handle_error(self, request: Any, client_address: Any) -> None:
        # Restarted processes drop their connections.
        if not isinstance(sys.exc_info()[1], OSError):
            super().handle_error(request, client_address)


class Handler(http.server.BaseHTTPRequestHandler):
    """Serves the repositories `whole/NAME`, and `broken/NAME`, whose last layer breaks off. Others are missing."""

    protocol_version = "HTTP/1.1"
    server: Server

    def answer(self, status: int, body: bytes, media_type: str = "application/json", is_whole: bool = True) -> None:
        self.send_response(status)
        self.send_header("Content-Type", media_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body if is_whole else body[:len(body) // 2])
        self.close_connection |= not is_whole

    def do_GET(self) -> None:
        match self.path.partition("?")[0].strip("/").split("/"):
            case ["v2"]:
                self.answer(200, b"{}")
            case ["v2", "whole" | "broken", name, "manifests", _]:
                image = Image(self.server.layout, name)
                self.answer(200, image.blobs[image.manifest["digest"]], image.manifest["mediaType"])
            case ["v2", state, name, "blobs", digest]:
                image = Image(self.server.layout, name)
                self.answer(200, image.blobs[digest], is_whole=state == "whole" or digest != image.last_layer["digest"])
            case _:
                self.answer(404, b"{}")

    do_HEAD = do_GET

    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": True}
        self.answer(200, json.dumps(review).encode())

    def log_message(self, format: str, *args: Any) -> None:
        pass


def serve(work: pathlib.Path) -> None:
    """Starts both services. The webhook's `tls.crt` and `tls.key` in `work` are also valid for `*.test`."""
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=churn",
        "-addext", f"subjectAltName=IP:{Bridge.GATEWAY},DNS:*.test", "-keyout", work / "tls.key", "-out", work / "tls.crt")
    registry, webhook = (Server(address, work / "image/layout") for address in (REGISTRY, WEBHOOK))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(work / "tls.crt", work / "tls.key")
    webhook.socket = tls.wrap_socket(webhook.socket, server_side=True, do_handshake_on_connect=False)
    for server in registry, webhook:
        threading.Thread(target=server.serve_forever, daemon=True).start()
