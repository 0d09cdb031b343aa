#!/usr/bin/env python3
"""Runs scenarios for the controllers and the scheduler on two control planes, and prints where objects and events differ.

The control planes need no nodes. Lines that only the left has are marked -, and those of the right +. Needs kubectl and PyYAML.
Exit code: 0 no difference, 1 differences, 2 it could not be run.
"""

import argparse
import importlib
import pathlib
import re
import secrets
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

sys.path.append(str(pathlib.Path(__file__).resolve().parent.parent))

from cluster import Cluster
from compare import Side
from facts import facts
from stage import SCENARIOS, Condition, Scenario, Stage

MODULES = ("lifecycle", "workloads", "batch", "network", "storage", "scheduling")
PARALLEL = 12
POLL_SECONDS = 0.25
CONDITION_SECONDS = 100
# No condition shows that a controller will do nothing more, so a state counts once it has lasted this long.
EQUAL_SECONDS = 2
DIFFERENT_SECONDS = 20


def runs_alone(scenario: Scenario) -> bool:
    """Whether the scenario's results depend on the number of nodes."""
    return scenario.__module__ == "scheduling"


def settle(stages: list[Stage], conditions: list[Condition], alone: bool, known: set[str]) -> list[str]:
    """Waits for the conditions and for both sides to come to rest. Returns the differences that are not yet known."""
    start = time.monotonic()
    while True:
        time.sleep(POLL_SECONDS)
        unmet = [stage.cluster.side.label for stage, holds in zip(stages, conditions, strict=True) if not holds()]
        now = time.monotonic()
        quiet = now - max(start, *(stage.cluster.changed[stage.namespace] for stage in stages))
        is_late = now - start > CONDITION_SECONDS
        if is_late or (not unmet and quiet > EQUAL_SECONDS):
            left, right = (facts(stage.objects(), alone) for stage in stages)
            lines = {f"- {line}" for line in left - right} | {f"+ {line}" for line in right - left}
            new = sorted(lines - known, key=lambda line: line[2:])
            if is_late or not new or quiet > DIFFERENT_SECONDS:
                return [f"the condition does not hold on the {label}" for label in unmet] + new
            time.sleep(EQUAL_SECONDS)


def run(scenario: Scenario, clusters: list[Cluster]) -> bool:
    """Runs a scenario on both sides in lockstep, and prints its result. Returns whether they differ."""
    namespace = f"{scenario.__name__.replace('_', '-')}-a{secrets.token_hex(2)}"
    stages = [Stage(cluster, namespace) for cluster in clusters]
    report: list[str] = []
    try:
        for stage in stages:
            stage.open()
        for number, conditions in enumerate(zip(*map(scenario, stages), strict=True), 1):
            if lines := settle(stages, list(conditions), runs_alone(scenario), set(report)):
                report += [f"step {number}:", *lines]
    except (RuntimeError, IndexError) as error:
        report.append(f"stopped: {error}")
    finally:
        for stage in stages:
            stage.close()
    text = "\n  ".join([f"{'!' if report else '='} {scenario.__name__}", *report])
    print(text.replace(namespace, "$NS") + "\n", end="", flush=True)
    return bool(report)


def main() -> int:
    """Runs the chosen scenarios."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("left", help="kubeconfig of the reference")
    parser.add_argument("right", help="kubeconfig of the server under test")
    parser.add_argument("filter", nargs="?", default="", help="regular expression for the names of scenarios")
    options = parser.parse_args()
    for module in MODULES:
        importlib.import_module(module)
    chosen = [scenario for scenario in SCENARIOS if re.search(options.filter, scenario.__name__)]
    if not chosen:
        parser.error("no scenario matches the filter")
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor(PARALLEL) as pool:
        try:
            clusters = [Cluster(Side(label, getattr(options, label), "kubectl", folder)) for label in ("left", "right")]
            differing = sum(run(scenario, clusters) for scenario in chosen if runs_alone(scenario))
            differing += sum(pool.map(lambda scenario: run(scenario, clusters), [s for s in chosen if not runs_alone(s)]))
        except (OSError, RuntimeError, subprocess.CalledProcessError) as error:
            print(f"run.py: {error}", file=sys.stderr)
            return 2
    print(f"{len(chosen)} scenarios, {differing} differ")
    return 1 if differing else 0


if __name__ == "__main__":
    sys.exit(main())
