"""A one-node cluster in network, mount and PID namespaces that have no route out and end with the script."""

import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile

NODE = "198.51.100.2"
API_PORT = 6443
USER = 47112
STAGE, OUTER = "SKIFF_SANDBOX_STAGE", "SKIFF_SANDBOX_OUTER"
REPOSITORY = pathlib.Path(__file__).resolve().parents[2]


def run(*words, **options) -> str:
    done = subprocess.run([str(word) for word in words], check=False, capture_output=True, text=True, **options)
    if done.returncode != 0:
        sys.exit(f"{' '.join(done.args)} exited with {done.returncode}: {done.stderr.strip()}")
    return done.stdout


def namespaces() -> set[str]:
    return {os.readlink(f"/proc/self/ns/{kind}") for kind in ("net", "mnt", "pid", "uts")}


def restart_inside(logs: pathlib.Path | None) -> int:
    """Runs this script again in new namespaces, and returns its exit code when they are empty."""
    with tempfile.TemporaryDirectory(prefix="skiff-sandbox-", dir="/var/tmp") as stage:
        # The shell is the first process, and reaps orphans.
        command = ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--kill-child",
                   "--mount-proc", "bash", "-c", '"$@"; exit $?', "init", sys.executable, "-u", *sys.argv]
        child = subprocess.Popen(command, env=os.environ | {STAGE: stage, OUTER: " ".join(namespaces())})

        def end(*_):
            for pid in pathlib.Path(f"/proc/{child.pid}/task/{child.pid}/children").read_text().split():
                os.kill(int(pid), signal.SIGKILL)

        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, end)
        code = child.wait()
        for folder in ("data/logs", "data/agent/logs"):
            if logs and pathlib.Path(stage, folder).exists():
                shutil.copytree(pathlib.Path(stage, folder), logs, dirs_exist_ok=True)
        return code


class Sandbox:
    """Creating one restarts the script inside. The script stays root there, and skiff runs as an ordinary user unless `is_root`."""

    def __init__(self, tools: list[str], logs: pathlib.Path | None = None, *, is_root: bool = False):
        skiff = os.environ.get("SKIFF") or os.environ.get("SKIFF_BIN") or str(REPOSITORY / "target/debug/skiff")
        if missing := [tool for tool in (skiff, "ip", "newuidmap", *tools) if not shutil.which(tool)]:
            sys.exit(f"not found: {', '.join(missing)}")
        if os.geteuid() != 0:
            sys.exit("needs root, to create namespaces")
        if OUTER not in os.environ:
            sys.exit(restart_inside(logs))
        if os.getppid() != 1 or namespaces() & set(os.environ[OUTER].split()):
            sys.exit("must run in namespaces of its own")
        os.umask(0o022)
        self.is_root = is_root
        self.user = 0 if is_root else USER
        self.dir = pathlib.Path(os.environ[STAGE])
        self.kubeconfig = self.dir / "data/kubeconfig"
        self.binary = self.install(skiff, "skiff")
        self.create_network()
        self.create_user()

    def install(self, program: str, name: str) -> pathlib.Path:
        """Puts a program where the user can run it and a rebuild does not replace it."""
        source = os.path.realpath(shutil.which(program))
        try:
            os.link(source, self.dir / name)
        except OSError:
            shutil.copy(source, self.dir / name)
        return self.dir / name

    def create_network(self) -> None:
        run("hostname", "node")
        run("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth1")
        run("ip", "address", "add", f"{NODE}/32", "dev", "eth0")
        for link in ("lo", "eth0", "eth1"):
            run("ip", "link", "set", link, "up")
        pathlib.Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").write_text("0")

    def create_user(self) -> None:
        files = {
            "passwd": f"root:x:0:0::/root:/bin/sh\nsandbox:x:{USER}:{USER}::{self.dir}:/bin/sh\n",
            "subuid": "sandbox:47200000:65536\n",
            "subgid": "sandbox:47200000:65536\n",
            "resolv.conf": "nameserver 127.0.0.1\n",
            "hosts": f"127.0.0.1 localhost\n{NODE} node\n",
        }
        for name in ("etc", "etc.work"):
            (self.dir / name).mkdir()
        for name, text in files.items():
            (self.dir / "etc" / name).write_text(text)
        run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir=/etc,upperdir={self.dir}/etc,workdir={self.dir}/etc.work", "/etc")
        os.chown(self.dir, self.user, self.user)
        self.dir.chmod(0o755)

    def protect_host(self) -> None:
        """Keeps hostPaths from changing the machine: /run and /tmp are empty, /opt and /var overlays like /etc, / and /dev read-only."""
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run")
        run("mount", "-t", "tmpfs", "tmpfs", "/tmp")
        run("mount", "--mkdir", "--bind", self.dir, "/tmp/stage")
        for name in ("opt", "var"):
            for folder in (name, f"{name}.work"):
                pathlib.Path("/tmp", folder).mkdir()
            run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir=/{name},upperdir=/tmp/{name},workdir=/tmp/{name}.work", f"/{name}")
        # The data directory cannot be on an overlay.
        run("mount", "--move", "/tmp/stage", self.dir)
        for path in ("/", "/dev"):
            run("mount", "-o", "remount,bind,ro", path)
        # As under systemd. These mounts were private, so they have no peers outside.
        run("mount", "--make-rshared", "/")

    def add_addresses(self, addresses: list[str]) -> None:
        run("ip", "-batch", "-", input="".join(f"address add {address}/32 dev lo\n" for address in addresses))

    def as_user(self, *words) -> str:
        env = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": str(self.dir),
               "SKIFF_DATA_DIR": f"{self.dir}/data", "SKIFF_RUN_DIR": f"{self.dir}/run"}
        return run(*words, user=self.user, group=self.user, extra_groups=[], env=env, cwd=self.dir)

    def up(self, *flags: str) -> None:
        self.as_user(self.binary, "up", "--lan", "--advertise", NODE, "--node-ip", NODE, "--port", API_PORT, *flags)
