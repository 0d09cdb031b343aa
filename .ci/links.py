#!/usr/bin/env python3
"""Checks the repository's links to its own files, and exits with 1 if one is broken.

    .ci/links.py [ROOT]

In Markdown it checks relative links, images and their anchors. In every text file it checks paths of the form docs/….md,
which are relative to the root. It does not follow URLs.
"""

import functools
import os
import re
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

SKIPPED_DIRS = {".git", ".vagrant", "node_modules", "target"}

FENCE = re.compile(r"\s*(`{3,}|~{3,})(.*)")
HEADING = re.compile(r" {0,3}#{1,6}\s+(.*?)(?:\s+#+)?\s*$")
CODE_SPAN = re.compile(r"(`+).+?\1")
INLINE_LINK = re.compile(r"\]\(\s*(?:<([^>]*)>|([^\s)]+))(?:\s+\"[^\"]*\")?\s*\)")
LINK_DEFINITION = re.compile(r"^ {0,3}\[[^\]^]+\]:\s+(\S+)")
HTML_LINK = re.compile(r"<(?:a|img)\b[^>]*?\b(?:href|src)=\"([^\"]+)\"")
URL = re.compile(r"[a-zA-Z][a-zA-Z0-9+.-]*:|//")
# The lookbehind leaves out the tails of URLs and of longer paths.
DOCS_PATH = re.compile(r"(?<![\w./-])docs/[\w./-]+\.md\b(?:#[\w-]+)?")


def prose_lines(markdown: str) -> Iterator[tuple[int, str]]:
    """Yields the numbered lines outside fenced code blocks."""
    fence = ""
    for number, line in enumerate(markdown.splitlines(), 1):
        match = FENCE.match(line)
        if not fence:
            if match and "`" not in match[2]:
                fence = match[1]
            else:
                yield number, line
        elif match and match[1].startswith(fence) and not match[2].strip():
            fence = ""


def next_anchor(title: str, seen: Counter[str]) -> str:
    """Returns GitHub's anchor for a heading, and counts it in `seen`, which holds the page's earlier headings."""
    slug = re.sub(r"[^\w -]", "", title.lower()).replace(" ", "-")
    earlier = seen[slug]
    seen[slug] += 1
    return f"{slug}-{earlier}" if earlier else slug


@functools.cache
def anchors(page: Path) -> set[str]:
    """Returns the anchors that GitHub gives to the headings of a page."""
    found = set()
    seen: Counter[str] = Counter()
    for _, line in prose_lines(page.read_text(encoding="utf-8")):
        if heading := HEADING.match(line):
            found.add(next_anchor(INLINE_LINK.sub("", heading[1]), seen))
    return found


def markdown_links(markdown: str) -> Iterator[tuple[int, str]]:
    """Yields the line number and target of each link that is not a URL."""
    for number, line in prose_lines(markdown):
        text = CODE_SPAN.sub("", line)
        for pattern in (INLINE_LINK, LINK_DEFINITION, HTML_LINK):
            for match in pattern.finditer(text):
                target = next(group for group in match.groups() if group is not None)
                if not URL.match(target):
                    yield number, target


def docs_paths(text: str) -> Iterator[tuple[int, str]]:
    """Yields the line number and text of each path of one of our pages."""
    for number, line in enumerate(text.splitlines(), 1):
        for path in DOCS_PATH.findall(line):
            yield number, path


def problem(root: Path, source: Path, target: str) -> str | None:
    """Returns why a link in `source` is broken. A leading slash stands for the root."""
    name, _, anchor = target.partition("#")
    base = root if name.startswith("/") else source.parent
    path = (base / unquote(name).lstrip("/")).resolve() if name else source
    if not path.is_relative_to(root):
        return "outside the repository"
    return missing(path, anchor)


def missing(path: Path, anchor: str) -> str | None:
    """Returns which of a file and its heading does not exist."""
    if not path.exists():
        return "no such file"
    if anchor and path.suffix == ".md" and unquote(anchor) not in anchors(path):
        return "no such heading"
    return None


def text_files(root: Path) -> Iterator[tuple[Path, str]]:
    """Yields each UTF-8 file with its content. It walks the tree because a source archive has no git index."""
    for directory, subdirs, names in os.walk(root):
        subdirs[:] = sorted(set(subdirs) - SKIPPED_DIRS)
        for path in (Path(directory, name) for name in sorted(names)):
            if path.is_file() and not path.is_symlink():
                try:
                    yield path, path.read_text(encoding="utf-8")
                except UnicodeDecodeError:
                    continue


def main() -> int:
    root = (Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parent.parent).resolve()
    checked = broken = 0
    for source, text in text_files(root):
        links = {(number, path): f"/{path}" for number, path in docs_paths(text)}
        if source.suffix == ".md":
            links |= {(number, target): target for number, target in markdown_links(text)}
        for (number, written), target in sorted(links.items()):
            checked += 1
            if reason := problem(root, source, target):
                broken += 1
                print(f"{source.relative_to(root)}:{number}: {written}: {reason}", file=sys.stderr)
    print(f"links: {checked} checked, {broken} broken")
    return 1 if broken or not checked else 0


if __name__ == "__main__":
    sys.exit(main())
