#!/usr/bin/env python3
"""Draws the growth of skiff and Kubernetes as SVG, from the `figure` lines of tests/bench/scale for the shape `many`.

    tests/bench/chart.py scale.txt >docs/images/growth.svg
"""

import argparse
import math
import pathlib
import re
import sys
from collections.abc import Iterator

import tables

# Pods and nodes.
Size = tuple[int, int]
# The values of one metric, by system and size.
Series = dict[str, dict[Size, float]]

PANELS = {"cpu-per-pod-running": "CPU time per pod until it runs, ms", "memory-peak": "Peak memory, MiB"}
# Each system's colour, and the offset of a value from its point.
STYLES = {"skiff": ("#0b62c4", 19), "Kubernetes": ("#b8500a", -10)}
WIDTH, HEIGHT = 440, 350
LEFT, RIGHT, TOP, BOTTOM, INSET = 65, 425, 70, 275, 32


def parse(output: str, metric: str) -> Series:
    series: Series = {system: {} for system in STYLES}
    for name, value in tables.parse(output).items():
        if figure := re.fullmatch(rf"many-(\d+)x(\d+)-{metric}(:peer)?", name):
            nodes, pods, is_peer = figure.groups()
            series["Kubernetes" if is_peer else "skiff"][int(pods), int(nodes)] = value
    if len({pods for pods, _ in series["skiff"]}) < 2 or not series["Kubernetes"]:
        raise ValueError(f"{metric} needs two sizes, and Kubernetes at one of them: run `scale --shapes many --kubernetes BIN`")
    return series


def text(x: float, y: float, content: str, anchor: str = "middle", colour: str = "#444", weight: str = "normal") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{colour}" font-weight="{weight}">{content}</text>'


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:#.2g}"


def panel(title: str, series: Series) -> Iterator[str]:
    sizes = sorted(series["skiff"])
    values = [value for points in series.values() for value in points.values()]
    # With room for the labels.
    low, high = min(values) / 2, max(values) * 2

    def x(size: Size) -> float:
        return LEFT + INSET + (RIGHT - LEFT - 2 * INSET) * math.log(size[0] / sizes[0][0], sizes[-1][0] / sizes[0][0])

    def y(value: float) -> float:
        return BOTTOM - (BOTTOM - TOP) * math.log(value / low, high / low)

    yield text(LEFT, TOP - 14, title, "start", "#111", "bold")
    yield f'<path d="M{LEFT} {TOP}V{BOTTOM}H{RIGHT}" fill="none" stroke="#888"/>'
    for tick in (10.0**power for power in range(math.ceil(math.log10(low)), math.floor(math.log10(high)) + 1)):
        yield f'<path d="M{LEFT} {y(tick):.0f}H{RIGHT}" stroke="#e4e4e4"/>'
        yield text(LEFT - 8, y(tick) + 4, number(tick), "end")
    for row, name in enumerate(("pods", "nodes")):
        baseline = BOTTOM + 18 + 16 * row
        yield text(LEFT - 8, baseline, name, "end")
        yield from (text(x(size), baseline, f"{size[row]:,}") for size in sizes)
    for system, (colour, offset) in STYLES.items():
        points = sorted(series[system].items())
        line = " ".join(f"{x(size):.0f},{y(value):.0f}" for size, value in points)
        yield f'<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="2"/>'
        for size, value in points:
            yield f'<circle cx="{x(size):.0f}" cy="{y(value):.0f}" r="4" fill="{colour}"/>'
            yield text(x(size), y(value) + offset, number(value), colour=colour)


def chart(output: str) -> Iterator[str]:
    width = WIDTH * len(PANELS)
    yield f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {HEIGHT}" width="{width}" height="{HEIGHT}" font-family="sans-serif" font-size="13">'
    yield "<title>CPU time and memory of the control planes of skiff and Kubernetes, by cluster size</title>"
    yield '<rect width="100%" height="100%" fill="#fff"/>'
    for index, (system, (colour, _)) in enumerate(STYLES.items()):
        yield text(LEFT + 75 * index, 24, f"&#9679; {system}", "start", colour, "bold")
    for index, (metric, title) in enumerate(PANELS.items()):
        yield f'<g transform="translate({WIDTH * index})">'
        yield from panel(title, parse(output, metric))
        yield "</g>"
    yield text(LEFT, HEIGHT - 12, "The control plane, with simulated nodes. All axes are logarithmic. A line ends at the largest size that was run.", "start")
    yield "</svg>"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("outputs", nargs="+", type=pathlib.Path, help="outputs of runs that differ only in their sizes")
    try:
        print("\n".join(chart("\n".join(path.read_text() for path in parser.parse_args().outputs))))
    except (OSError, ValueError) as error:
        sys.exit(f"chart.py: {error}")


if __name__ == "__main__":
    main()
