"""A one-node cluster and the output format, shared by the benchmarks `firstlight` and `workloads`."""

import json
import os
import pathlib
import shutil
import socket
import subprocess
import tempfile
import time

from client import IMAGE, Client

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
FIGURES = []
# The longest silence on a connection, so that a stuck cluster ends the benchmark.
TIMEOUT_SECONDS = 60


def figure(name, value, goal, unit):
    """Prints are kept for the end, so that they stand together."""
    FIGURES.append((name, value, goal, unit))
    print(f"  {name}: {value:.4g} {unit} " + (f"(goal: at most {goal})" if goal else ""), flush=True)


def print_machine():
    print(f"machine: {os.cpu_count()} cores, Linux {os.uname().release}, user {os.geteuid()}, "
          f"load {os.getloadavg()[0]:.1f}")


def print_figures():
    print()
    for name, value, goal, unit in FIGURES:
        verdict = "ok" if goal is None or value <= goal else "short"
        print(f"figure {name} skiff={value:.4g} peer=- ratio=- goal={'-' if goal is None else goal} unit={unit} {verdict}")


def free_port():
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        return s.getsockname()[1]


class Cluster:
    """One `skiff up` in directories of its own."""

    def __init__(self, skiff):
        self.skiff = skiff
        self.dir = pathlib.Path(tempfile.mkdtemp(prefix="skiff-bench-"))
        self.env = dict(os.environ, SKIFF_DATA_DIR=str(self.dir / "data"), SKIFF_RUN_DIR=str(self.dir / "run"))
        self.env["KUBECONFIG"] = str(self.dir / "data/kubeconfig")
        self.env["SKIFF_IMAGE_CACHE_SIZE"] = "0"
        self.port = free_port()

    def command(self, words, **kwargs):
        done = subprocess.run(words, env=self.env, check=False, capture_output=True, text=True, **kwargs)
        if done.returncode != 0:
            raise RuntimeError(f"{' '.join(words)} exited with {done.returncode}: {done.stderr.strip()}")
        return done

    def run(self, *args, **kwargs):
        return self.command([self.skiff, *args], **kwargs)

    def up(self, *flags):
        begin = time.monotonic()
        self.run("up", "--port", str(self.port), *flags)
        return time.monotonic() - begin

    def kubectl(self, *args, **kwargs):
        return self.command(["kubectl", *args], **kwargs)

    def connect(self):
        """Opens a connection to the API server as the administrator."""
        connection = Client("127.0.0.1", self.port, self.dir / "data/kubeconfig").connect(TIMEOUT_SECONDS)
        connection.connect()
        return connection

    def processes(self):
        """Every process of this cluster but those inside containers, by role."""
        roles = {}
        for role in ("monitor", "server", "agent"):
            roles[json.loads((self.dir / f"run/{role}.json").read_text())["pid"]] = role
        agent = next(pid for pid, role in roles.items() if role == "agent")
        mounts = os.readlink(f"/proc/{agent}/ns/mnt")
        for entry in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
            pid = int(entry.parent.name)
            try:
                command = entry.read_bytes().split(b"\0")
                name = (entry.parent / "comm").read_text().strip()
                # The spawner and the supervisors have no arguments.
                is_runtime = name.startswith("skiff-") and os.readlink(entry.parent / "ns/mnt") == mounts
            except OSError:
                continue
            if (is_runtime or str(self.dir / "run").encode() in command) and pid not in roles:
                roles[pid] = name
        return roles

    def down(self):
        subprocess.run([self.skiff, "down", "--purge"], env=self.env, stdin=subprocess.DEVNULL, capture_output=True,
                       check=False)
        shutil.rmtree(self.dir, ignore_errors=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.down()


def import_image(cluster):
    """The example's image, straight into the node's store."""
    with tempfile.TemporaryDirectory() as work:
        subprocess.run([REPOSITORY / "tests/lib/hello-image.sh", work, "-"], check=True, capture_output=True)
        cluster.run("image", "import", f"{work}/layout", "--name", IMAGE)
