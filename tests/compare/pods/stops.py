"""Pods that start and stop in many ways, to compare which signals and hooks their processes get, and when."""

import dataclasses
from typing import Any

from .specs import Json, manifest

# A process that lingers so long after a signal has to be killed.
FOREVER = 600


@dataclasses.dataclass
class Stop:
    """`steps` begin when the processes `awaited` have started. Each is a pause in seconds, a file to create in /out, or a deletion."""

    spec: Json
    steps: tuple[int | str | list[str], ...] = ([],)
    awaited: tuple[str, ...] = ("main",)

    def pod(self, name: str) -> Json:
        return manifest(name, self.spec)


def server(name: str, linger: int, **fields: Any) -> Json:
    return {"name": name, "image": "localhost/plain:v1", "args": ["serve", name, str(linger)], **fields}


def sidecar(name: str, linger: int, **fields: Any) -> Json:
    return server(name, linger, restartPolicy="Always", **fields)


def hook(when: str, name: str, seconds: int, code: int = 0) -> Json:
    return {when: {"exec": {"command": ["/probe", "step", name, str(seconds), str(code)]}}}


def spec(grace: int, *containers: Json, **fields: Any) -> Json:
    return {"terminationGracePeriodSeconds": grace, "containers": list(containers), **fields}


def liveness(**fields: Any) -> Json:
    return {"exec": {"command": ["/probe", "absent", "/out/sick"]}, "periodSeconds": 2, "timeoutSeconds": 30, "failureThreshold": 1, **fields}


STUBBORN = server("main", FOREVER)
HOOKED = server("main", FOREVER, lifecycle=hook("preStop", "pre-stop", 2))
PARENT = server("main", 2, args=["parent", "main", "2"])
SIDECARS = [sidecar("first", 2), sidecar("second", 2)]
STUBBORN_SIDECAR = [sidecar("first", FOREVER)]
STOPS = {
    "exits": Stop(spec(30, server("main", 2))),
    "ignores": Stop(spec(4, STUBBORN)),
    "image-signal": Stop(spec(30, server("main", 0, image="localhost/named:v1"))),
    "grace-0": Stop(spec(0, STUBBORN)),
    "grace-1": Stop(spec(1, STUBBORN)),
    "forced": Stop(spec(4, STUBBORN), (["--force", "--grace-period=0"],)),
    "shortened": Stop(spec(12, STUBBORN), ([], 2, ["--grace-period=1"])),
    "hook": Stop(spec(6, HOOKED)),
    "hook-fails": Stop(spec(4, server("main", FOREVER, lifecycle=hook("preStop", "pre-stop", 0, 1)))),
    "hook-nearly-late": Stop(spec(5, server("main", FOREVER, lifecycle=hook("preStop", "pre-stop", 4)))),
    "hook-late": Stop(spec(3, server("main", FOREVER, lifecycle=hook("preStop", "pre-stop", FOREVER)))),
    "hook-sleeps": Stop(spec(30, server("main", 0, lifecycle={"preStop": {"sleep": {"seconds": 3}}}), server("other", 0)), awaited=("main", "other")),
    "child": Stop(spec(30, PARENT), awaited=("main", "child")),
    "child-shared": Stop(spec(30, PARENT, server("other", 5), shareProcessNamespace=True), awaited=("main", "child", "other")),
    "child-host": Stop(spec(30, PARENT, server("other", 5), hostPID=True), awaited=("main", "child", "other")),
    "sidecars": Stop(spec(30, server("main", 2), initContainers=SIDECARS)),
    "sidecar-hook": Stop(spec(30, server("main", 4), initContainers=[sidecar("first", 0, lifecycle=hook("preStop", "pre-stop", 2))])),
    "sidecar-late": Stop(spec(4, STUBBORN, initContainers=STUBBORN_SIDECAR)),
    "sidecar-ignores": Stop(spec(6, server("main", 2), initContainers=STUBBORN_SIDECAR)),
    "sidecar-hook-late": Stop(spec(5, server("main", 2), initContainers=[sidecar("first", FOREVER, lifecycle=hook("preStop", "pre-stop", 4))])),
    "completed": Stop(spec(30, STUBBORN, initContainers=SIDECARS), ("main.finish",)),
    "initializing": Stop(spec(4, STUBBORN, initContainers=[sidecar("first", 0), server("init", 2)]), awaited=("first", "init")),
    "unhealthy": Stop(spec(6, HOOKED | {"livenessProbe": liveness()}), ("sick",)),
    "unhealthy-own-grace": Stop(spec(8, STUBBORN | {"livenessProbe": liveness(terminationGracePeriodSeconds=4)}), ("sick",)),
    "unhealthy-grace-0": Stop(spec(0, HOOKED | {"livenessProbe": liveness()}), ("sick",)),
    "start-hook-fails": Stop(spec(6, server("main", FOREVER, lifecycle=hook("postStart", "post-start", 2, 1) | hook("preStop", "pre-stop", 2))), ()),
    "start-hook-holds-next": Stop(spec(1, server("main", 0, args=["step", "main", "6", "0"], lifecycle=hook("postStart", "post-start", 3)),
                                       server("next", 0, args=["step", "next", "0", "0"])), (), ("main", "next")),
    "deadline": Stop(spec(6, HOOKED, activeDeadlineSeconds=15), ()),
}
