"""Builds the workspace's tests, and finds the executables and the crates with examples in their documentation."""

import json
import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

BUILD = ["cargo", "build", "--locked", "--workspace"]
# These are the targets of `./build --quick`, and those of `./test`.
QUICK_TARGETS = ["--bin", "skiff"]
TEST_TARGETS = ["--bins", "--tests"]
# This script compiles our own crates with Clippy.
LINTING = {"RUSTC_WORKSPACE_WRAPPER": str(Path(__file__).resolve().parents[3] / ".ci/rustc")}
# A code block in a doc comment, with the words after its opening fence.
DOC_BLOCK = re.compile(r"^\s*//[/!]\s*```([^\n]*)\n.*?^\s*//[/!]\s*```", re.MULTILINE | re.DOTALL)
RUST_BLOCK_WORDS = {"rust", "no_run", "should_panic", "compile_fail"}


class BuildFailed(Exception):
    """Cargo failed, and has printed why."""


@dataclass(frozen=True)
class TestBinary:
    """An executable with tests. Its name is the package's folder and the target, such as `control/api:streams`."""

    name: str
    path: Path
    package_dir: Path


def artifacts(arguments: list[str]) -> list[dict]:
    """Runs `cargo build`, and returns its message about each compiled unit."""
    command = [*BUILD, "--message-format=json-render-diagnostics", *arguments]
    built = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
    if built.returncode != 0:
        raise BuildFailed
    messages = [json.loads(line) for line in built.stdout.splitlines() if line.startswith("{")]
    return [message for message in messages if message["reason"] == "compiler-artifact"]


def build_tests(is_linting: bool) -> list[TestBinary]:
    """Builds the programs and their tests. When linting, it also builds the code that no test runs."""
    arguments = list(TEST_TARGETS)
    if is_linting:
        os.environ.update(LINTING)
        arguments += ["--examples", "--features", "skiff-fuzz/targets"]
    binaries = []
    for unit in artifacts(arguments):
        if unit["profile"]["test"]:
            package_dir = Path(unit["manifest_path"]).parent
            target = unit["target"]
            name = target["name"] if target["kind"] != ["lib"] else "lib"
            folder = package_dir.relative_to(Path.cwd())
            binaries.append(TestBinary(f"{folder}:{name}", Path(unit["executable"]), package_dir))
    return binaries


def rebuilt_by_quick_build() -> list[str]:
    """Repeats the build of `./build --quick` after that of the tests, and returns the crates that it had to compile."""
    return [unit["target"]["name"] for unit in artifacts(["--quiet", *QUICK_TARGETS]) if not unit["fresh"]]


def has_doc_example(source: str) -> bool:
    """Returns whether rustdoc finds a test in this source text. A block without a language is Rust."""
    blocks = (set(re.findall(r"\w+", words)) for words in DOC_BLOCK.findall(source))
    return any(not words or words & RUST_BLOCK_WORDS for words in blocks)


def packages_with_doc_examples() -> list[str]:
    """Returns the packages that have doc tests. Starting rustdoc for each of the others would take a minute."""
    command = ["cargo", "metadata", "--locked", "--no-deps", "--format-version=1"]
    packages = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)["packages"]
    return [
        package["name"]
        for package in packages
        for target in package["targets"]
        if target["doctest"]
        and any(has_doc_example(file.read_text()) for file in Path(target["src_path"]).parent.rglob("*.rs"))
    ]


def doc_test_command() -> list[str]:
    """Returns the command that runs the doc tests."""
    # Selecting the package of the binary too keeps the features of the dependencies as they were built.
    packages = [f"--package={name}" for name in ["skiff", *packages_with_doc_examples()]]
    return ["cargo", "test", "--locked", "--doc", *packages]
