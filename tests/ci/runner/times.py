"""Judges the times that tests have passed to `skiff_test_skip::record_time`. tests/bench/latencies calls this.

    times.py LOG

Prints the longest measurement of each time, and exits with 1 if one is over its limit or was not measured.
"""

import re
import subprocess
import sys
from pathlib import Path

CALL = re.compile(r'(?<!fn )\brecord_time\(\s*(?:"([\w-]+)")?')


def recorded_names(source: str) -> set[str]:
    """Returns the names of the times that Rust source text records. Only the text shows a call that never ran."""
    names = set(CALL.findall(source))
    if "" in names:
        raise ValueError("the name in a call of record_time must be a literal of letters, digits and hyphens")
    return names


def names_in_checkout() -> set[str]:
    root = Path(__file__).resolve().parents[3]
    paths = subprocess.check_output(["git", "grep", "-l", "record_time", "--", "*.rs"], cwd=root, text=True)
    return {name for path in paths.splitlines() for name in recorded_names((root / path).read_text())}


def judge(log: str, expected: set[str]) -> tuple[list[str], list[str]]:
    """Returns a figure for each time in the log, and the reasons why the run has failed."""
    measurements: dict[str, list[tuple[float, float]]] = {}
    for line in log.splitlines():
        name, seconds, limit = line.split()
        measurements.setdefault(name, []).append((float(seconds), float(limit)))
    figures = []
    failures = []
    for name, pairs in sorted(measurements.items()):
        seconds, limit = max(pairs, key=lambda pair: pair[0] - pair[1])
        verdict = "ok" if seconds <= limit else "short"
        figures.append(f"figure {name} skiff={seconds:.3f} peer=- ratio=- goal={limit:g} unit=s {verdict}")
        if seconds > limit:
            failures.append(f"{name} took {seconds:.3f} s, and its limit is {limit:g} s")
    for name in sorted(expected - measurements.keys()):
        failures.append(f"{name} was not measured: add its test to tests/bench/latencies")
    return figures, failures


def main() -> int:
    figures, failures = judge(Path(sys.argv[1]).read_text(), names_in_checkout())
    for figure in figures:
        print(figure, flush=True)
    for failure in failures:
        print(failure, file=sys.stderr)
    return 1 if failures or not figures else 0


if __name__ == "__main__":
    sys.exit(main())
