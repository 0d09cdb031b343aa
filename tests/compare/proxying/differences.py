"""Compares what the client and the backend get through each proxy."""

import collections
import random
from collections.abc import Iterator

from . import cases, intended
from .intended import Difference
from .wire import Case, Outcome, Proxy

# Each hop chooses these for itself. Bodies are compared without their framing.
FRAMING = {"connection", "keep-alive", "content-length", "transfer-encoding"}


def verdict(outcome: Outcome) -> str:
    return f"{outcome.status} {'forwarded' if outcome.received else 'refused'}"


def aspects(case: Case, outcome: Outcome) -> dict[str, object]:
    if not outcome.received:
        return {}
    request, response = outcome.received[0], outcome.response
    found = {"method": request.start[0], "target": request.start[1], "request body": request.body}
    found |= {f"request {name}": values for name, values in request.headers.items() if name not in FRAMING}
    if any(field.startswith("Content-Length") for field in case.fields):
        found["request length"] = [int(value) for value in request.headers.get("content-length", [])]
    # Error pages are the proxy's own.
    if outcome.status not in ("502", "504"):
        found |= {"deliveries": len(outcome.received), "response body": response.body}
        found |= {f"response {name}": values for name, values in response.headers.items() if name not in {*FRAMING, "date", "server"}}
        if outcome.status not in ("204", "304"):
            found["response length"] = response.headers.get("content-length")
    return found


def compare(case: Case, nginx: Outcome, skiff: Outcome) -> Iterator[Difference]:
    for request in skiff.received:
        if len(framing := request.headers.get("content-length", []) + request.headers.get("transfer-encoding", [])) > 1:
            yield Difference(case, "framing", "at most one header", framing)
    if verdict(nginx) != verdict(skiff):
        yield Difference(case, "verdict", verdict(nginx), verdict(skiff))
        return
    theirs, ours = aspects(case, nginx), aspects(case, skiff)
    for aspect in theirs | ours:
        if theirs.get(aspect) != ours.get(aspect):
            yield Difference(case, aspect, theirs.get(aspect), ours.get(aspect))


def run(nginx: Proxy, skiff: Proxy, dice: random.Random, count: int) -> int:
    """Returns the number of unexplained differences."""
    everything = [*cases.listed(), *(cases.generated(dice, number) for number in range(count))]
    reasons, faults = collections.Counter(), 0
    for case in everything:
        for difference in compare(case, nginx.send(case), skiff.send(case)):
            if reason := intended.reason(difference):
                reasons[reason] += 1
            else:
                faults += 1
                print(f"FAULT {case.name} ({case.method.strip()} {case.host} {case.target!a:.100}, {case.delivery}): "
                      f"{difference.aspect}: nginx {difference.nginx!a:.100}, skiff {difference.skiff!a:.100}")
    print(f"requests: {len(everything)} sent, {faults} unexplained differences. Intended ones:")
    for reason, times in reasons.most_common():
        print(f"{times:6} {reason}")
    return faults
