#!/usr/bin/env python3
"""Writes the tables of the manual from the outputs of the benchmarks that tests/bench/figures has run on this machine."""

import argparse
import os
import pathlib
import re
import sys

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
TEMPLATES = REPOSITORY / "tests/bench/tables.md"
PAGES = [REPOSITORY / "docs/reference/performance.md", REPOSITORY / "README.md"]
FIGURE = re.compile(r"^figure (\S+) skiff=(\S+) peer=(\S+) ratio=(\S+) ", re.MULTILINE)
PLACEHOLDER = re.compile(r"\{([^{}]+)\}")
TEMPLATE = re.compile(r"^## (\S+)\n\n((?:\|.*\n)+)", re.MULTILINE)
# A marker, and the table that follows it.
TABLE = re.compile(r"^(<!-- tests/bench/figures writes the table `(\S+)`\. -->\n\n)((?:\|.*\n)+)", re.MULTILINE)


class MissingFigure(Exception):
    """A table needs a figure that its benchmark has not printed."""


def parse(output: str) -> dict[str, float]:
    """Returns the values of a benchmark's `figure` lines, by `NAME`, `NAME:peer` and `NAME:ratio`."""
    return {
        name + suffix: float(value)
        for name, *values in FIGURE.findall(output)
        for suffix, value in zip(("", ":peer", ":ratio"), values, strict=True)
        if value != "-"
    }


def rounded(value: float) -> str:
    """Returns two significant digits, or three from 100 on."""
    if value == 0:
        return "0"
    if abs(value) >= 9.95:
        return f"{float(f'{value:.3g}' if abs(value) >= 100 else value):,.0f}"
    return f"{value:#.2g}"


def describe_machine() -> str:
    processor = re.search(r"^model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    kernel = ".".join(os.uname().release.split(".")[:2])
    return f"{os.cpu_count()} cores of {processor[1] if processor else os.uname().machine}, Linux {kernel}"


def read_results(folder: pathlib.Path) -> dict[str, str]:
    """Returns the text for each placeholder. The folder is named after the commit, and each file after its benchmark."""
    texts = {"commit": folder.name, "machine": describe_machine()}
    for output in folder.iterdir():
        for name, value in parse(output.read_text()).items():
            # Benchmarks print two decimals of a ratio, so a third would claim too much.
            is_small_ratio = name.endswith(":ratio") and value < 1
            texts[f"{output.name}/{name}"] = f"{value:.2f}" if is_small_ratio else rounded(value)
    return texts


def templates() -> dict[str, str]:
    return dict(TEMPLATE.findall(TEMPLATES.read_text()))


def fill(page: str, tables: dict[str, str], texts: dict[str, str]) -> str:
    """Returns a page with new tables after its markers."""

    def text(placeholder: re.Match[str]) -> str:
        if placeholder[1] not in texts:
            raise MissingFigure(placeholder[1])
        return texts[placeholder[1]]

    return TABLE.sub(lambda table: table[1] + PLACEHOLDER.sub(text, tables[table[2]]), page)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=pathlib.Path, help="the folder target/figures/COMMIT")
    results = parser.parse_args().results.resolve()
    try:
        texts = read_results(results)
        pages = {page: fill(page.read_text(), templates(), texts) for page in PAGES}
    except MissingFigure as missing:
        sys.exit(f"the figure {missing} is missing; delete the output of its benchmark in {results} to measure it again")
    for page, text in pages.items():
        page.write_text(text)


if __name__ == "__main__":
    main()
