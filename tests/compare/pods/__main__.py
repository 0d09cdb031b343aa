"""The steps of tests/compare/kubelet."""

import argparse
import collections
import hashlib
import json
import pathlib
import re
import sys

from . import facts, intended, observe, specs
from .specs import Choices, Json
from .stops import STOPS

# Times that differ by less are the same. The steps of a stop are two seconds apart.
TOLERANCE_SECONDS = {"stop": 1.5, "end": 0.6}
# The kubelet's delays add up over the steps, so it may be late by this share of the time in addition.
KUBELET_DRIFT = 0.1
ABSENT = "absent"


def fingerprint(pods: dict[str, Json]) -> str:
    """Returns a digest of all that the observations depend on, other than the node's programs."""
    here = pathlib.Path(__file__).parent
    files = [here / name for name in ("probe.c", "images.sh", "observe.py", "stops.py", "../node.sh", "/proc/sys/kernel/random/boot_id")]
    return hashlib.sha256(json.dumps([pods, specs.OBJECTS, [file.read_text() for file in files]]).encode()).hexdigest()


def is_same(key: str, kubelet: str, skiff: str) -> bool:
    tolerance = TOLERANCE_SECONDS.get(key.split()[0])
    if tolerance and ABSENT not in (kubelet, skiff):
        drift = KUBELET_DRIFT * float(kubelet) if key.startswith("stop ") else 0
        return -tolerance < float(kubelet) - float(skiff) < tolerance + drift
    return kubelet == skiff


def compare(side: str, reference: dict[str, Json], seen: dict[str, Json], rows: dict[str, Choices]) -> tuple[int, set[intended.Entry]]:
    """Prints the differences that are not listed. Returns their number, and the entries that explain the others."""
    unlisted: dict[tuple[str, str, str], list[str]] = collections.defaultdict(list)
    used = set()
    total = listed = 0
    for name, observations in seen.items():
        expected, found = facts.of(reference[name]), facts.of(observations)
        traits = {f"{field}={choice}" for field, choice in rows.get(name, {}).items()} | {name}
        for key in expected.keys() | found.keys():
            total += 1
            values = expected.get(key, ABSENT), found.get(key, ABSENT)
            if is_same(key, *values):
                continue
            if entry := intended.find(side, traits, key, *values):
                used.add(entry)
                listed += 1
            else:
                unlisted[key, *values].append(name)
    for (key, kubelet, skiff), names in sorted(unlisted.items()):
        shared = set.intersection(*(set(rows.get(name, {}).items()) for name in names)) if len(names) > 2 else set()
        where = " ".join([*names[:2], f"({len(names)} pods)", *sorted(f"{field}={choice}" for field, choice in shared)])
        print(f"{side}: {key}: kubelet {kubelet!r}, skiff {skiff!r} in {where}")
    print(f"{side}: {len(seen)} pods, {total} facts, {listed} intended differences, {sum(map(len, unlisted.values()))} others")
    return len(unlisted), used


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--only", required=True)
    parser.add_argument("step", choices=["is-current", "observe", "compare"])
    parser.add_argument("dir", type=pathlib.Path)
    parser.add_argument("sides", nargs="+")
    options = parser.parse_args()
    rows = {f"pod-{index:02}": row for index, row in enumerate(specs.cover(options.seed))}
    pods = {name: specs.pod(name, row) for name, row in rows.items()}
    names = {name for name in [*pods, *STOPS] if re.search(options.only, name)}
    if not names:
        sys.exit(f"no pod matches {options.only}")

    def load(side: str) -> dict[str, Json]:
        file = options.dir / f"{side}.json"
        saved = json.loads(file.read_text()) if file.exists() else {}
        return saved["pods"] if saved.get("fingerprint") == fingerprint(pods) else {}

    if options.step == "is-current":
        return 0 if names <= load(options.sides[0]).keys() else 1
    if options.step == "observe":
        side = options.sides[0]
        kept = load(side) if side == "kubelet" else {}
        wanted = names - kept.keys()
        seen = observe.observe({name: pods[name] for name in pods if name in wanted}, {name: STOPS[name] for name in STOPS if name in wanted})
        (options.dir / f"{side}.json").write_text(json.dumps({"fingerprint": fingerprint(pods), "choices": rows, "pods": kept | seen}))
        return 0
    reference = load("kubelet")
    failures = 0
    for side in options.sides:
        if side == "kubelet":
            continue
        seen = load(side)
        observed = names & seen.keys() & reference.keys()
        for name in sorted(names - observed):
            print(f"{side}: {name} was not observed on both sides")
        unlisted, used = compare(side, reference, {name: seen[name] for name in sorted(observed)}, rows)
        # Some differences take three choices, which the pods of another seed may not combine.
        is_whole = options.seed == 1 and not options.only
        stale = [entry for entry in intended.ENTRIES if is_whole and side in entry.sides and entry not in used]
        for entry in stale:
            print(f"{side}: listed, but does not occur: {entry.key}: {entry.reason}")
        failures += len(names - observed) + unlisted + len(stale)
    return 1 if failures else 0


sys.exit(main())
