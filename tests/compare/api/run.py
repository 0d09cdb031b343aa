#!/usr/bin/env python3
"""Sends the same generated requests to kube-apiserver and to skiff, and prints where the answers differ.

`tests/compare/differential` starts both servers and runs this. Exit code: 1 if 0.1 % of the requests differ in verdict, or 0.5 % of
the accepted ones in stored form.
"""

import argparse
import dataclasses
import gzip
import pathlib
import random
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

sys.path.append(str(pathlib.Path(__file__).resolve().parent.parent))

import cases
import views
from compare import Side
from differences import NEWER, Report, causes
from server import RECONCILED, Server, compact

RECORDED_REQUESTS = 4000
# Cases with these depend on chance or on the clock, and are not recorded.
UNREPEATABLE = ("$GENERATED", "timeAdded", *RECONCILED)


def compare(kinds, seed, count, reference, skiff):
    """Returns the report, and the first requests of cases without any difference."""
    report, same = Report(), []

    def replay(steps):
        verdicts = report.add_case(steps, [skiff.send(step["request"]) for step in steps])
        if all(verdicts) and len(same) < RECORDED_REQUESTS and not any(word in compact(steps) for word in UNREPEATABLE):
            same.extend(steps)

    # skiff answers one case while the reference answers the next.
    with ThreadPoolExecutor(1) as pool:
        replayed = pool.submit(replay, [])
        for steps in cases.generate(kinds, random.Random(seed), reference):
            replayed.result()
            if report.requests >= count:
                return report, same
            replayed = pool.submit(replay, steps)


def record(file, set_up, steps):
    """Writes one request with the reference's answer to each line. Of a refusal, only the reason and field paths are kept."""
    lines = [{"request": request} for request in set_up]
    for step in steps:
        answer = step["answer"]
        if answer["code"] >= 300 and "body" in answer:
            answer = {**answer, "body": {"reason": answer["body"].get("reason"), "causes": sorted(causes(answer))}}
        lines.append({**step, "answer": answer})
    file.write_bytes(gzip.compress("".join(compact(line) + "\n" for line in lines).encode(), mtime=0))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folders", type=pathlib.Path, nargs=2, help="of the reference and of skiff, each with kubeconfig and audit.log")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9))
    parser.add_argument("--requests", type=int, default=50_000)
    parser.add_argument("--observed", type=int, default=600, help="requests of the second run, with webhooks and the audit log")
    parser.add_argument("--kinds", nargs="+", help="default: all")
    parser.add_argument("--record", type=pathlib.Path, help="where to write answers for control/api/tests/api/recorded.rs")
    parser.add_argument("--same-version", action="store_true", help="skiff emulates the reference's version, so little of newer.yaml applies")
    options = parser.parse_args()
    if options.same_version:
        NEWER["differences"] = [entry for entry in NEWER["differences"] if entry.get("in_all_versions")]
    print(f"seed {options.seed}", flush=True)
    with tempfile.TemporaryDirectory() as scratch:
        sides = [Side(folder.name, str(folder / "kubeconfig"), "kubectl", scratch) for folder in options.folders]
    kinds = [kind for kind in cases.discover(sides[0]) if kind.kind in (options.kinds or [kind.kind])]
    # A quota or a limit would affect the other kinds in their shared namespace.
    observed = [dataclasses.replace(kind, namespace=views.NAMESPACE) for kind in kinds if kind.namespace not in ("", "limitranges", "resourcequotas")]
    servers, set_up = [Server(side) for side in sides], list(cases.set_up(kinds + observed))
    for server in servers:
        for request in set_up:
            server.send(request)
    differs = False
    if options.requests:
        report, same = compare(kinds, options.seed, options.requests, *servers)
        report.print()
        differs = report.percent("verdict") >= 0.1 or report.percent("stored") >= 0.5
        if options.record:
            record(options.record, set_up, same)
    if observed and options.observed:
        print("\nWith webhooks and the audit log:", flush=True)
        pki = options.folders[0] / "pki"
        servers = [views.ObservedServer(side, pki, folder / "audit.log") for side, folder in zip(sides, options.folders, strict=True)]
        compare(observed, options.seed, options.observed, *servers)[0].print()
    return int(differs)


if __name__ == "__main__":
    sys.exit(main())
