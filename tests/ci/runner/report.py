"""Times the stages of a test run, and prints its summary."""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from jobs import Result

SLOWEST_COUNT = 30


def busy_seconds() -> float:
    """Returns the CPU time that the whole machine has used. It includes the clusters, which are not our children."""
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


class Stages:
    """The stages that have ended, with their times."""

    def __init__(self, setup_seconds: float) -> None:
        self.total = setup_seconds
        self.rows = [f"{setup_seconds:7.0f} s  packages"]

    @contextmanager
    def stage(self, name: str) -> Iterator[None]:
        print(f"\n== {name}", flush=True)
        begun, busy = time.monotonic(), busy_seconds()
        yield
        seconds = time.monotonic() - begun
        self.total += seconds
        self.rows.append(f"{seconds:7.0f} s  {name} ({busy_seconds() - busy:.0f} s of CPU)")


def summarize(results: list[Result], stages: Stages, skip_log: Path) -> bool:
    """Prints the slowest tests, the stages, the skipped tests and the failures. Returns whether the run has passed."""
    times = [(seconds, result.name, name) for result in results for name, seconds in result.test_seconds.items()]
    print("\nThe slowest tests:")
    for seconds, job, name in sorted(times, reverse=True)[:SLOWEST_COUNT]:
        print(f"{seconds:7.1f} s  {job} {name}")
    print("\nStages:", *stages.rows, f"{stages.total:7.0f} s  in all", sep="\n")

    skipped = sorted(set(skip_log.read_text().splitlines()))
    print(f"\n{len(skipped)} skipped:", *skipped, sep="\n")
    # libtest counts a test that has skipped itself as passed.
    skipped_names = {line.removeprefix("SKIPPED ").split(": ")[0] for line in skipped}
    passed = sum(name not in skipped_names for result in results for name in result.passed)

    failures = []
    for result in results:
        if result.exit_code != 0:
            print(f"\n== {result.name} exited with {result.exit_code}; its log is {result.log}")
            print(result.failure_report())
            failures += [f"{result.name} {name}" for name in result.failed] or [result.name]
    if failures:
        print("\nFailed:", *failures, sep="\n    ")
    print(f"\n{passed} passed, {len(failures)} failed, {len(skipped)} skipped")
    if not passed and not failures and not skipped:
        print("No test has run.")
        return False
    return not failures
