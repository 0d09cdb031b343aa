"""Runs the rows of a scene at both sizes."""

import contextlib
import re
import string

from client import Failure, say

from rows import meter
from rows.meter import Cost
from rows.model import Row, Scene, Step
from rows.report import Result
from rows.stage import Stage

# A row is repeated only while its runs have taken less than this.
REPEAT_SECONDS = 1


def perform(step: Step, stage: Stage) -> str:
    """Returns the output of a step."""
    if isinstance(step, str):
        return stage.bash(step)
    if isinstance(step, tuple):
        outputs = [perform(part, stage) for part in step]
        return outputs[-1] if outputs else ""
    return str(step(stage))


def run_once(row: Row, stage: Stage) -> Cost:
    perform(row.before, stage)
    meter.wait_for_rest()
    cost, output = meter.timed(lambda: perform(row.run, stage))
    if row.check:
        output = perform(row.check, stage)
    pattern = string.Template(row.says).safe_substitute(N=stage.size, LAST=stage.size - 1)
    if not re.search(pattern, output, re.MULTILINE):
        raise Failure(f"expected {pattern!r} in {output[-600:]!r}")
    perform(row.after, stage)
    return cost


def run_row(row: Row, stage: Stage, rounds: int) -> Cost | Exception:
    """Returns the cost of the fastest run, or the first failure."""
    try:
        costs = [run_once(row, stage)]
        while row.is_repeatable and len(costs) < rounds and sum(cost.wall for cost in costs) < REPEAT_SECONDS:
            costs.append(run_once(row, stage))
    except Exception as error:  # noqa: BLE001 - no failure of a row may end the run.
        stage.disconnect()
        with contextlib.suppress(Exception):
            perform(row.after, stage)
        return error
    return min(costs, key=lambda cost: cost.wall)


def run_scene(scene: Scene, size: int, rounds: int) -> list[Cost | Exception]:
    say(f"{scene.name}, {size:,} {scene.unit}")
    with Stage(size) as stage:
        try:
            perform(scene.setup, stage)
        except Exception as error:  # noqa: BLE001 - nor may that of a scene.
            return [Failure(f"the scene's setup failed: {error}")] * len(scene.rows)
        return [run_row(row, stage, rounds) for row in scene.rows]


def measure(scene: Scene, scale: float, rounds: int) -> list[Result]:
    sizes = scene.sizes(scale)
    small, large = (run_scene(scene, size, rounds) for size in sizes)
    label = f"{sizes[0]:,}/{sizes[1]:,} {scene.unit}"
    return [Result(scene.name_of(row), row, label, one, ten) for row, one, ten in zip(scene.rows, small, large, strict=True)]
