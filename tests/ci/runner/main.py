"""Builds and runs the tests. `./test` calls this after it has installed what they need."""

import argparse
import fcntl
import os
import re
import sys
import tempfile
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor, wait
from pathlib import Path

import cargo
import jobs
from jobs import Job, Result
from report import Stages, summarize

END_TO_END = "tests/ci:e2e"
ENVTEST = "tests/ci/envtest"
KERNEL = "runtime:kernel"
# These have a `main` of their own, because they enter namespaces, which needs a process without threads.
OWN_HARNESS = {KERNEL, "node-agent/network:network", "node-agent:enter"}
CHECKS = [
    Job("format", ["cargo", "fmt", "--all", "--check"]),
    Job("lint", [".ci/lint"]),
    Job("dependencies", [".ci/deny"]),
    Job("runner", [sys.executable, "-m", "unittest", "discover", "--start-directory", "tests/ci/runner"]),
    Job("benchmarks", [sys.executable, "-B", "-m", "unittest", "tests.bench.soak.test_verdict", "tests.bench.test_tables",
                       "tests.bench.test_breadth"]),
]
SCRIPTS = ["tests/oci/crun-suite", "tests/ci/packages", "tests/ci/first-run", "tests/ci/action"]
# This script adds a user. That replaces /etc/subuid, which would undo the bind mounts that end-to-end tests
# have on that file.
AFTER_END_TO_END = "tests/oci/engines"
NOT_IN_CI = {
    "variants of end-to-end tests, most root runs, and further seeds": "slow: run ./test --repeats",
    "tests/oci/v2": "needs a guest: run tests/release-checks/vm/all",
    "tests/oci/systemd": "needs a guest: run tests/release-checks/vm/all",
    "tests/oci/labels": "needs a guest: run tests/release-checks/vm/all",
    "tests/oci/runc-suite": "slow: run it by itself",
    "tests/compare": "needs a Kubernetes to compare with: run tests/compare/differential",
}
# Without a filter, slow tests try every third of their seeds or kill points (`skiff_test_skip::sample`). The step is
# odd, because some tests choose their scenario by the parity of the seed.
SAMPLE_STEP = 3
CORES = len(os.sched_getaffinity(0))
# Seconds between two reports of progress.
PROGRESS_INTERVAL = 60


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="./test")
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--all", action="store_true", help="run everything that CI runs, with the linters")
    choice.add_argument("--repeats", action="store_true", help="run the root runs, variants and seeds that CI leaves out")
    parser.add_argument("--serial", action="store_true", help="run one test at a time")
    parser.add_argument("filter", nargs="?", help="run only the Cargo tests whose name contains this")
    return parser.parse_args()


def concurrency(arguments: argparse.Namespace) -> int:
    """Returns how many end-to-end tests run at once, and how many other programs once those have ended."""
    if arguments.serial:
        return 1
    # Tests wait too, so there is one more than there are cores. The limit keeps the clusters within the
    # kernel's default limits.
    return int(os.environ.get("RUST_TEST_THREADS") or min(CORES + 1, 8))


def job_of(binary: cargo.TestBinary, arguments: argparse.Namespace) -> Job:
    """Returns the command that runs the chosen tests of an executable, in the directory where Cargo would run it."""
    command, env = [str(binary.path)], {"CARGO_MANIFEST_DIR": str(binary.package_dir)}
    is_plain = not (arguments.all or arguments.repeats or arguments.filter)
    if binary.name == END_TO_END:
        command.append(f"--test-threads={concurrency(arguments)}")
        chosen = "ci" if arguments.all else "repeats" if arguments.repeats else "features" if is_plain else "everything"
        env["SKIFF_TEST_SET"] = chosen
    elif binary.name == KERNEL and is_plain:
        command.append("--rootless-only")
    elif binary.name not in OWN_HARNESS:
        threads = 1 if arguments.serial else max(CORES // 2, 1)
        # libtest prints the time of each test only with this unstable option, which the variable unlocks.
        command += [f"--test-threads={threads}", "-Zunstable-options", "--report-time"]
        env["RUSTC_BOOTSTRAP"] = "1"
        if not (arguments.repeats or arguments.filter):
            env["SKIFF_SAMPLE"] = str(SAMPLE_STEP)
    if arguments.filter:
        command.append(arguments.filter)
    return Job(binary.name, command, binary.package_dir, env)


def other_jobs(binaries: list[cargo.TestBinary], arguments: argparse.Namespace) -> list[Job]:
    """Returns every job besides the end-to-end tests. The long ones come first, so that none is left running alone."""
    if arguments.repeats:
        # These are all that `job_of` would otherwise tell to sample.
        return [job_of(binary, arguments) for binary in binaries if binary.name not in {END_TO_END, *OWN_HARNESS}]
    by_length = sorted(binaries, key=lambda binary: (binary.name not in OWN_HARNESS, -binary.path.stat().st_size))
    chosen = [job_of(binary, arguments) for binary in by_length if binary.name != END_TO_END]
    words = [arguments.filter] if arguments.filter else []
    chosen.append(Job("doc tests", [*cargo.doc_test_command(), *words]))
    if not arguments.filter:
        chosen.insert(0, Job(ENVTEST, [ENVTEST]))
    if arguments.all and not arguments.filter:
        chosen = [Job(script, [script]) for script in SCRIPTS] + chosen
    return chosen


def run_tests(binaries: list[cargo.TestBinary], arguments: argparse.Namespace, logs: Path) -> list[Result]:
    """Runs the end-to-end tests in one process, where they share clusters, and the other jobs beside it."""
    (end_to_end,) = [job_of(binary, arguments) for binary in binaries if binary.name == END_TO_END]
    waiting = deque(other_jobs(binaries, arguments))

    def take_jobs(after: list[Future]) -> list[Result]:
        wait(after)
        results = []
        while True:
            try:
                job = waiting.popleft()
            except IndexError:
                return results
            results.append(jobs.run(job, logs))

    def run_end_to_end() -> list[Result]:
        result = jobs.run(end_to_end, logs)
        if arguments.all and not arguments.filter and not is_interrupted:
            waiting.appendleft(Job(AFTER_END_TO_END, [AFTER_END_TO_END]))
        return [result]

    is_interrupted = False
    with ThreadPoolExecutor(concurrency(arguments) + 2) as pool:
        try:
            first = pool.submit(run_end_to_end)
            # Only one other job runs beside the end-to-end tests: a starved cluster cannot keep its leader.
            workers = [first] if arguments.serial else [first, pool.submit(take_jobs, [])]
            workers += [pool.submit(take_jobs, [first]) for _ in range(max(concurrency(arguments) - 1, 1))]
            while wait(workers, PROGRESS_INTERVAL).not_done:
                print_progress(jobs.log_of(end_to_end, logs))
            return [result for worker in workers for result in worker.result()]
        finally:
            # After Ctrl-C, which the running jobs get too, no further one starts.
            is_interrupted = True
            waiting.clear()


def print_progress(log: Path) -> None:
    """Names the running jobs, and tells from their log how far the end-to-end tests are."""
    text = log.read_text(errors="replace")
    _, failed, ended = jobs.read_results(text)
    line = f"{'':7}running {', '.join(sorted(jobs.running))}"
    if END_TO_END in jobs.running and (total := re.search(r"^running (\d+) test", text, re.MULTILINE)):
        line += f"; {len(ended)} of {total[1]} end-to-end tests have ended"
    with jobs.printing:
        print(line, *(f"{'':7}FAILED {name}" for name in failed), sep="\n", flush=True)


def build(arguments: argparse.Namespace, logs: Path) -> tuple[list[cargo.TestBinary], list[Result]]:
    """Builds the tests. With --all, the checks of the sources run meanwhile, and their results are returned too."""
    with ThreadPoolExecutor(1) as pool:
        checks = [pool.submit(jobs.run, check, logs) for check in CHECKS if arguments.all]
        binaries = cargo.build_tests(is_linting=arguments.all)
    if arguments.all and (crates := cargo.rebuilt_by_quick_build()):
        sys.exit(
            f"./quickstart and ./test no longer share their build of {', '.join(crates)}. Probably a dev-dependency "
            "turns on a feature: name that feature in the dependencies of tests/ci/Cargo.toml too."
        )
    return binaries, [check.result() for check in checks]


def left_out(arguments: argparse.Namespace) -> dict[str, str]:
    """Returns the suites that this run does not include, each with the way to run it."""
    if arguments.filter or arguments.repeats:
        return {}
    if arguments.all:
        return NOT_IN_CI
    parts = ["the linters", "most end-to-end tests", "the runtime's kernel tests as root", *SCRIPTS, AFTER_END_TO_END]
    return dict.fromkeys(parts, "run ./test --all")


def main() -> int:
    arguments = parse_arguments()
    target = Path(os.environ.get("CARGO_TARGET_DIR", "target")).resolve()
    logs = target / "test-logs"
    logs.mkdir(parents=True, exist_ok=True)
    try:
        # The descriptor stays open, and the lock held, until this process ends.
        fcntl.flock(os.open(logs, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        sys.exit(f"another ./test is running with {target}")
    for log in logs.glob("*.log"):
        log.unlink()
    os.environ["CARGO_TARGET_DIR"] = str(target)
    os.environ.setdefault("SKIFF_BIN", str(target / "debug/skiff"))
    # `./build --quick` has the same default, and the two share their build only if they agree.
    os.environ.setdefault("CARGO_INCREMENTAL", "0")
    # With RUST_BACKTRACE set, every error of a poll would capture a backtrace.
    os.environ.setdefault("RUST_LIB_BACKTRACE", "0")

    stages = Stages(float(os.environ.get("SKIFF_SETUP_SECONDS", "0")))
    with stages.stage("build and lint" if arguments.all else "build"):
        binaries, results = build(arguments, logs)
    with tempfile.TemporaryDirectory(prefix="skiff-skips-") as folder:
        # Some tests report from a process of another user, so all may write the log. Its name is hidden from
        # them.
        descriptor, skip_log = tempfile.mkstemp(dir=folder)
        os.chmod(folder, 0o711)
        os.chmod(skip_log, 0o622)
        with os.fdopen(descriptor, "w") as log:
            log.writelines(f"SKIPPED {name}: {reason}\n" for name, reason in left_out(arguments).items())
        os.environ["SKIFF_SKIP_LOG"] = skip_log
        with stages.stage("tests"):
            results += run_tests(binaries, arguments, logs)
        return 0 if summarize(results, stages, Path(skip_log)) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except cargo.BuildFailed:
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)
