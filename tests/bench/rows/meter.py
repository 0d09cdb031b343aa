"""Measures all processes of the benchmark's PID namespace: clients, servers, agents and pods."""

import contextlib
import dataclasses
import os
import pathlib
import resource
import time
from collections.abc import Callable

from usage import cpu_seconds, peak_rss

TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")
REST_WINDOW_SECONDS = 0.05
REST_SHARE_OF_A_CORE = 0.25
REST_PATIENCE_SECONDS = 15


@dataclasses.dataclass(frozen=True)
class Cost:
    """Times are in seconds."""

    wall: float
    cpu: float
    # The part of `cpu` in the processes that ran before and after, which are mostly skiff's server and agent.
    daemon_cpu: float = 0
    # The largest rise of such a process's peak RSS, in bytes.
    added_memory: int = 0


def other_pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit() and int(name) != os.getpid()]


def reaped_cpu_seconds(pid: int) -> float:
    """CPU time of the children that a process has waited for. Process 1 waits for the orphans."""
    with contextlib.suppress(OSError):
        fields = pathlib.Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        return (int(fields[13]) + int(fields[14])) / TICKS_PER_SECOND
    return 0


def own_cpu_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


class Reading:
    """The counters of all processes but this one."""

    def __init__(self) -> None:
        self.cpu = {pid: cpu_seconds(pid) for pid in other_pids()}
        self.total_cpu = sum(self.cpu.values()) + sum(map(reaped_cpu_seconds, self.cpu))
        self.peaks = {pid: peak_rss(pid) for pid in self.cpu}


def timed(operation: Callable[[], str]) -> tuple[Cost, str]:
    """Returns the cost and the output of an operation."""
    before = Reading()
    own_before, begun = own_cpu_seconds(), time.monotonic()
    output = operation()
    wall, own = time.monotonic() - begun, own_cpu_seconds() - own_before
    after = Reading()
    lasting = before.cpu.keys() & after.cpu.keys()
    return Cost(
        wall=wall,
        # The time of a container that ends meanwhile is lost, because skiff's spawner waits for no child.
        cpu=own + max(0, after.total_cpu - before.total_cpu),
        daemon_cpu=sum(max(0, after.cpu[pid] - before.cpu[pid]) for pid in lasting),
        added_memory=max([0, *(after.peaks[pid] - before.peaks[pid] for pid in lasting)]),
    ), output


def wait_for_rest() -> None:
    """Lets the controllers finish earlier work. A cluster that never rests is measured as it is."""
    deadline = time.monotonic() + REST_PATIENCE_SECONDS
    while time.monotonic() < deadline:
        pids = other_pids()
        before = sum(map(cpu_seconds, pids))
        time.sleep(REST_WINDOW_SECONDS)
        if sum(map(cpu_seconds, pids)) - before < REST_WINDOW_SECONDS * REST_SHARE_OF_A_CORE:
            return
