"""Runs test programs beside each other, each with a log of its own, and reads the results from those logs."""

import os
import re
import subprocess
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path

# The result of one test, as libtest and our own harnesses print it.
RESULT = re.compile(r"^test (.+?) \.\.\. (ok|FAILED)\b(.*)$", re.MULTILINE)
# The time after a verdict: libtest writes `<1.5s>`, the runtime's harness `(1500 ms)`, and the pod network's
# `(1.5s)`.
DURATION = re.compile(r"[<(]([\d.]+) ?(ms|s)\b")
# The end-to-end tests' output is not captured and may split those lines, so their harness prints this one
# too.
END_TO_END_RESULT = re.compile(r"\bended (\S+) \.\.\. (ok|FAILED|skipped)( <.*)$", re.MULTILINE)
# The number of lines that are shown of a failed script's log.
LOG_TAIL = 150

# The jobs that are running, by name, for reports of progress.
running: set[str] = set()
printing = threading.Lock()


@dataclass
class Job:
    """A program that runs tests or checks. It has failed unless it exits with 0."""

    name: str
    command: list[str]
    cwd: Path = field(default_factory=Path.cwd)
    env: dict[str, str] = field(default_factory=dict)


@dataclass
class Result:
    """The exit code, times and verdicts of a job that has ended."""

    name: str
    log: Path
    exit_code: int
    seconds: float
    cpu_seconds: float
    passed: list[str]
    failed: list[str]
    test_seconds: dict[str, float]

    def failure_report(self) -> str:
        """Returns the part of the log that explains a failure, without backtraces."""
        text = self.log.read_text(errors="replace")
        text = re.sub(r"(?ms)^[Ss]tack backtrace:$.*?(?=^$|\Z)", "", text)
        if (start := text.find("\nfailures:\n")) >= 0:
            return text[start:]
        lines = [line for line in text.splitlines() if not re.match(r"test .* \.\.\. ok\b|ended .* ok <", line)]
        return "\n".join(lines[-LOG_TAIL:])


def read_results(text: str) -> tuple[list[str], list[str], dict[str, float]]:
    """Returns the names of the passed and of the failed tests in a log, and the seconds of each test."""
    verdicts: dict[str, list[str]] = {"ok": [], "FAILED": [], "skipped": []}
    seconds = {}
    for name, verdict, rest in END_TO_END_RESULT.findall(text) or RESULT.findall(text):
        verdicts[verdict].append(name)
        if duration := DURATION.search(rest):
            seconds[name] = float(duration[1]) / (1000 if duration[2] == "ms" else 1)
    return verdicts["ok"], verdicts["FAILED"], seconds


def log_of(job: Job, logs: Path) -> Path:
    """Returns the file that gets the output of a job."""
    return logs / (re.sub(r"\W+", "-", job.name).strip("-") + ".log")


def run(job: Job, logs: Path) -> Result:
    """Runs a job to its end, and prints one line about it, with the reason if it has failed."""
    log, begun = log_of(job, logs), time.monotonic()
    # A file, not a pipe: a process that a failed test leaves behind would keep a pipe open.
    with log.open("wb") as output:
        process = subprocess.Popen(
            job.command,
            cwd=job.cwd,
            env=os.environ | job.env,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
        )
        running.add(job.name)
        _, status, usage = os.wait4(process.pid, 0)
        running.remove(job.name)
        process.returncode = os.waitstatus_to_exitcode(status)
    seconds, cpu_seconds = time.monotonic() - begun, usage.ru_utime + usage.ru_stime
    passed, failed, test_seconds = read_results(log.read_text(errors="replace"))
    verdict = "ok" if process.returncode == 0 else "FAILED"
    count = f"{len(passed) + len(failed)} tests, " if passed or failed else ""
    result = Result(job.name, log, process.returncode, seconds, cpu_seconds, passed, failed, test_seconds)
    with printing:
        print(f"{verdict:7}{job.name} ({count}{seconds:.0f} s, {cpu_seconds:.0f} s of CPU)", flush=True)
        # The summary repeats this, but a run that is cut short has no summary.
        if process.returncode != 0:
            print(result.failure_report(), flush=True)
    return result
