"""Turns the probe's reports into facts that can be compared: one value for each key, without names and numbers that are random."""

import pathlib
import re

from .specs import Json

Facts = dict[str, str]
STATUS = ("Umask", "Uid", "Gid", "Groups", "SigBlk", "SigIgn", "CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb", "NoNewPrivs", "Seccomp",
          "Speculation_Store_Bypass", "SpeculationIndirectBranch", "THP_enabled", "Cpus_allowed_list")
# The directory of a ConfigMap's or Secret's current files.
TIMESTAMP = re.compile(r"\.\.\d[\d_.]+")
CREDENTIALS = re.compile(r"content .*/serviceaccount/.*(token|ca\.crt)")


def fields(status: str) -> Facts:
    return {name: " ".join(rest.split()) for name, rest in (line.split(":", 1) for line in status.splitlines())}


MACHINE_CAPABILITIES = int(fields(pathlib.Path("/proc/self/status").read_text())["CapBnd"], 16)


def mask_capabilities(capabilities: str) -> str:
    """Leaves out those that root lacks on this machine, and that a user namespace has nevertheless."""
    return f"{int(capabilities, 16) & MACHINE_CAPABILITIES:x}"


def mounts(text: str) -> Facts:
    facts: Facts = {}
    for line in text.splitlines():
        head, tail = (part.split() for part in line.split(" - "))
        path, (kind, source, options) = head[4], tail
        # The node's directories are all on a tmpfs with this source.
        if source == "node":
            facts[f"mount {path}"] = "the node's disk"
        else:
            kept = [option for option in options.split(",") if re.match("size=|ptmxmode=|hidepid=|volatile|fsync=", option)]
            facts[f"mount {path}"] = " ".join([kind, *kept])
        facts[f"mount-flags {path}"] = head[5]
        facts[f"mount-propagation {path}"] = " ".join(tag.split(":")[0] for tag in head[6:]) or "private"
    return facts


def split(key: str, value: str) -> Facts:
    """Splits a file of /proc/self into its entries."""
    lines = value.splitlines()
    if key == "self mountinfo":
        return mounts(value)
    if key == "self status":
        return {f"status {name}": mask_capabilities(rest) if name.startswith("Cap") else rest for name, rest in fields(value).items() if name in STATUS}
    if key == "self limits":
        return {f"limit {line[4:26].strip()}": " ".join(line[26:].split()[:2]) for line in lines[1:]}
    if key == "self cgroup":
        return {"self cgroup": next("root" if line.endswith(":/") else "nested" for line in lines if ":memory:" in line)}
    if key == "content /etc/resolv.conf":
        # The kubelet writes the options in a random order.
        return {key: re.sub(r"(?m)^options (.*)", lambda found: " ".join(["options", *sorted(found[1].split())]), value)}
    if key == "cgroup devices/devices.list":
        return {key: "; ".join(sorted(lines))}
    if key.startswith(("self ", "sysctl ", "cgroup ", "link ", "process ")):
        return {key: " ".join(value.split())}
    return {key: "present" if CREDENTIALS.fullmatch(key) and value not in ("", "EACCES") else value}


def of_reports(seen: Json) -> Facts:
    facts: Facts = {}
    owners = {identity: "the node's" for identity in seen["node"].values()}
    for role, report in seen["reports"].items():
        report = re.sub(rf"\b{re.escape(seen['address'])}\b", "POD-IP", TIMESTAMP.sub("..TIME", report))
        for line in report.rstrip("\n").split("\n"):
            key, value = line.replace("\x1e", "\n").split("\t", 1)
            if key.startswith("namespace "):
                value = owners.setdefault(value, f"{role}'s")
            for name, fact in split(key, value).items():
                name = f"{role} {name}"
                # An environment can have a name twice.
                facts[name] = f"{facts[name]} and {fact}" if name in facts else fact
    if facts["main namespace net"] == "the node's":
        # The node's links come and go with other pods.
        return {key: value for key, value in facts.items() if not key.startswith(("main link ", "main sysctl net/"))}
    return facts


def of_events(seen: Json) -> Facts:
    """Returns the seconds of each event. The end of a process counts from its signal, or a hook's from its start. All else counts from
    the first sign of the stop."""
    events = [(at, process, event) for at, process, event in seen["events"] if event != "starts" or process == "pre-stop"]
    facts: Facts = {}
    first: dict[str, float] = {}
    for at, process, event in events:
        if event in ("exits", "is killed") and process in first:
            facts[f"end {process} {event}"] = f"{at - first[process]:.1f}"
        else:
            facts[f"stop {process} {event}{' again' if process in first else ''}"] = f"{at - events[0][0]:.1f}"
            first.setdefault(process, at)
    return facts


def of(seen: Json) -> Facts:
    return of_events(seen) if "events" in seen else of_reports(seen)
