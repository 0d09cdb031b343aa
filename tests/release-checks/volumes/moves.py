"""Moves that are interrupted at a chosen step.

Both copies last seconds, because of the transfer rate and the pod's preStop hook. The other steps take milliseconds, so an admission
policy holds the switch back, and SIGSTOP the source's cleanup.
"""

import signal

from client import say, short_of
from databases import expect

STEPS = ["Copy", "Stop", "Install", "Switched"]
VICTIMS = ["source-agent", "target-agent", "leader", "source-machine", "target-machine"]


def prepare(cluster):
    cluster.kubectl("annotate", "nodes", "--all", "skiff.dev/volume-transfer-rate=16Mi")
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["persistentvolumes"], "operations": ["UPDATE"]}
    stays = "object.metadata.labels['skiff.dev/node'] == oldObject.metadata.labels['skiff.dev/node']"
    policy = {"matchConstraints": {"resourceRules": [rule], "objectSelector": {"matchLabels": {"held": "true"}}},
              "validations": [{"expression": stays}]}
    binding = {"policyName": "held", "validationActions": ["Deny"]}
    group = "admissionregistration.k8s.io/v1"
    for kind, plural, spec in (("Policy", "policies", policy), ("PolicyBinding", "policybindings", binding)):
        body = {"apiVersion": group, "kind": f"ValidatingAdmission{kind}", "metadata": {"name": "held"}, "spec": spec}
        cluster.call("POST", f"/apis/{group}/validatingadmission{plural}", body)


def next_machine(db):
    names = list(db.cluster.machines)
    return db.cluster.machines[names[names.index(db.status()["owner"]) - 1]]


class Move:
    def __init__(self, load):
        self.load, self.db, self.cluster = load, load.databases, load.databases.cluster
        self.before = self.db.status()
        self.source, self.target = self.cluster.machines[self.before["owner"]], next_machine(self.db)

    def command(self, *flags):
        return self.cluster.server().skiff("volume", "move", f"default/{self.db.name}", *flags)

    def hold_switch(self, is_held):
        labels = {"held": "true" if is_held else None}
        self.cluster.call("PATCH", f"/api/v1/persistentvolumes/{self.db.volume}", {"metadata": {"labels": labels}})

    def step(self, status):
        if status["owner"] == self.target.name:
            return "Switched" if (self.source.disk / "volumes" / self.db.volume).exists() else "Done"
        return status.get("handover", {}).get("phase")

    def wait_step(self, step):
        self.db.wait_status(f"the step {step}", lambda status: self.step(status) == step)

    def run_until(self, step):
        self.hold_switch(step in ("Install", "Switched"))
        self.command("--to", self.target.name, "--no-wait")
        if step == "Switched":
            self.wait_step("Install")
            self.source.agent.send_signal(signal.SIGSTOP)
            self.hold_switch(False)
        self.wait_step(step)
        if step == "Stop":
            self.cluster.wait("the pod to stop", lambda: self.source.runs("skiff-pod"))
        if step in ("Copy", "Stop"):
            wanted = self.target.received_bytes() + (2 << 20)
            self.cluster.wait("data to flow", lambda: short_of(self.target.received_bytes(), wanted))

    def finish(self, owner, what):
        """Checks that the volume ends up on `owner` alone, with every row."""
        self.hold_switch(False)
        status = self.db.wait_status("the move to end", lambda now: not now.get("handover") and not now.get("retired"))
        expect(status["owner"] == owner.name, f"the owner is not {owner.name}: {status}")
        expect(status["epoch"] == self.before.get("epoch", 0) + (owner is not self.source), f"the epoch is wrong: {status}")
        rows = self.load.verify()
        expect(self.db.pod()["spec"]["nodeName"] == owner.name, f"the pod is not on {owner.name}")
        for machine in self.cluster.machines.values():
            copies = self.db.copies(machine)
            expect(copies == ([self.db.volume] if machine is owner else []), f"{machine.name} has {copies}")
        say(f"ok: {what}: {rows} rows. {status['answer']['message']}")


def kill(load, step, victim):
    move = Move(load)
    leader = move.cluster.leader()
    kills = [move.source.kill_agent, move.target.kill_agent, leader.kill, move.source.power_off, move.target.power_off]
    move.run_until(step)
    expect(victim != "leader" or move.cluster.leader() is leader, "the leader has changed")
    kills[VICTIMS.index(victim)]()
    # Steps only advance, so one that is current before and after the kill was hit.
    hit = move.step(move.db.status())
    expect(hit == step, f"the kill has missed {step}: the move is at {hit}")
    if move.source.agent:
        move.source.agent.send_signal(signal.SIGCONT)
    move.cluster.heal()
    move.finish(move.target, f"{victim} killed at {step}")


def cancel(load, step):
    move = Move(load)
    move.run_until(step)
    move.command("--cancel")
    move.finish(move.source, f"cancelled at {step}")


def fill_disk(load, step):
    """Fills the target's disk during a step, or with `Start` before the move."""
    move = Move(load)
    pod = move.db.pod()["metadata"]["uid"]
    if step != "Start":
        move.run_until(step)
    with move.target.full_disk():
        if step == "Start":
            move.command("--to", move.target.name, "--no-wait")
        status = move.db.wait_status("the move to fail", lambda now: now.get("answer") != move.before.get("answer") and "handover" not in now)
        expect(any(word in status["answer"]["message"] for word in ("space", "free", "full")), f"the answer names no full disk: {status}")
        move.finish(move.source, f"disk full at {step}")
    expect(step == "Stop" or move.db.pod()["metadata"]["uid"] == pod, "the pod was stopped in vain")


def drain(load):
    move = Move(load)
    move.db.annotate({"skiff.dev/follow-pod": "true"})
    move.cluster.kubectl("drain", move.source.name)
    status = move.db.wait_status("the volume to follow", lambda now: now["owner"] != move.source.name)
    move.finish(move.cluster.machines[status["owner"]], "drained")
    move.cluster.kubectl("uncordon", move.source.name)
    move.db.annotate({"skiff.dev/follow-pod": None})
