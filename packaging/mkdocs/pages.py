"""MkDocs hooks that choose the site's name, files, navigation and search weights.

MkDocs knows each file by its path in the repository, so that it can resolve and check the links that leave docs/.
"""

# .ci/lint runs mypy without MkDocs.
# mypy: disable-error-code="import-not-found"

import html
import os
import re
import tomllib
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import links
from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
INDEX = DOCS / "README.md"
LOGO = ROOT / "dashboard/assets/icon.svg"
INDEX_ROW = re.compile(r"\| \[(.+?)\]\((.+?)\) \|")
# The first matching prefix counts. Other pages, such as the internals, are left out of the search.
SEARCH_WEIGHTS = {
    "docs/guides/": 2.0,
    "docs/limits.md": 1.5,
    "docs/tutorial/": 1.2,
    "docs/faq.md": 1.0,
    "docs/reference/upgrade-notes.md": 0.5,
    "docs/reference/": 1.0,
    "docs/architecture.md": 0.5,
    "examples/": 0.5,
    "CONTRIBUTING.md": 0.5,
    "SECURITY.md": 1.0,
    "CHANGELOG.md": 0.3,
}


def name_of(path: Path) -> str:
    return path.resolve().relative_to(ROOT).as_posix()


def navigation() -> list[Any]:
    """Returns a section for each heading of the index, with the pages in the first column of its table."""
    # The entries of the open section at each level of headings.
    sections: list[list[Any]] = [[{"Home": name_of(INDEX)}]]
    for _, line in links.prose_lines(INDEX.read_text(encoding="utf-8")):
        if line.startswith("##"):
            marks, title = line.split(" ", 1)
            sections[len(marks) - 1 :] = [[]]
            sections[-2].append({title: sections[-1]})
        elif len(sections) > 1 and (row := INDEX_ROW.match(line)):
            sections[-1].append({row[1]: name_of(DOCS / row[2])})
    return sections[0]


def listing(folder: Path) -> str:
    """Returns the page of a folder that has no README.md."""
    return f"# {name_of(folder)}\n\n" + "".join(f"- [`{path.name}`]({path.name})\n" for path in sorted(folder.glob("[!.]*")))


def sources() -> set[Path]:
    """Returns the pages of docs/, and every file or folder of the repository that can be reached from them."""
    found = set()
    pending = [LOGO, *DOCS.rglob("*.md")]
    while pending:
        path = pending.pop().resolve()
        if (path / "README.md").exists():
            path /= "README.md"
        if path in found or not path.exists() or not path.is_relative_to(ROOT):
            continue
        found.add(path)
        if path.is_dir():
            pending += path.glob("[!.]*")
        elif path.suffix == ".md":
            targets = (target.partition("#")[0] for _, target in links.markdown_links(path.read_text(encoding="utf-8")))
            pending += [path.parent / unquote(target) for target in targets if target]
    return found


def on_config(config: Any) -> None:
    config.nav = navigation()
    cargo = tomllib.loads((ROOT / "Cargo.toml").read_text(encoding="utf-8"))
    config.site_name = f"skiff {cargo['workspace']['package']['version']}"
    # Only the workflow that publishes the site knows where the repository is.
    if repository := os.environ.get("GITHUB_REPOSITORY"):
        url = html.escape(f"{os.environ['GITHUB_SERVER_URL']}/{repository}")
        config.copyright = f'<a href="{url}">Source code and downloads</a>'


def on_files(files: Any, config: Any) -> None:
    for path in sorted(sources()):
        if path.is_dir():
            file = File.generated(config, name_of(path / "README.md"), content=listing(path))
        else:
            file = File(name_of(path), str(ROOT), config.site_dir, config.use_directory_urls)
        file.dest_uri = file.dest_uri.removeprefix("docs/") if path.is_relative_to(DOCS) else f"repository/{file.dest_uri}"
        if not file.dest_uri.endswith((".html", ".png", ".svg")):
            # A browser would download a script or a manifest instead of showing it.
            file.dest_uri += ".txt"
        files.append(file)


def on_page_markdown(_markdown: str, page: Any, **_: Any) -> None:
    weight = next((weight for prefix, weight in SEARCH_WEIGHTS.items() if page.file.src_uri.startswith(prefix)), None)
    page.meta["search"] = {"boost": weight} if weight else {"exclude": True}
