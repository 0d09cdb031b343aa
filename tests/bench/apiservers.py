"""API servers under load and the output format, shared by the benchmarks `store`, `custom-resources` and `scale`."""

import contextlib
import json
import math
import os
import pathlib
import re
import shutil
import socket
import statistics
import subprocess
import time
import urllib.request

from client import Client
from onenode import REPOSITORY
from usage import children, cpu_seconds, rss

FIGURES = []


def figure(name, skiff, peer, goal, unit, ok):
    """Prints are kept for the end, so that they stand together."""
    ratio = f"{skiff / peer:.2f}" if peer else "-"
    peer = f"{peer:.4g}" if peer else "-"
    FIGURES.append(f"figure {name} skiff={skiff:.4g} peer={peer} ratio={ratio} goal={goal} unit={unit} {'ok' if ok else 'short'}")


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(count)]
        for one in sockets:
            one.bind(("127.0.0.1", 0))
        return [one.getsockname()[1] for one in sockets]


def until(what, holds, seconds=30):
    deadline = time.monotonic() + seconds
    while not holds():
        if time.monotonic() > deadline:
            raise RuntimeError(f"never: {what}")
        time.sleep(0.05)


@contextlib.contextmanager
def process(command, **kwargs):
    child = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **kwargs)
    try:
        yield child
    finally:
        child.terminate()
        try:
            child.wait(10)
        except subprocess.TimeoutExpired:
            child.kill()
            child.wait()


@contextlib.contextmanager
def etcd(binary, directory, members):
    """The leader's client address, of a fresh group, and the processes."""
    clients, peers = free_ports(members), free_ports(members)
    names = [f"m{number}" for number in range(members)]
    group = ",".join(f"{name}=http://127.0.0.1:{port}" for name, port in zip(names, peers))
    with contextlib.ExitStack() as stack:
        pids = []
        for name, client, peer in zip(names, clients, peers):
            child = stack.enter_context(process(
                [binary, "--name", name, "--data-dir", directory / name, "--initial-cluster", group, "--logger", "zap",
                 "--listen-client-urls", f"http://127.0.0.1:{client}", "--advertise-client-urls", f"http://127.0.0.1:{client}",
                 "--listen-peer-urls", f"http://127.0.0.1:{peer}", "--initial-advertise-peer-urls", f"http://127.0.0.1:{peer}",
                 "--quota-backend-bytes", str(8 << 30)],
                env=dict(os.environ, ETCD_UNSUPPORTED_ARCH="")))
            pids.append(child.pid)

        def status(port):
            request = urllib.request.Request(f"http://127.0.0.1:{port}/v3/maintenance/status", data=b"{}")
            with contextlib.suppress(OSError, ValueError):
                return json.load(urllib.request.urlopen(request, timeout=2))
            return {}

        def leader():
            for port in clients:
                now = status(port)
                if now.get("leader") and now["leader"] == now["header"]["member_id"]:
                    return port
            return None

        until("etcd has a leader", leader)
        yield f"127.0.0.1:{leader()}", pids


class Api:
    """An API server under load: `url`, `token` of an administrator, `pids` of its processes, `dir` for files, and `env` for kubectl."""

    # What share of requests may fail.
    failures = 0

    def kubectl(self, *args, check=True, **kwargs):
        return subprocess.run(["kubectl", *args], env=self.env, check=check, capture_output=True, text=True, **kwargs)

    def client(self):
        return Client("127.0.0.1", self.port, pathlib.Path(self.env["KUBECONFIG"]))

    def namespace(self, name):
        """One in which pods may be made."""
        self.kubectl("create", "namespace", name)

    def cpu_seconds(self):
        return sum(map(cpu_seconds, self.pids))

    def settle(self):
        """Waits until it has next to nothing to do."""
        def rests():
            before = self.cpu_seconds()
            time.sleep(1)
            return self.cpu_seconds() - before < 0.05

        until("the server rests", rests, 120)

    def resident(self):
        """Resident memory of all its processes, in bytes."""
        return sum(map(rss, self.pids))

    def hey(self, path, *load, body=None):
        """(per second, p50 ms, p99 ms, CPU-ms of the server per request)"""
        command = ["hey", "-host", "localhost", "-H", f"Authorization: Bearer {self.token}", *map(str, load)]
        if body:
            file = self.dir / "body.json"
            file.write_text(json.dumps(body))
            command += ["-m", "POST", "-T", "application/json", "-D", file]
        before = self.cpu_seconds()
        text = subprocess.run([*command, self.url + path], check=True, capture_output=True, text=True).stdout
        spent = self.cpu_seconds() - before
        good = sum(int(count) for count in re.findall(r"\[20\d\]\s+(\d+) responses", text))
        everything = sum(int(count) for count in re.findall(r"\[\d+\]\s+(\d+) responses", text))
        if good == 0 or everything - good > self.failures * everything:
            raise RuntimeError(f"requests failed: {text}")
        rate = float(re.search(r"Requests/sec:\s+([\d.]+)", text)[1])
        at = {part: float(value) * 1e3 for part, value in re.findall(r"(\d+)% in ([\d.]+) secs", text)}
        # hey prints no percentile for which it has too few samples.
        return rate, at.get("50", math.nan), at.get("99", math.nan), spent * 1e3 / good

    def listed(self, path):
        """Milliseconds to the first and to the last byte of a GET, and how many bytes."""
        command = ["curl", "-sk", "-A", "bench", "-H", f"Authorization: Bearer {self.token}", "-o", "/dev/null",
                   "-w", "%{time_appconnect} %{time_starttransfer} %{time_total} %{size_download}", self.url + path]
        begun, first, whole, size = map(float, subprocess.run(command, check=True, capture_output=True, text=True).stdout.split())
        return (first - begun) * 1e3, (whole - begun) * 1e3, size


class Server(Api):
    """One `skiff server`."""

    def __init__(self, skiff, work, options=(), log=None):
        self.skiff, self.dir, self.options, self.log = skiff, work / "server", options, log or work / "server.log"
        self.pki = self.dir / "data/pki"
        shutil.rmtree(self.dir, ignore_errors=True)
        self.dir.mkdir()
        self.env = dict(os.environ, SKIFF_DATA_DIR=str(self.dir / "data"), SKIFF_RUN_DIR=str(self.dir / "run"))
        self.port = free_ports(1)[0]
        self.url = f"https://127.0.0.1:{self.port}"

    @contextlib.contextmanager
    def started(self):
        """While it runs; with what it had when it ran before."""
        command = [self.skiff, "server", "--listen", "127.0.0.1", "--advertise", "127.0.0.1", "--port", str(self.port), *self.options]
        with open(self.log, "ab") as log:
            child = subprocess.Popen(command, env=self.env, stdout=log, stderr=log)
        self.pids = [child.pid]
        self.env["KUBECONFIG"] = str(self.dir / "data/kubeconfig")

        def answers():
            if child.poll() is not None:
                raise RuntimeError(f"skiff server has exited: {self.log.read_text().strip()[-500:]}")
            return self.kubectl("get", "--raw", "/readyz", check=False).returncode == 0

        try:
            until("the API answers", answers)
            yield
        finally:
            child.terminate()
            try:
                child.wait(60)
            finally:
                child.kill()

    def __enter__(self):
        self.running = self.started()
        self.running.__enter__()
        self.kubectl("create", "serviceaccount", "bench")
        self.kubectl("create", "clusterrolebinding", "bench", "--clusterrole", "cluster-admin", "--serviceaccount", "default:bench")
        request = {"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {"expirationSeconds": 7200}}
        answer = self.kubectl("create", "--raw", "/api/v1/namespaces/default/serviceaccounts/bench/token", "-f", "-", input=json.dumps(request))
        self.token = json.loads(answer.stdout)["status"]["token"]
        return self

    def __exit__(self, *error):
        self.running.__exit__(*error)

    def namespace(self, name):
        super().namespace(name)
        until("the service account is there", lambda: self.kubectl("get", "sa", "default", "-n", name, check=False).returncode == 0)


class Kubernetes(Api):
    """A kube-apiserver with an etcd, and nothing else of Kubernetes."""

    # Names that it generates are sometimes taken already, which is an error there.
    failures = 0.01

    def __init__(self, apiserver, etcd_binary, work):
        self.apiserver, self.etcd, self.dir = apiserver, etcd_binary, work / "kubernetes"
        self.token = "administrator"

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            self.dir.mkdir()
            address, pids = stack.enter_context(etcd(self.etcd, self.dir / "etcd", 1))
            key = self.dir / "accounts.key"
            subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
            tokens = self.dir / "tokens"
            tokens.write_text(f"{self.token},admin,admin,system:masters\n")
            port = free_ports(1)[0]
            self.url = f"https://127.0.0.1:{port}"
            child = stack.enter_context(process(
                [self.apiserver, "--etcd-servers", f"http://{address}", "--bind-address", "127.0.0.1", "--secure-port", str(port),
                 "--advertise-address", "127.0.0.1", "--cert-dir", self.dir / "certificates", "--token-auth-file", tokens,
                 "--authorization-mode", "Node,RBAC", "--service-cluster-ip-range", "10.96.0.0/16",
                 # No controller makes accounts for pods here.
                 "--disable-admission-plugins", "ServiceAccount", "--endpoint-reconciler-type", "none",
                 "--service-account-issuer", "https://kubernetes.default.svc", "--service-account-key-file", key,
                 "--service-account-signing-key-file", key]))
            self.pids = [*pids, child.pid]
            config = {"clusters": [{"name": "it", "cluster": {"server": self.url, "insecure-skip-tls-verify": True}}],
                      "users": [{"name": "it", "user": {"token": self.token}}],
                      "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}], "current-context": "it"}
            (self.dir / "kubeconfig").write_text(json.dumps(config))
            self.env = dict(os.environ, KUBECONFIG=str(self.dir / "kubeconfig"))
            until("Kubernetes has its namespace", lambda: self.kubectl("get", "namespace", "default", check=False).returncode == 0, 120)
            self.running = stack.pop_all()
        return self

    def __exit__(self, *error):
        self.running.__exit__(*error)


class ControlPlane(Api):
    """Kubernetes with its controllers and scheduler, from tests/compare/control-plane. It needs its own network namespace."""

    def __init__(self, binaries, work, cluster_cidr):
        self.binaries, self.dir, self.port = binaries, work / "control-plane", 16543
        self.pki = self.dir / "pki"
        # The default limits of 20 and 50 requests per second would be all that is measured.
        unlimited = "--kube-api-qps 10000 --kube-api-burst 10000"
        self.env = dict(os.environ, KUBECONFIG=str(self.dir / "kubeconfig"), PORT=str(self.port), SCHEDULER_FLAGS=unlimited,
                        CONTROLLER_FLAGS=f"{unlimited} --allocate-node-cidrs --cluster-cidr {cluster_cidr}")

    @contextlib.contextmanager
    def started(self):
        command = [REPOSITORY / "tests/compare/control-plane", self.binaries, self.dir, "sh", "-c", "echo $$; exec cat"]
        # Leaving closes the input of `cat`, at whose end the script stops Kubernetes.
        with subprocess.Popen(command, env=self.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as script:
            cat = script.stdout.readline()
            if not cat:
                raise RuntimeError("Kubernetes did not start")
            self.pids = [pid for pid in children(script.pid) if pid != int(cat)]
            yield


def in_turns(servers, what, measure, rounds):
    """The medians of what `measure` says of each server."""
    results = {name: [] for name in servers}
    for _ in range(rounds):
        for name, server in servers.items():
            # Nobody is to pay for what the one before has left to do.
            time.sleep(0.5)
            results[name].append(measure(server))
    middle = {name: [statistics.median(values) for values in zip(*runs, strict=True)] for name, runs in results.items()}
    for name, values in middle.items():
        print(f"  {what}, {name}: {' '.join(f'{value:.4g}' for value in values)}", flush=True)
    return middle
