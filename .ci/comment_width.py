#!/usr/bin/env python3
"""Lists the lines of prose in Rust comments that are wider than rustfmt.toml allows, and exits with 1 if any is.

    .ci/comment_width.py [ROOT]

Stable rustfmt does not wrap comments. Tables, code blocks, diagrams and lone URLs may be wider.
"""

import re
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import links

COMMENT = re.compile(r"\s*//[/!]? ?(.*)")
FENCE = re.compile(r"\s*(```|~~~)")
TABLE_ROW = re.compile(r"\s*\|")
LIST_ITEM = re.compile(r"\s*([-*]|\d+\.) ")
# Arrows alone do not make a diagram, because prose has them too.
DIAGRAM = re.compile(r"[\u2500-\u257f]|\+--|--\+")
LONE_URL = re.compile(r"\s*(- |\[[^\]]+\]: )?\S*://\S+$")


def wide_lines(source: str, width: int) -> Iterator[tuple[int, int]]:
    """Yields the number and the characters of each comment line of prose that is wider than `width`."""
    is_fenced = False
    is_in_list = False
    for number, line in enumerate(source.split("\n"), 1):
        comment = COMMENT.match(line)
        if not comment:
            is_fenced = False
            is_in_list = False
            continue
        text = comment[1]
        if FENCE.match(text):
            is_fenced = not is_fenced
        if text and not text.startswith("  "):
            is_in_list = bool(LIST_ITEM.match(text))
        is_code = is_fenced or (text.startswith("    ") and not is_in_list)
        if len(line) > width and not (is_code or TABLE_ROW.match(text) or DIAGRAM.search(text) or LONE_URL.match(text)):
            yield number, len(line)


def main() -> int:
    root = (Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parent.parent).resolve()
    width = tomllib.loads((root / "rustfmt.toml").read_text(encoding="utf-8"))["max_width"]
    sources = [(path, text) for path, text in links.text_files(root) if path.suffix == ".rs"]
    wide = 0
    for path, text in sources:
        for number, characters in wide_lines(text, width):
            wide += 1
            print(f"{path.relative_to(root)}:{number}: wrap this comment: {characters} > {width} characters", file=sys.stderr)
    print(f"comments: {len(sources)} files checked, {wide} lines too wide")
    return 1 if wide or not sources else 0


if __name__ == "__main__":
    sys.exit(main())
