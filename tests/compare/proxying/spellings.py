"""Spellings of paths near a protected /admin, whose backend also serves an open /."""

import collections
import itertools
import random

from . import readings
from .wire import ADMINISTRATOR, STRANGER, Case, Outcome, Proxy

HOST = "guarded.test"
NAMES = ["admin", "%61dmin", "%61%64%6D%69%6e", "ADMIN", "%41dmin", "%2561dmin", "%%361dmin", "admins"]
SEPARATORS = ["/"] * 6 + ["//", "%2F", "%2f", "\\", "%5C", "%252F", ";/", ";a/", ";a%2F", ";a\\", "%3B/"]
FILLERS = ["a", "a", "", ".", "..", "..", "%2e", "%2e%2E", ".%2e", "%252e%252e", "...", ";", "..;", '"', "`", "%", "%00", "%c0%ae", "\xe9"]
STARTS = ["/", "//", "/./", "/../", "/a/../", "/a//../", "/a/..;/", "/;/", "/;a%2Fb/", "/;a\\b/", "/%2F", "/\\", "//a/", "/a%2F..%2F",
          "/a%2Fb/../", "/a#/../", "/a%3F/../", f"http://{HOST}/", f"http://{HOST}//", "", "\\"]
ENDS = ["", "/", "/a", ";a", "%2Fa", "\\a", "/..", "/%2e%2e/a", "//../a", "%2F..%2Fa", "/..;/a", "?a", "#a", "%00", "/%", "%20", "."]
# These must arrive unchanged, so that refusing everything does not pass.
OPEN = ["/", "/admins", "/a/admin", "/a//b", "/a%2Fb", "/a%7Eb", "/a;b", "/About", "/?next=/../admin"]


def generated(dice: random.Random) -> str:
    name = dice.choice(["admin", dice.choice(NAMES)])
    first, *rest = [*dice.choices(FILLERS, k=dice.randint(0, 3)), name, *dice.choices(FILLERS, k=dice.randint(0, 2))]
    return f"/{first}" + "".join(dice.choice(SEPARATORS) + segment for segment in rest)


def misled(outcome: Outcome) -> list[str]:
    """The servers that would read what arrived as under /admin."""
    return [server for server, steps in readings.SERVERS.items()
            if any(readings.is_under("/admin", readings.read(request.start[1], steps)) for request in outcome.received)]


def check_controls(skiff: Proxy) -> int:
    faults = 0
    controls = [("/admin/a", ADMINISTRATOR, "200"), ("/admin/a", STRANGER, "403"), *((path, STRANGER, "200") for path in OPEN)]
    for (path, client, status), version in itertools.product(controls, ("HTTP/1.1", "HTTP/2")):
        outcome = skiff.send(Case("control", path, host=HOST, client=client, version=version, fields=(f"X-Forwarded-For: {ADMINISTRATOR}",)))
        arrived = [request.start[1] for request in outcome.received]
        if (outcome.status, arrived) != (status, [path] if status == "200" else []):
            print(f"FAULT {version} {path} from {client}: expected {status}, got {outcome.status}, and the backend got {arrived}")
            faults += 1
    return faults


def run(nginx: Proxy, skiff: Proxy, dice: random.Random, count: int) -> int:
    """Returns the number of faults. nginx's count shows that the check can fail."""
    paths = {*map("".join, itertools.product(STARTS, NAMES, ENDS)), *(generated(dice) for _ in range(count))}
    faults, through_nginx, through_skiff = 0, 0, set()
    statuses, examples = collections.Counter(), collections.defaultdict(list)
    for path in sorted(paths, key=lambda path: (len(path), path)):
        through_nginx += bool(misled(nginx.send(Case("spelling", path, host=HOST))))
        for version in ["HTTP/1.1", "HTTP/2"] if dice.random() < 0.2 else ["HTTP/1.1"]:
            outcome = skiff.send(Case("spelling", path, host=HOST, version=version))
            statuses[outcome.status] += 1
            for server in misled(outcome):
                through_skiff.add(path)
                examples[server].append(f"{path!a} as {outcome.received[0].start[1]!a} ({version})")
            # HTTP/2 refuses a malformed path by resetting the stream.
            if outcome.status not in ("200", "400", "403") and (version, outcome.status) != ("HTTP/2", "closed"):
                print(f"FAULT {version} {path!a}: {outcome.status}")
                faults += 1
    for server, found in examples.items():
        print(f"FAULT {server} would read {len(found)} as under /admin, such as {', '.join(found[:3])}")
    print(f"paths: of {len(paths)} spellings, {len(through_skiff)} reach /admin through skiff and {through_nginx} through nginx. "
          f"skiff's answers: {dict(sorted(statuses.items()))}")
    return faults + len(through_skiff) + check_controls(skiff)
