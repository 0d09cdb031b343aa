"""Judges the results, and prints them with the worst first."""

import dataclasses
import math
import re
from collections.abc import Sequence

from tables import rounded
from usage import MIB

from rows.meter import Cost
from rows.model import Row

# A shorter time counts as this one in a quotient, because it is mostly noise.
NOISE_SECONDS = 0.002
# A run waits if its wall time is over this multiple of its CPU time, and the difference is over this many seconds.
WAIT_FACTOR = 3
WAIT_SECONDS = 0.2
HEADINGS = ["", "operation", "sizes", "small ms", "large ms", "growth", "CPU ms", "CPU growth", "daemons ms", "+MiB", "ratio", "baseline"]
TEXT_COLUMNS = {0, 1, 2, len(HEADINGS) - 1}


@dataclasses.dataclass(frozen=True)
class Result:
    name: str
    row: Row
    sizes: str
    small: Cost | Exception
    large: Cost | Exception


@dataclasses.dataclass(frozen=True)
class Line:
    result: Result
    # Each measure as a multiple of its limit, by the mark that it earns above 1.
    excess: dict[str, float]
    growth: float | None = None
    ratio: float | None = None

    @property
    def marks(self) -> list[str]:
        return [mark for mark, multiple in self.excess.items() if multiple > 1]


def quotient(seconds: float, other_seconds: float) -> float:
    return max(seconds, NOISE_SECONDS) / max(other_seconds, NOISE_SECONDS)


def waiting(cost: Cost) -> float:
    """Is above 1 if a run has waited, and then orders the runs by the length of the wait."""
    if cost.wall <= WAIT_FACTOR * cost.cpu:
        return 0
    return (cost.wall - cost.cpu) / WAIT_SECONDS


def judge_one(result: Result, baseline: Result | None) -> Line:
    row, small, large = result.row, result.small, result.large
    if isinstance(small, Exception) or isinstance(large, Exception):
        return Line(result, {"FAILED": math.inf})
    growth, ratio = quotient(large.wall, small.wall), None
    excess = {"GROWS": growth / row.max_growth}
    if baseline and isinstance(baseline.large, Cost):
        ratio = quotient(large.wall, baseline.large.wall)
        if row.max_ratio:
            excess["SLOW"] = ratio / row.max_ratio
    if not row.waits_for:
        excess["WAITS"] = max(waiting(small), waiting(large))
    return Line(result, excess, growth, ratio)


def judge(results: Sequence[Result]) -> list[Line]:
    """Orders the rows by the measure that is furthest above its limit, or nearest to it."""
    by_name: dict[str | None, Result] = {result.name: result for result in results}
    lines = [judge_one(result, by_name.get(result.row.baseline)) for result in results]
    return sorted(lines, key=lambda line: max(line.excess.values()), reverse=True)


def cells(line: Line) -> list[str]:
    small, large = line.result.small, line.result.large
    numbers: list[float | None] = [cost.wall * 1000 if isinstance(cost, Cost) else None for cost in (small, large)]
    if isinstance(small, Cost) and isinstance(large, Cost):
        numbers += [line.growth, large.cpu * 1000, quotient(large.cpu, small.cpu), large.daemon_cpu * 1000,
                    large.added_memory // MIB or None, line.ratio]
    else:
        numbers += [None] * 6
    texts = ["-" if number is None else rounded(number) for number in numbers]
    return [" ".join(line.marks), line.result.name, line.result.sizes, *texts, line.result.row.baseline or ""]


def table(lines: Sequence[Line]) -> str:
    """Returns the table, the reason for each failure and each accepted wait, and a count."""
    grid = [HEADINGS, *map(cells, lines)]
    widths = [max(map(len, column)) for column in zip(*grid, strict=True)]
    text = ["  ".join(cell.ljust(widths[at]) if at in TEXT_COLUMNS else cell.rjust(widths[at]) for at, cell in enumerate(row)).rstrip()
            for row in grid]
    text.append("")
    for result in (line.result for line in lines):
        if result.row.waits_for:
            text.append(f"{result.name} may wait for {result.row.waits_for}")
        for size, cost in (("small", result.small), ("large", result.large)):
            if isinstance(cost, Exception):
                text.append(f"{result.name} failed at the {size} size: {type(cost).__name__}: {cost}")
    text.append(f"{sum(bool(line.marks) for line in lines)} of {len(lines)} rows are marked")
    return "\n".join(text)


def figures(lines: Sequence[Line]) -> str:
    """Returns the large times in the form that tables.py reads."""
    text = []
    for line in lines:
        if isinstance(line.result.large, Cost):
            name, ratio = re.sub(r"\W+", "_", line.result.name), "-" if line.ratio is None else f"{line.ratio:.2f}"
            text.append(f"figure {name} skiff={line.result.large.wall:.4g} peer=- ratio={ratio} goal=- unit=s {'short' if line.marks else 'ok'}")
    return "\n".join(text)
