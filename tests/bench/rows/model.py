"""A row is one timed operation. A scene is a state of a cluster, with the rows that run in it."""

import dataclasses
import re
from collections.abc import Callable, Sequence
from typing import TypeAlias

from rows.stage import Stage

FACTOR = 10
MAX_GROWTH = 15

# A Bash script, a function, or several steps in order. The output of several is that of the last.
Step: TypeAlias = "str | Callable[[Stage], object] | tuple[Step, ...]"


@dataclasses.dataclass(frozen=True)
class Row:
    """Only `run` is timed. A row must work alone, and also after the earlier rows of its scene."""

    name: str
    run: Step
    # The proof of success is a match of this pattern in the output of `check`, or of `run` if there is no check.
    # `$N` is the size, and `$LAST` one less.
    says: str
    before: Step = ()
    check: Step = ()
    # This runs also after a failure.
    after: Step = ()
    is_repeatable: bool = False
    # The full name of the row that this one is compared with at the large size.
    baseline: str | None = None
    max_growth: float = MAX_GROWTH
    max_ratio: float | None = None
    # The reason for a wait that is part of the operation.
    waits_for: str | None = None


def without(pattern: str) -> str:
    """Returns a pattern for an output that has no match of this one."""
    return rf"\A(?![\s\S]*{pattern})"


def repeatable(*rows: Row) -> list[Row]:
    return [dataclasses.replace(row, is_repeatable=True) for row in rows]


@dataclasses.dataclass(frozen=True)
class Scene:
    """`setup` runs once for each size, in a new directory."""

    name: str
    usual_size: int
    unit: str
    setup: Step
    rows: Sequence[Row]

    def name_of(self, row: Row) -> str:
        return f"{self.name}: {row.name}"

    def sizes(self, scale: float) -> tuple[int, int]:
        small = max(1, round(self.usual_size * scale))
        return small, small * FACTOR


def select(scenes: Sequence[Scene], filters: Sequence[re.Pattern[str]]) -> list[Scene]:
    """Keeps the rows that match a filter, and their baselines. Without a filter, keeps all."""
    names: set[str | None] = set()
    for scene in scenes:
        for row in scene.rows:
            if not filters or any(pattern.search(scene.name_of(row)) for pattern in filters):
                names |= {scene.name_of(row), row.baseline}
    narrowed = (dataclasses.replace(scene, rows=[row for row in scene.rows if scene.name_of(row) in names]) for scene in scenes)
    return [scene for scene in narrowed if scene.rows]
