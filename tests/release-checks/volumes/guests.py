#!/usr/bin/python3
"""The step `standby` of tests/release-checks/vm/scenario. The rootless guests n1 and n2 have the image, and freeze pods with a delegated cgroup."""

import os
import pathlib
import subprocess
import sys

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[2] / "bench"))
from client import Client, Failure, wait_for
from databases import Databases, Load, create_claim
from failover import fail_over


def run(*words):
    return subprocess.check_output(words, stdin=subprocess.DEVNULL)


class Guest:
    def __init__(self, number):
        self.number, self.name, self.address, self.is_on = number, f"n{number}", f"10.77.0.1{number}", True

    def skiff(self, *words):
        return run("guest", "ssh", self.number, "skiff", *words).decode()

    def export(self, copy):
        return run("guest", "ssh", self.number, "skiff", "volume", "export", copy)

    def runs(self, program):
        return program in run("guest", "ssh", self.number, "ps -eo comm=").decode().split()

    def power_off(self):
        self.is_on = False
        run("guest", "cut", self.number)

    def power_on(self):
        for action in ("start", "wait"):
            subprocess.run(["guest", action, self.number], stdin=subprocess.DEVNULL, check=True)
        self.is_on = True


class Guests:
    timeout = 30

    def __init__(self):
        self.machines = {guest.name: guest for guest in map(Guest, "12")}
        self.call = Client(self.machines["n1"].address, 6443, pathlib.Path(os.environ["KUBECONFIG"])).call

    def kubectl(self, *words):
        subprocess.run(["kubectl", f"--cache-dir={os.environ['VMDIR']}/cache", *words], check=True)

    def wait(self, what, pending):
        wait_for(what, pending, 400, 2)


def main():
    cluster = Guests()
    create_claim(cluster, "db", "n2", {"skiff.dev/max-pause": "1m"})
    load = Load(Databases(cluster, "db"), interval=0.3)
    fail_over(load, cluster.machines["n1"], "10s", by_taint=True)
    load.ended.set()
    load.databases.delete()


try:
    main()
except Failure as failure:
    sys.exit(f"FAILED: {failure}")
