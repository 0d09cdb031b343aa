"""Three machines, each with a rootless server and agent, its own ID range, and a small ext4 disk for volumes."""

import contextlib
import os
import pathlib
import shutil
import subprocess

from client import Failure, short_of, wait_for
from databases import IMAGE, expect
from hosts import Server, add_users
from namespaces import Bridge, run


class Machine(Server):
    def __init__(self, work, bridge, number):
        super().__init__(work, bridge, number, f"n{number}")
        self.agent, self.is_on, self.disk = None, True, self.home / "disk"
        image = work / f"{self.name}.img"
        run("mkfs.ext4", "-q", "-m", "0", "-E", f"root_owner={self.uid}:{self.uid}", image, "800M")
        self.disk.mkdir()
        run("mount", "-o", "loop", image, self.disk)

    def start_agent(self):
        with open(self.log.with_suffix(".agent.log"), "ab") as log:
            words = ["agent", "--local-server", "--node-name", self.name, "--volume-dir", self.disk / "volumes"]
            self.agent = subprocess.Popen([*self.words, *words], stdout=log, stderr=log, **self.options)

    def kill_agent(self):
        self.agent.kill()
        self.agent.wait()
        self.agent = None

    def power_off(self):
        self.is_on = False
        self.ip("link set eth0 down")
        self.kill_agent()
        super().power_off()
        shutil.rmtree(self.home / "run")

    def power_on(self):
        """Starts whatever does not run."""
        self.ip("link set eth0 up")
        self.ip(f"route replace default via {Bridge.GATEWAY}")
        if not self.process:
            self.serve()
            wait_for(f"server {self.name}", lambda: not self.is_ready(), 120, 0.1)
        if not self.agent:
            self.start_agent()
        self.is_on = True

    def check(self):
        super().check()
        expect(not self.agent or self.agent.poll() is None, f"the agent of {self.name} has exited")

    def runs(self, program):
        return any(name == program and pid in self.pids() for pid, name in processes())

    def export(self, copy):
        return subprocess.check_output([*self.words, "volume", "export", copy], **self.options)

    def received_bytes(self):
        return int(pathlib.Path(f"/proc/{self.pid}/net/dev").read_text().split("eth0:")[1].split()[0])

    @contextlib.contextmanager
    def full_disk(self):
        with open(self.disk / "filler", "wb") as filler:
            for chunk in (16 << 20, 4096):
                with contextlib.suppress(OSError):
                    while True:
                        os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, chunk)
        expect(shutil.disk_usage(self.disk).free < 8 << 20, f"the disk of {self.name} is not full")
        yield
        (self.disk / "filler").unlink()


def processes():
    return [(int(pid), name) for pid, name in (line.split(None, 1) for line in run("ps", "-eo", "pid=,comm=").splitlines())]


class Machines:
    timeout = 3

    def __init__(self, work, skiff, deadline):
        expect(os.getppid() == 1 and len(run("ip", "-o", "link", "show", "up").splitlines()) == 1, "must run in namespaces of its own")
        self.work, self.deadline = work, deadline
        os.umask(0o022)
        shutil.copy(skiff, work / "skiff")
        run(pathlib.Path(__file__).with_name("image.sh"), work / "image.tar")
        bridge = Bridge()
        first, *others = machines = [Machine(work, bridge, number) for number in (1, 2, 3)]
        self.machines = {machine.name: machine for machine in machines}
        add_users(work, machines)
        for machine in machines:
            machine.skiff("image", "import", work / "image.tar", "--name", IMAGE)
            machine.serve(*(["--join", first.api.url(), "--token", first.skiff("token", "--server")] if machine in others else []))
            self.wait(f"server {machine.name}", lambda machine=machine: not machine.is_ready())
            machine.start_agent()
        self.wait("all servers to vote", lambda: short_of(sum(member["role"] == "voter" for member in first.members()), 3))
        self.heal()

    def heal(self):
        for machine in self.machines.values():
            machine.power_on()
        self.wait("the servers", lambda: [name for name, machine in self.machines.items() if not machine.is_ready()])
        self.wait("Ready nodes", lambda: short_of(len(self.server().api.schedulable_nodes()), 3))

    def server(self):
        return next(machine for machine in self.machines.values() if machine.process)

    def leader(self):
        [leader] = [member for member in self.server().members() if member["leader"]]
        return next(machine for machine in self.machines.values() if machine.address in leader["address"])

    def call(self, *request):
        return self.server().api.call(*request)

    def kubectl(self, *words):
        api = self.server().api
        command = ["kubectl", "--kubeconfig", api.kubeconfig, "--server", api.url(), "--cache-dir", self.work / "cache", *words]
        done = subprocess.run(command, check=False, capture_output=True, text=True, timeout=self.deadline, env={"PATH": os.environ["PATH"]})
        if done.returncode:
            raise Failure(f"kubectl {' '.join(words)}: {done.stdout}{done.stderr}")
        return done.stdout

    def wait(self, what, pending):
        def checked():
            for machine in self.machines.values():
                machine.check()
            return pending()

        wait_for(what, checked, self.deadline, 0.1)
