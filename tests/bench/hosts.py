"""A cluster of real rootless servers and agents on one machine, for the benchmarks `fleet` and `churn`.

Each host is a network namespace with its own user, so per-user limits (pipe buffers, inotify instances, processes) apply
per host, as on real machines. The users exist only in the mount namespace of `namespaces.isolate`.
"""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys

from client import IMAGE, Client, Failure, say, short_of, wait_for
from namespaces import Bridge, Netns, isolate, run
from onenode import REPOSITORY

API_PORT = 6443
# Each host owns a block of IDs: the first is its user, and its subordinate IDs follow.
FIRST_ID = 500_000_000
IDS_PER_HOST = 100_000


def add_options(parser, nodes):
    parser.add_argument("--skiff", type=pathlib.Path, default=REPOSITORY / "target/release/skiff")
    parser.add_argument("--nodes", type=int, default=nodes, help="agents (default: %(default)s)")
    parser.add_argument("--deadline", type=int, default=600, help="seconds for each wait (default: %(default)s)")
    parser.add_argument("--logs", type=pathlib.Path, help="directory that gets the logs of all hosts")


def start_cluster(options, servers, variables=None, agent_flags=()):
    """Isolates the script, and returns a cluster whose nodes are Ready and have the image.

    All its programs have the environment `variables`.
    """
    if os.geteuid() != 0:
        sys.exit("this needs root: it runs each host as another user")
    if not os.access(options.skiff, os.X_OK):
        sys.exit(f"{options.skiff} is missing: run ./build, or pass --skiff")
    if not 0 < options.nodes <= 250:
        sys.exit("--nodes must be between 1 and 250")
    # One limit for all network namespaces, which only the initial one shows.
    limit, needed = pathlib.Path("/proc/sys/net/ipv4/neigh/default/gc_thresh3"), (options.nodes + 20) ** 2
    if limit.exists() and int(limit.read_text()) < needed:
        sys.exit(f"the ARP table is too small for {options.nodes} hosts: run `sysctl net.ipv4.neigh.default.gc_thresh3={needed}`")
    return Cluster(isolate(options.logs), options, servers, variables or {}, agent_flags)


class Host(Netns):
    """One machine, which runs a server or an agent."""

    def __init__(self, work, bridge, number, name):
        super().__init__()
        self.name, self.address = name, bridge.plug(self, number)
        self.uid = FIRST_ID + number * IDS_PER_HOST
        self.home, self.log = work / name, work / f"{name}.log"
        self.home.mkdir()
        os.chown(self.home, self.uid, self.uid)
        user = ["setpriv", "--reuid", str(self.uid), "--regid", str(self.uid), "--clear-groups", "--"]
        self.words = self.command(*user, work / "skiff", "--data-dir", self.home / "data", "--run-dir", self.home / "run")
        self.options = {"env": {"PATH": os.environ["PATH"], "HOME": str(self.home)}, "cwd": "/"}
        self.process = None

    def skiff(self, *words):
        """Runs a command to its end, and returns its output."""
        done = subprocess.run([*self.words, *words], check=False, capture_output=True, text=True, timeout=300, **self.options)
        if done.returncode:
            raise Failure(f"{self.name}: skiff {words[0]}: {done.stderr.strip()}")
        return done.stdout.strip()

    def start(self, *words):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen([*self.words, *words], stdout=log, stderr=log, **self.options)

    def check(self):
        """Fails if its program has ended without `kill`."""
        if self.process and self.process.poll() is not None:
            tail = "\n".join(self.log.read_text().splitlines()[-5:])
            raise Failure(f"{self.name} has exited with status {self.process.returncode}:\n{tail}")

    def pids(self):
        """Its live processes, including those in containers."""
        found = []
        for status in pathlib.Path("/proc").glob("[0-9]*/status"):
            with contextlib.suppress(OSError):
                text = status.read_text()
                uid = int(re.search(r"^Uid:\s+(\d+)", text, re.MULTILINE)[1])
                if 0 <= uid - self.uid < IDS_PER_HOST and "State:\tZ" not in text:
                    found.append(int(status.parent.name))
        return found

    def kill(self):
        """Kills its program without warning."""
        self.process.kill()
        self.process.wait()
        self.process = None

    def power_off(self):
        """Takes it off the network, so that no peer gets a reset, and kills all its processes."""
        self.ip("link set eth0 down")
        self.kill()

        def survivors():
            pids = self.pids()
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            return pids

        wait_for(f"the processes of {self.name} to end", survivors, 60, 0.05)


class Server(Host):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.api = Client(self.address, API_PORT, self.home / "data/kubeconfig")

    def serve(self, *options):
        self.start("server", "--advertise", self.address, *options)

    def members(self):
        return json.loads(self.skiff("server", "list", "-o", "json"))

    def is_ready(self):
        return self.api.ask("GET", "/readyz", timeout=10)[0] == 200


class Cluster:
    """Servers and agents. They end with the script."""

    def __init__(self, work, options, servers, variables, agent_flags):
        self.work, self.deadline = work, options.deadline
        # A copy, because other users may have no access to the original.
        shutil.copy(options.skiff, work / "skiff")
        run(REPOSITORY / "tests/lib/hello-image.sh", work / "image", "-")
        run("chmod", "-R", "a+rX", work / "image", work / "skiff")
        bridge = Bridge()
        self.servers = [Server(work, bridge, number, f"server-{number}") for number in range(servers)]
        self.agents = [Host(work, bridge, servers + number, f"node-{number}") for number in range(options.nodes)]
        add_users(work, self.servers + self.agents)
        for host in self.servers + self.agents:
            host.options["env"].update(variables)

        first, *others = self.servers
        self.api = first.api
        first.serve()
        self.wait_servers()
        for server in others:
            server.serve("--join", first.api.url(), "--token", first.skiff("token", "--server"))
            self.wait_servers()
        self.wait("all servers to vote", lambda: short_of(sum(member["role"] == "voter" for member in first.members()), servers))
        say("the control plane is ready")

        token = first.skiff("token")

        def start_agent(number):
            agent = self.agents[number]
            agent.skiff("image", "import", work / "image/layout", "--name", IMAGE)
            url = self.servers[number % servers].api.url()
            agent.start("agent", "--join", url, "--token", token, "--node-name", agent.name, *agent_flags)

        with concurrent.futures.ThreadPoolExecutor(2) as pool:
            list(pool.map(start_agent, range(options.nodes)))
        self.wait("Ready nodes", lambda: short_of(len(self.api.schedulable_nodes()), options.nodes))
        say(f"{options.nodes} nodes are Ready")

    def wait(self, what, pending, period=1):
        """As `wait_for`, but fails at once if a server or an agent has exited."""
        def checked():
            for host in self.servers + self.agents:
                host.check()
            return pending()

        wait_for(what, checked, self.deadline, period)

    def wait_servers(self):
        self.wait("servers to be ready", lambda: [one.name for one in self.servers if one.process and not one.is_ready()], 0.2)


def add_users(work, hosts):
    """Mounts extended copies over the files of users and subordinate IDs."""
    subordinate = "{name}:{first}:65536"
    lines = {"passwd": "{name}:x:{uid}:{uid}::{home}:/bin/false", "group": "{name}:x:{uid}:", "subuid": subordinate, "subgid": subordinate}
    (work / "etc").mkdir()
    for file, line in lines.items():
        original = pathlib.Path("/etc", file)
        added = [line.format(name=f"bench-{host.name}", uid=host.uid, first=host.uid + 1, home=host.home) for host in hosts]
        kept = original.read_text().splitlines() if original.exists() else []
        (work / "etc" / file).write_text("\n".join([*kept, *added, ""]))
    # An overlay, because useradd on the host replaces these files, which would detach bind mounts on them.
    run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={work / 'etc'}:/etc", "/etc")
