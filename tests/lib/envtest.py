"""Starts `etcd` and `kube-apiserver` from a folder with the steps, files and flags of controller-runtime's envtest."""

import contextlib
import http.client
import http.server
import json
import os
import re
import signal
import socket
import ssl
import subprocess
import tempfile
import threading
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
DEADLINE_SECONDS = 60


class Exited(Exception):
    """A server has ended before it became healthy. The argument is its output."""


def until(what, holds, interval=0.02):
    """Returns the first true result of a function."""
    deadline = time.monotonic() + DEADLINE_SECONDS
    while not (result := holds()):
        assert time.monotonic() < deadline, f"never: {what}"
        time.sleep(interval)
    return result


def skiff_assets(cache, default="target/debug/skiff"):
    """Returns the folder that `skiff envtest path` prints. SKIFF_BIN names the binary."""
    command = [os.environ.get("SKIFF_BIN", REPOSITORY / default), "envtest", "path"]
    return Path(subprocess.check_output(command, env=os.environ | {"XDG_CACHE_HOME": str(cache)}, text=True).strip())


class Certificates:
    """A certificate directory as envtest writes it, with one CA for servers and another for clients."""

    def __init__(self, folder):
        self.folder = Path(folder)
        for name in ["serving-ca", "client-cert-auth-ca", "sa-signer"]:
            self.issue(name, f"/CN={name}")
        self.issue("apiserver", "/CN=localhost", "serving-ca")
        self.issue("admin", "/CN=admin/O=system:masters", "client-cert-auth-ca")

    def issue(self, name, subject, authority=None):
        command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", subject,
                   "-keyout", f"{name}.key", "-out", f"{name}.crt"]
        if authority:
            command += ["-CA", f"{authority}.crt", "-CAkey", f"{authority}.key", "-addext", "basicConstraints=CA:FALSE",
                        "-addext", "subjectAltName=IP:127.0.0.1"]
        subprocess.run(command, cwd=self.folder, check=True, capture_output=True)

    def context(self, name, protocol=ssl.PROTOCOL_TLS_CLIENT):
        context = ssl.SSLContext(protocol)
        context.load_verify_locations(self.folder / "serving-ca.crt")
        if name:
            context.load_cert_chain(self.folder / f"{name}.crt", self.folder / f"{name}.key")
        return context


class Client:
    """A connection to the API server, with a certificate, a token or neither."""

    def __init__(self, port, context, token=None):
        self.connection = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=DEADLINE_SECONDS)
        self.headers = {"Authorization": f"Bearer {token}"} if token else {}
        self.warning = None

    def send(self, method, path, body=None):
        """Returns the status code and the body, which is parsed if it is JSON."""
        media = "application/merge-patch+json" if method == "PATCH" else "application/json"
        self.connection.request(method, path, body and json.dumps(body), self.headers | {"Content-Type": media})
        response = self.connection.getresponse()
        text, self.warning = response.read(), response.headers["Warning"]
        return response.status, json.loads(text) if text.startswith(b"{") else text

    def ok(self, method, path, body=None):
        code, answer = self.send(method, path, body)
        assert code < 300, f"{method} {path}: {answer}"
        return answer

    def exists(self, path):
        code, answer = self.send("GET", path)
        assert code in (200, 404), answer
        return code == 200

    def names(self, path):
        return [item["metadata"]["name"] for item in self.ok("GET", path)["items"]]


class Environment(contextlib.ExitStack):
    """Both servers, from the start of a `with` block to its end. `flags` replace envtest's own, and `prefix` precedes each command."""

    def __init__(self, assets, certificates, flags=None, prefix=(), interval=0.02):
        super().__init__()
        self.assets, self.certificates, self.flags, self.prefix, self.interval = Path(assets), certificates, flags or {}, prefix, interval
        self.processes = []

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def start(self):
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.etcd_port, self.port = self.reserve_port(), self.reserve_port()
        etcd, files = f"http://127.0.0.1:{self.etcd_port}", self.certificates.folder
        flags = {"data-dir": self.folder / "etcd", "listen-client-urls": etcd, "advertise-client-urls": etcd,
                 "listen-peer-urls": f"http://127.0.0.1:{self.reserve_port()}"}
        if self.has_flag("etcd", "unsafe-no-fsync"):
            flags["unsafe-no-fsync"] = "true"
        self.launch("etcd", flags, http.client.HTTPConnection("127.0.0.1", self.etcd_port), "/health")
        assert not self.has_flag("kube-apiserver", "insecure-port")
        flags = {"cert-dir": files, "client-ca-file": files / "client-cert-auth-ca.crt", "bind-address": "127.0.0.1", "secure-port": self.port,
                 "etcd-servers": etcd, "service-account-issuer": f"https://127.0.0.1:{self.port}/",
                 "service-account-key-file": files / "sa-signer.crt", "service-account-signing-key-file": files / "sa-signer.key",
                 "authorization-mode": "RBAC", "allow-privileged": "true", "disable-admission-plugins": "ServiceAccount",
                 "service-cluster-ip-range": "10.0.0.0/24",
                 # envtest leaves this flag out, but kube-apiserver needs it where there is no default route.
                 "advertise-address": "192.0.2.1"}
        self.launch("kube-apiserver", flags | self.flags, self.client(None).connection, "/healthz")
        self.admin = self.client("admin")
        until("the namespace default exists", lambda: self.admin.exists("/api/v1/namespaces/default"), self.interval / 2)

    def reserve_port(self):
        """Returns a port that the kernel gives to nobody else, and on which a server can still listen."""
        holder = self.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        return holder.getsockname()[1]

    def has_flag(self, program, flag):
        text = subprocess.check_output([self.assets / program, "--help"], stderr=subprocess.STDOUT, text=True)
        return re.search(rf"^\s*--{flag}\b", text, re.MULTILINE)

    def launch(self, program, flags, connection, path):
        command = [*self.prefix, self.assets / program, *(f"--{name}={value}" for name, value in flags.items())]
        with (self.folder / "log").open("w") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        self.processes.append(process)
        self.callback(stop, process)

        def is_healthy():
            if process.poll() is not None:
                raise Exited(self.output())
            with contextlib.suppress(OSError), contextlib.closing(connection):
                connection.request("GET", path)
                return connection.getresponse().status == 200

        until(f"{program} is healthy", is_healthy, self.interval)

    def output(self):
        return (self.folder / "log").read_text("utf-8")

    def client(self, name, token=None):
        client = Client(self.port, self.certificates.context(name), token)
        self.callback(client.connection.close)
        return client

    def install(self, plurals, schema):
        """Creates CRDs in example.com/v1, and waits for them in discovery."""
        for plural in plurals:
            assert not self.admin.exists(f"{DEFINITIONS}/{plural}.example.com")
            version = {"name": "v1", "served": True, "storage": True, "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}}
            self.admin.ok("POST", DEFINITIONS, {"metadata": {"name": f"{plural}.example.com"}, "spec": {
                "group": "example.com", "scope": "Namespaced", "names": {"plural": plural, "kind": plural[:-1].title()}, "versions": [version]}})

        def are_served():
            code, answer = self.admin.send("GET", "/apis/example.com/v1")
            return code == 200 and set(plurals) <= {resource["name"] for resource in answer["resources"]}

        until("the CRDs are in discovery", are_served, self.interval)


def stop(process):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGTERM)
    try:
        process.wait(DEADLINE_SECONDS)
    finally:
        process.kill()


@contextlib.contextmanager
def https_server(certificates, answer):
    """Serves `answer(path, body)` as JSON on loopback, and yields the server's URL."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"] or 0))
            # Python removes leading slashes from `self.path`.
            text = json.dumps(answer(self.requestline.split()[1].split("?")[0], body and json.loads(body))).encode()
            self.send_response_only(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", len(text))
            self.end_headers()
            self.wfile.write(text)

        do_GET = do_POST

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = certificates.context("apiserver", ssl.PROTOCOL_TLS_SERVER).wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"https://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
