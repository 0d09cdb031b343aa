"""The loss of a volume's machine, for `run` and for guests."""

import datetime
import pathlib
import subprocess
import tempfile

from client import say
from databases import expect

TAINT = "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute"


def seconds(timestamp):
    return datetime.datetime.fromisoformat(timestamp).timestamp()


def standby_time(status, node):
    return max((seconds(seal["time"]) for seal in status["reports"].get(node, {}).get("sealed", {}).values()), default=0)


def fail_over(load, standby, interval, by_taint):
    """Cuts the owner's power, fails over to the machine `standby`, and starts the owner again."""
    db, cluster = load.databases, load.databases.cluster
    owner = cluster.machines[db.status()["owner"]]
    earlier = set(db.copies(owner)) - {db.volume}
    load.wait_for_writes()
    db.annotate({"skiff.dev/standby-interval": interval, "skiff.dev/standby-node": standby.name})
    shown = 0
    for update in range(1, 4):
        status = db.wait_status(f"update {update} of the standby copy", lambda now, last=shown: standby_time(now, standby.name) > last)
        shown = standby_time(status, standby.name)
    say(f"{standby.name} has a standby copy; its last update paused the pod for {status['reports'][owner.name].get('pauseMillis')} ms")
    load.wait_for_writes()

    owner.power_off()
    if by_taint:
        cluster.kubectl("taint", "node", owner.name, TAINT)
    written = load.acknowledged()
    if not by_taint:
        say(standby.skiff("volume", "failover", f"default/{db.name}", "--yes"))
    answer = db.wait_status("the failover", lambda now: now["owner"] == standby.name)["answer"]
    reported = seconds(answer["dataTime"])
    expect(reported >= shown, f"the data is older than the standby copy that was shown: {answer}")
    older = load.acknowledged(before=reported)
    newer = {engine: written[engine] - older[engine] for engine in written}
    load.forget(newer)
    load.verify()
    pod = db.pod()
    expect(pod["spec"]["nodeName"] == standby.name, f"the pod runs on {pod['spec']['nodeName']}")
    say(f"ok: {answer['message']}: it has all {sum(map(len, older.values()))} older rows; {sum(map(len, newer.values()))} were newer")

    db.annotate({"skiff.dev/standby-interval": None, "skiff.dev/standby-node": None})
    owner.power_on()
    db.wait_status(f"{owner.name} to give the volume up", lambda now: not now.get("retired"))
    if by_taint:
        cluster.kubectl("taint", "node", owner.name, f"{TAINT}-")
    copies = sorted(set(db.copies(owner)) - earlier)
    expect(len(copies) == 1 and "-aside-" in copies[0], f"{owner.name} has not set its copy aside: {copies}")
    expect_untouched(owner, copies[0], written["sqlite-wal"], reported)
    expect(not owner.runs("postgres"), f"{owner.name} runs the database again")
    load.verify()
    expect(db.pod()["metadata"]["uid"] == pod["metadata"]["uid"], f"the return of {owner.name} has replaced the pod")
    say(f"ok: {owner.name} is fenced, and {copies[0]} has the newer rows")


def expect_untouched(machine, copy, rows, since):
    """Checks that a copy has these rows, and that PostgreSQL has not started on it since that time."""
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "-xC", folder], input=machine.export(copy), check=True)
        stored = subprocess.check_output(["sqlite3", f"{folder}/7002.db", "SELECT id FROM notes"])
        started = int(pathlib.Path(folder, "postgres/postmaster.pid").read_text().splitlines()[2])
    expect(started < since, f"PostgreSQL has started again on {copy}")
    expect(rows <= set(map(int, stored.split())), f"{copy} lacks rows that {machine.name} has acknowledged")
