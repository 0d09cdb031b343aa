"""Runs the pods on the node of $KUBECONFIG, and collects what the probe wrote."""

import concurrent.futures
import fcntl
import json
import os
import pathlib
import subprocess
import sys
import time
from collections.abc import Callable

from . import specs
from .specs import Json
from .stops import Stop

TIMEOUT_SECONDS = 90
PODS_AT_ONCE = 6


def kubectl(*words: str, stdin: Json | None = None) -> str:
    done = subprocess.run(["kubectl", *words], input=json.dumps(stdin), capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS)
    if done.returncode != 0:
        raise RuntimeError(f"kubectl {' '.join(words)}: {done.stderr}")
    return done.stdout


def wait_for(pod: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(kubectl("get", "pod", pod, "--output=jsonpath={.status}") + kubectl("events", f"--for=pod/{pod}"))
        time.sleep(0.1)


def prepare() -> None:
    """Creates the objects that the pods refer to, and a directory of the node that has a mount in it."""
    host = pathlib.Path(specs.HOST)
    for name in ("directory", "mount"):
        (host / name).mkdir(parents=True)
    (host / "file").write_text("node")
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "inner", host / "mount"], check=True)
    items = [{"apiVersion": "v1", "metadata": specs.NAMED, **each} for each in specs.OBJECTS]
    kubectl("create", "-f", "-", stdin={"apiVersion": "v1", "kind": "List", "items": items})
    kubectl("wait", "--for=condition=Ready", "--timeout=80s", "node/compare-node")


def create(pod: Json) -> pathlib.Path:
    out = pathlib.Path(specs.OUT, pod["metadata"]["name"])
    out.mkdir(parents=True)
    out.chmod(0o777)
    (out / "events").touch()
    (out / "events").chmod(0o666)
    kubectl("create", "--validate=false", "-f", "-", stdin=pod)
    return out


def look(pod: Json) -> Json:
    """Returns the report of each process of a generated pod."""
    name, out = pod["metadata"]["name"], create(pod)
    roles = ["main", "hook", "check", *(each["name"] for each in pod["spec"].get("initContainers", []))]
    wait_for(name, lambda: all((out / role).exists() for role in roles))
    kubectl("wait", "--for=condition=Ready", "--timeout=80s", f"pod/{name}")
    kubectl("exec", name, "--container=main", "--", "/probe", "exec")
    address = kubectl("get", "pod", name, "--output=jsonpath={.status.podIP}")
    kubectl("delete", "pod", name, "--wait=false")
    node = {kind: os.readlink(f"/proc/self/ns/{kind}") for kind in os.listdir("/proc/self/ns")}
    return {"address": address, "node": node, "reports": {role: (out / role).read_text(errors="replace") for role in [*roles, "exec"]}}


def stop(name: str, case: Stop) -> Json:
    """Returns the events of a pod that is stopped, with their times. A process that ends without having logged so was killed."""
    out = create(case.pod(name))
    ends: dict[str, float] = {}

    def events() -> list[list[str]]:
        return [line.split(" ", 2) for line in (out / "events").read_text().splitlines()]

    def started() -> set[str]:
        return {process for _, process, _ in events()}

    def have_ended() -> bool:
        for process in started() - set(ends):
            with (out / f"{process}.lock").open() as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError:
                    continue
                ends[process] = time.monotonic()
        return started() <= set(ends)

    wait_for(name, lambda: started() >= set(case.awaited))
    if case.steps:
        kubectl("wait", "--for=condition=PodReadyToStartContainers", "--timeout=80s", f"pod/{name}")
    for step in case.steps:
        if isinstance(step, int):
            time.sleep(step)
        elif isinstance(step, str):
            (out / step).touch()
        else:
            kubectl("delete", "pod", name, "--wait=false", *step)
    wait_for(name, have_ended)
    logged = [(float(at), process, event) for at, process, event in events()]
    exited = {process for _, process, event in logged if event == "exits"}
    return {"events": sorted(logged + [(at, process, "is killed") for process, at in ends.items() if process not in exited])}


def observe(pods: dict[str, Json], stops: dict[str, Stop]) -> dict[str, Json]:
    """Returns the observations by pod. A pod that fails is reported and left out."""
    prepare()
    seen = {}
    with concurrent.futures.ThreadPoolExecutor(PODS_AT_ONCE) as pool:
        # The stops come first, because the starts of many other pods would disturb their times.
        for jobs in (((name, pool.submit(stop, name, stops[name])) for name in stops), ((name, pool.submit(look, pods[name])) for name in pods)):
            for name, job in dict(jobs).items():
                try:
                    seen[name] = job.result()
                except (RuntimeError, TimeoutError, subprocess.TimeoutExpired) as error:
                    print(f"{name}: {error}", file=sys.stderr)
    return seen
