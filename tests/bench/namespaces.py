"""Linux namespaces for benchmarks: one set around a whole script, and one network namespace per simulated host."""

import contextlib
import os
import pathlib
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import time

from usage import children

WORK_VARIABLE = "SKIFF_BENCH_WORK"


def run(*command, **options):
    return subprocess.run(command, check=True, capture_output=True, text=True, **options).stdout


def isolate(logs=None):
    """Runs the script again in its own PID, mount and network namespaces, and returns a temporary directory there.

    However the script ends, the kernel then removes its processes, mounts and links. The calling process only waits for
    that, copies the `*.log` files to `logs`, removes the directory and exits.
    """
    if WORK_VARIABLE in os.environ:
        _, limit = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
        run("ip", "link", "set", "lo", "up")
        return pathlib.Path(os.environ[WORK_VARIABLE])
    work = pathlib.Path(tempfile.mkdtemp(prefix="skiff-bench-"))
    work.chmod(0o755)
    user = ["--user", "--map-root-user"] if os.geteuid() else []
    unshare = ["setpriv", "--pdeathsig", "KILL", "unshare", *user, "--net", "--pid", "--mount-proc", "--kill-child"]
    # The shell is process 1, and reaps orphans.
    script = ["sh", "-c", '"$@"; exit $?', "sh", sys.executable, *sys.argv]
    environment = dict(os.environ, TMPDIR=str(work), **{WORK_VARIABLE: str(work)})
    child = subprocess.Popen([*unshare, *script], env=environment, stdin=subprocess.DEVNULL, start_new_session=True)
    signals = []

    def stop(number, _):
        signals.append(number)
        with contextlib.suppress(OSError):
            # The script, or whichever of its ancestors has started. unshare then waits until the namespace is
            # empty.
            shell = (children(child.pid) or [child.pid])[0]
            os.kill((children(shell) or [shell])[0], signal.SIGKILL)

    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, stop)
    status = child.wait()
    try:
        if logs:
            logs.mkdir(parents=True, exist_ok=True)
            for log in work.glob("*.log"):
                shutil.copy(log, logs)
    finally:
        shutil.rmtree(work)
    sys.exit(128 + signals[0] if signals else status)


class Netns:
    """A network namespace held by a process that sleeps."""

    def __init__(self):
        self.holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
        own = os.readlink("/proc/self/ns/net")
        while os.readlink(f"/proc/{self.holder.pid}/ns/net") == own:
            time.sleep(0.01)
        self.pid = self.holder.pid
        self.ip("link set lo up")
        # As in pods: the inherited congestion control may suit WANs only.
        self.run("sh", "-c", "echo cubic >/proc/sys/net/ipv4/tcp_congestion_control || true")

    def command(self, *words):
        return ["nsenter", f"--net=/proc/{self.pid}/ns/net", "--", *words]

    def run(self, *words, **options):
        return run(*self.command(*words), **options)

    def ip(self, words):
        return self.run("ip", *words.split())

    def close(self):
        self.holder.kill()
        self.holder.wait()


class Bridge:
    """A bridge in the script's own network namespace, or in `netns`. Its address is the hosts' default gateway."""

    GATEWAY = "192.168.60.1"
    HOSTS = 1000

    def __init__(self, netns=None):
        self.pid = netns.pid if netns else os.getpid()
        self.ip = netns.ip if netns else lambda words: run("ip", *words.split())
        # Without its own MAC address, a bridge takes the lowest of its ports', which changes as hosts are
        # added.
        self.ip("link add lan0 address 02:00:00:00:00:01 type bridge")
        self.ip(f"address add {self.GATEWAY}/22 dev lan0")
        self.ip("link set lan0 up")

    def plug(self, host, number):
        """Connects a `Netns` as host `number`, below `HOSTS`, and returns its address."""
        address = f"192.168.{60 + number // 250}.{2 + number % 250}"
        host.ip(f"link add eth0 type veth peer name port{number} netns /proc/{self.pid}/ns/net")
        self.ip(f"link set port{number} master lan0 up")
        host.ip("link set eth0 up")
        host.ip(f"address add {address}/22 dev eth0")
        host.ip(f"route add default via {self.GATEWAY}")
        host.run("sh", "-c", "echo 0 2147483647 >/proc/sys/net/ipv4/ping_group_range")
        return address
