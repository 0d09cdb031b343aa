"""Runs the scenarios against both proxies."""

import collections
import pathlib
import re

from client import wait_for
from sandbox import NODE, REPOSITORY, Sandbox

from . import intended, servers
from .applications import Applications, create_certificates
from .probes import Site
from .scenarios import ALL, BASIC, RIGHT, TRUSTING, Ingress, Scenario

# The Ingress that is created last. When it answers, the node has read the others, and the Secrets.
LAST = Scenario("last", [Ingress(BASIC | TRUSTING, service="tls", has_tls=True)], [])


def implemented() -> set[str]:
    source = (REPOSITORY / "lib/protocol/src/ingress/nginx.rs").read_text()
    return set(re.findall('const IMPLEMENTED: &str = "([^"]*)"', source)[0].split())


def names(scenario: Scenario) -> set[str]:
    return {name for ingress in scenario.ingresses for name in ingress.annotations}


def start(sandbox: Sandbox, checkout: pathlib.Path, scenarios: list[Scenario]) -> Applications:
    folder = sandbox.dir / "annotated"
    folder.mkdir()
    sandbox.add_addresses([servers.NGINX])
    create_certificates(folder)
    applications = Applications(folder)
    servers.start_nginx(folder, checkout, [*scenarios, LAST])
    servers.create_objects(sandbox, folder, [*scenarios, LAST])

    def is_ready(address: str) -> bool:
        response, certificate = Site(address, LAST.host, applications).send("https GET /", (RIGHT,))
        return (response.start[1], certificate) == ("200", "front.test")

    wait_for("the annotated routes", lambda: [address for address in (servers.NGINX, NODE) if not is_ready(address)], 60, 0.1)
    return applications


def run(sandbox: Sandbox, checkout: pathlib.Path) -> int:
    """Returns the number of unexplained differences, of annotations without a scenario, and of reasons without a difference."""
    supported = implemented()
    scenarios = [scenario for scenario in ALL if names(scenario) <= supported]
    faults = [f"no scenario has {name}" for name in sorted(supported.difference(*map(names, scenarios)))]
    applications, reasons = start(sandbox, checkout, scenarios), collections.Counter[str]()
    for scenario in scenarios:
        for label, probe in scenario.probes:
            place = f"{scenario.name} ({label})"
            theirs, ours = (probe(Site(address, scenario.host, applications)) for address in (servers.NGINX, NODE))
            if not str(theirs.get("verdict", "")).startswith(str(theirs.get("expected", ""))):
                faults.append(f"{place}: nginx gives {theirs['verdict']}, not {theirs['expected']}")
            # All other aspects follow from a different verdict.
            aspects = ["verdict"] if theirs.get("verdict") != ours.get("verdict") else list(theirs | ours)
            for aspect in aspects:
                nginx, skiff = theirs.get(aspect), ours.get(aspect)
                if nginx == skiff:
                    continue
                if reason := intended.reason(place, aspect, skiff):
                    reasons[reason] += 1
                else:
                    faults.append(f"{place}: {aspect}: nginx {nginx!a:.200}, skiff {skiff!a:.200}")
    faults += [f"no longer a difference: {reason}" for reason in {row.reason for row in intended.ROWS} - set(reasons)]
    for fault in faults:
        print(f"FAULT {fault}")
    probes = sum(len(scenario.probes) for scenario in scenarios)
    print(f"annotations: {len(supported)} in {len(scenarios)} scenarios with {probes} probes, {len(faults)} faults. Intended differences:")
    for reason, times in reasons.most_common():
        print(f"{times:6} {reason}")
    return len(faults)
