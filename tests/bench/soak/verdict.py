"""Decides whether a measure grows with the number of past rounds."""

import itertools
import statistics
from collections.abc import Sequence

# A shorter run is judged by the same limits, but one step of a bounded table may then exceed them.
DECISIVE_ROUNDS = 2000
# The most that a measure may gain in a round.
LIMITS = {
    # A round is an application's whole life. With a hundred of those a day, this is under 4 MB in a year.
    "heap bytes": 100,
    "C heap bytes": 100,
    "disk bytes": 100,
    # The supervisors and the spawner do not count their heaps, and their resident size moves in pages.
    "resident bytes of other processes": 500,
    # The log comes and goes in files of 8 MiB. A round writes more than ten times this limit.
    "store bytes": 16_384,
    # A rare status code adds a series late, and the records of pulls are evicted in batches. A part of a round
    # that left one series or key behind would add at least 0.05.
    "metric series": 0.02,
    "store keys": 0.02,
    # These allow four more in 2,000 rounds. Each kind of restart happens sixteen times in those.
    **dict.fromkeys(
        ("descriptors", "inotify watches", "threads", "processes", "mounts", "links", "addresses", "routes", "nftables words", "files"),
        0.002,
    ),
}
WINDOWS = 10


def growth(samples: Sequence[tuple[int, float]]) -> float:
    """Returns the gain per round of at least two samples, each of which is a round's number and a value.

    The samples are cut into windows, and a line is fitted to the lowest of each by least squares. A buffer that fills and
    empties leaves that floor alone. A leak into a table that doubles raises it in a few steps, which a median of slopes
    could miss.
    """
    windows = min(WINDOWS, len(samples))
    cuts = [len(samples) * window // windows for window in range(windows + 1)]
    floor = [min(samples[start:end], key=lambda sample: sample[1]) for start, end in itertools.pairwise(cuts)]
    return statistics.linear_regression([number for number, _ in floor], [value for _, value in floor]).slope
