#!/usr/bin/env python3
"""Prints the licences of everything that is linked into skiff and skiff-oci. Run it in the repository's root.

    packaging/licences.py TARGET_TRIPLE
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

LICENCE_FILE = re.compile(r"(licen[cs]e|copying|copyright|notice|unlicense)([-_.].*)?", re.IGNORECASE)
# Where Debian and Fedora keep the notices of the statically linked C libraries. They are the same for every
# architecture.
C_LIBRARIES = {
    "GNU C Library": ["/usr/share/doc/libc6-dev/copyright", "/usr/share/licenses/glibc/LICENSES"],
    "libseccomp": ["/usr/share/doc/libseccomp-dev/copyright", "/usr/share/licenses/libseccomp/LICENSE"],
    "GNU Lesser General Public License 2.1": ["/usr/share/common-licenses/LGPL-2.1", "/usr/share/licenses/glibc/COPYING.LIB"],
}
PREAMBLE = """\
Third-party software in skiff

The binaries are statically linked with the GNU C Library and libseccomp, both under the LGPL 2.1. Their source is that of the
distribution on which the binaries were built. To link skiff with other versions of them, run ./build in skiff's source.
They also contain the Rust standard library (MIT OR Apache-2.0) and these crates:
"""


def run(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def linked_crates(target: str) -> set[tuple[str, str]]:
    packages = ["-p", "skiff", "-p", "skiff-runtime"]
    tree = run("cargo", "tree", "--locked", *packages, "--target", target, "--edges", "normal,no-proc-macro", "--prefix", "none")
    return {(words[0], words[1].removeprefix("v")) for words in map(str.split, tree.splitlines()) if words}


def licence_texts(crate: Path) -> Iterator[str]:
    """Yields the licence files of a crate and of the C code that it bundles."""
    for path in sorted(crate.rglob("*")):
        is_licence = LICENCE_FILE.fullmatch(path.name) or path.parent.name == "LICENSES"
        if is_licence and path.is_file() and path.suffix != ".rs":
            yield path.read_text(errors="replace").strip()


def section(title: str, text: str) -> None:
    print(f"\n{'=' * 100}\n{title}\n{'=' * 100}\n\n{text}")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    target = sys.argv[1]
    metadata = json.loads(run("cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", target))
    linked = linked_crates(target)
    users: dict[str, list[str]] = {}
    print(PREAMBLE)
    for crate in metadata["packages"]:
        if crate["source"] is None or (crate["name"], crate["version"]) not in linked:
            continue
        name = f"{crate['name']} {crate['version']}"
        texts = dict.fromkeys(licence_texts(Path(crate["manifest_path"]).parent))
        # A crate without a licence file is credited by its authors and its repository.
        origin = [] if texts else [*crate["authors"], crate["repository"]]
        print(f"  {name}: " + "; ".join(filter(None, [crate["license"], *origin])))
        for text in texts:
            users.setdefault(text, []).append(name)
    for title, candidates in C_LIBRARIES.items():
        found = next((path for path in map(Path, candidates) if path.exists()), None)
        if found is None:
            sys.exit(f"licences.py: no licence text for {title}; looked for {' and '.join(candidates)}")
        section(title, found.read_text().strip())
    for text, names in users.items():
        section("\n".join(names), text)


if __name__ == "__main__":
    main()
