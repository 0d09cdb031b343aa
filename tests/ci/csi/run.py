"""Runs the CSI scenarios in the new cluster of $KUBECONFIG, whose one node is `compare-node` and on this machine. See README.md."""

import argparse
import difflib
import os
import pathlib
import re
import sys
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import faults
import features
from api import Api
from case import Case, Cluster
from sidecars import Sidecars

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--dir", type=pathlib.Path, required=True, help="an empty directory that the node's user owns")
parser.add_argument("--image", required=True, help="an image with busybox")
parser.add_argument("--agent", type=int, required=True, help="the PID of the agent or kubelet, which must be restarted when it is killed")
parser.add_argument("--transcripts", type=pathlib.Path, default=pathlib.Path(__file__).parent / "kubernetes-1.34")
parser.add_argument("--record", action="store_true", help="write the transcripts instead of comparing with them")
parser.add_argument("--timeout", type=float, default=60, help="seconds for each step")
parser.add_argument("--skip", action="append", default=[], metavar="SCENARIO")
parser.add_argument("pattern", nargs="?", default="", help="a regular expression for the start of the scenarios' names")
options = parser.parse_args()
os.umask(0o022)
api = Api("Node CSINode Pod Event ServiceAccount PersistentVolume PersistentVolumeClaim VolumeAttachment")
cluster = Cluster(api, Sidecars(api, options.dir), options.dir, options.image, options.agent, options.timeout)


def passes(scenario: Callable[[Case], None]) -> bool:
    case, start = Case(cluster, scenario.__name__.replace("_", "-")), time.monotonic()
    file = options.transcripts / f"{case.name}.txt"
    try:
        scenario(case)
        if scenario is not faults.left_running:
            case.finish()
        if options.record and case.transcript:
            file.write_text("\n".join(case.transcript) + "\n")
        expected = file.read_text().splitlines() if file.exists() else []
        problems = list(difflib.unified_diff(expected, case.transcript, "Kubernetes", "this cluster", n=1, lineterm=""))
    except Exception:  # noqa: BLE001 - the other scenarios go on
        calls = [f"{call['method']} {call['request'].get('volume_id', '')} {call['result']}" for call in case.calls()]
        problems = [traceback.format_exc(), case.last_shell, *dict.fromkeys(calls), *case.events()[-6:]]
    print("\n    ".join([f"{'FAILED' if problems else 'ok'} {scenario.__name__} ({time.monotonic() - start:.1f} s)", *problems]), flush=True)
    return not problems


chosen = [scenario for scenario in faults.SCENARIOS + features.SCENARIOS
          if re.match(options.pattern, scenario.__name__) and scenario.__name__ not in options.skip]
with ThreadPoolExecutor(12) as pool:
    results = list(pool.map(passes, [scenario for scenario in chosen if scenario is not faults.agent_killed]))
if faults.agent_killed in chosen:
    results.append(passes(faults.agent_killed))
sys.exit(0 if results and all(results) else 1)
