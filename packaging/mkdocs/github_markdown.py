"""MkDocs hooks that make Python-Markdown read a page as GitHub does."""

# .ci/lint runs mypy without MkDocs.
# mypy: disable-error-code="import-not-found"

import re
from collections import Counter
from pathlib import Path
from typing import Any

import links
from markdown_it import MarkdownIt

ROOT = Path(__file__).resolve().parents[2]
LIST_MARKER = re.compile(r" *(\S+ *)")
TABLE_CELL = re.compile(r"<td.*?</td>")
# The headings of the current page. Python-Markdown would number a repeated one with "_1" instead of "-1".
seen: Counter[str] = Counter()


def space_lists(markdown: str) -> str:
    """Indents the content of list items by four spaces, and adds the blank lines that Python-Markdown needs before them."""
    lines = markdown.split("\n")
    indents = [0] * len(lines)
    gaps = set()
    for token in MarkdownIt().disable("inline").parse(markdown):
        if token.type in ("bullet_list_open", "ordered_list_open") and token.level == 0:
            gaps.add(token.map[0])
        elif token.type == "list_item_open" and (marker := LIST_MARKER.match(lines[token.map[0]])):
            start, end = token.map
            for number in range(start + 1, end):
                indents[number] += 4 - len(marker[1])
            if "" in lines[start:end]:
                gaps.add(end)
    return "\n".join("\n" * (number in gaps) + " " * indents[number] + line for number, line in enumerate(lines))


def link_readmes(markdown: str, folder: Path) -> str:
    """Points each link to a folder at its README.md."""
    for _, target in links.markdown_links(markdown):
        if (folder / target).is_dir():
            markdown = markdown.replace(f"]({target})", f"]({Path(target, 'README.md')})")
    return markdown


def on_config(config: Any) -> None:
    config.mdx_configs["toc"]["slugify"] = lambda title, _separator: links.next_anchor(title, seen)


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    seen.clear()
    return space_lists(link_readmes(markdown, (ROOT / page.file.src_uri).parent))


def on_page_content(html: str, **_: Any) -> str:
    """Unescapes the bars in a table's code spans."""
    return TABLE_CELL.sub(lambda cell: cell[0].replace(r"\|", "|"), html)
