"""Runs the rows of the folder's expectations.tsv."""

import itertools
import re

import status
from case import Case, Failure, items
from traffic import Port


def change(case: Case, target: str, text: str) -> None:
    """Carries out a change that the table describes in words."""
    if found := re.match(r'set spec\.(\w+) of the GatewayClass to "(.*)"', text):
        case.patch("GatewayClass", f"/{target}", spec={found[1]: found[2]})
    elif found := re.match(r"append the listener (\S+): (\w+), port (\d+), hostname (\S+), routes from (\w+)", text):
        added = {"name": found[1], "protocol": found[2], "port": int(found[3]), "hostname": found[4],
                 "allowedRoutes": {"namespaces": {"from": found[5]}}}
        case.patch("Gateway", target, spec={"listeners": [*case.get("Gateway", target)["spec"]["listeners"], added]})
    elif found := re.match(r"keep only the listener (\S+)", text):
        kept = [one for one in case.get("Gateway", target)["spec"]["listeners"] if one["name"] == found[1]]
        case.patch("Gateway", target, spec={"listeners": kept})
    elif found := re.match(r"point the first backendRef of the (\w+) at (\S+)", text):
        rules = case.get(found[1], target)["spec"]["rules"]
        rules[0]["backendRefs"][0]["name"] = found[2]
        case.patch(found[1], target, spec={"rules": rules})
    elif found := re.match(r"delete the (\w+)", text):
        case.delete(found[1], target)
    elif found := re.match(r"fill each EndpointSlice .* addresses of (\S+)", text):
        addresses = [one["ip"] for pod in case.select("Pod", f"app={found[1]}") for one in pod["status"]["podIPs"]]
        for name in target.split():
            is_v6 = case.get("EndpointSlice", name)["addressType"] == "IPv6"
            case.patch("EndpointSlice", name, endpoints=[
                {"addresses": [address], "conditions": {"ready": True}} for address in addresses if (":" in address) == is_v6])
    else:
        raise Failure(f"unknown change {text!r}")


def step(case: Case, action: str, target: str, text: str, expected: str) -> None:
    match action:
        case "class":
            status.has(case, "GatewayClass", f"/{target}", expected)
        case "gateway":
            status.has(case, "Gateway", target, expected)
        case "route":
            status.route(case, text, expected, target)
        case "change":
            change(case, target, text)
        case "http" | "https" | "h2c" | "grpc":
            Port(case, target, action).answers(text, expected)
        case "websocket":
            Port(case, target, action).answers(text, "status=101")
        case "http-shares" | "grpc-shares":
            shares = {name: float(share) for name, share in (item.split("=") for item in items(expected))}
            Port(case, target, action.removesuffix("-shares")).shares(text, shares)
        case _:
            raise Failure(f"unknown action {action!r}")


def run(case: Case, rows: list[dict[str, str]]) -> None:
    if any(row["action"] in ("http", "https", "grpc") for row in rows):
        status.ready(case)
    for (action, target), adjacent in itertools.groupby(rows, lambda row: (row["action"], row["target"])):
        if action == "listener":
            status.listeners(case, "Gateway", target, {row["input"]: row["expected"] for row in adjacent})
        else:
            for row in adjacent:
                step(case, action, target, row["input"], row["expected"])
