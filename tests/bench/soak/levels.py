"""Brings the cluster to rest, and measures what each host then holds."""

import collections
import contextlib
import dataclasses
import os
import pathlib
import re
import socket
import statistics
import time

from client import CONFIG_MAPS, checked
from hosts import Cluster, Host, Server
from namespaces import run
from usage import anonymous_rss

from . import lasting, rounds
from .restarts import restore_leader

# Without its thread caches, glibc knows exactly which blocks are free.
VARIABLES = {"SKIFF_TEST_COUNT_HEAP": "1", "SKIFF_TEST_SHORT_RETENTION": "1", "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0"}
# Together these exceed the history, the 4 MiB of log that are kept for followers, and the distance between checkpoints.
# A third of them displaces all else from a server's cache of parsed objects.
FILLER_BYTES, FILLER_WRITES = 128 << 10, 56
HEAP_READINGS, HEAP_PERIOD = 20, 0.15
LISTINGS = {"links": ("ip", "-o", "link"), "addresses": ("ip", "-o", "address"), "routes": ("ip", "route", "show", "table", "all")}


@dataclasses.dataclass
class Level:
    """What a host holds at rest."""

    # The keys are those of `verdict.LIMITS`.
    measures: dict[str, float]
    # The live bytes of Rust's heap, by the size of the blocks.
    heap: dict[str, int]
    # The lines of the host's listings that name a round, which are all over.
    leftovers: list[str]


def settle(cluster: Cluster) -> None:
    """Waits until nothing of the rounds should be left, and fills the history, the log and the caches with the same writes."""
    api = cluster.api
    restore_leader(cluster)
    with lasting.connect(cluster) as space:
        lasting.edit(space, "none")
    lasting.wait_served(cluster)
    cluster.wait("the volumes to be deleted", lambda: [volume["metadata"]["name"] for volume in api.items("/api/v1/persistentvolumes")])
    # Pulled images otherwise stay until the disk is nearly full.
    cluster.servers[0].skiff("image", "prune", "--all")
    cluster.wait("the Events to expire", lambda: [event["reason"] for event in api.items("/api/v1/events")][:5])
    api.call("POST", CONFIG_MAPS, {"metadata": {"name": "filler"}})
    for number in range(FILLER_WRITES):
        server = cluster.servers[number % len(cluster.servers)]
        server.api.call("PATCH", f"{CONFIG_MAPS}/filler", {"data": {"filler": str(number % 2) * FILLER_BYTES}})
    api.call("DELETE", f"{CONFIG_MAPS}/filler")


def wait_for_nodes_to_forget(cluster: Cluster) -> None:
    """A node reports its images once a minute, so its Node may still name a round when the cluster is at rest."""
    cluster.wait("the Nodes to name no round", lambda: rounds.NAME.findall(str(cluster.api.call("GET", "/api/v1/nodes"))))


def read_heap(host: Host) -> dict[str, int]:
    role = "server" if isinstance(host, Server) else "agent"
    with socket.socket(socket.AF_UNIX) as census:
        census.connect(str(host.home / f"run/{role}-heap.sock"))
        with census.makefile() as lines:
            return {size: int(count) for size, count in map(str.split, lines)}


def measure(cluster: Cluster) -> dict[str, Level]:
    """Returns the level of each host. Heartbeats and probes go on at rest, so the heap is the smallest of several readings."""
    hosts = cluster.servers + cluster.agents
    readings = []
    for _ in range(HEAP_READINGS):
        time.sleep(HEAP_PERIOD)
        readings.append([read_heap(host) for host in hosts])
    return {host.name: level(cluster, host, heaps) for host, *heaps in zip(hosts, *readings, strict=True)}


def level(cluster: Cluster, host: Host, heaps: list[dict[str, int]]) -> Level:
    # An allocation during a reading disturbs C's figure in either direction.
    foreign = statistics.median(heap.pop("c") for heap in heaps)
    heap = min(heaps, key=lambda heap: sum(heap.values()))
    pid, pids = host.process.pid, host.pids()
    listings = kernel_listings(pid)
    disk, store = 0, 0
    for path, size in files(host.home):
        if path.startswith(("data/store/", "data/snapshots/")):
            store += size
        else:
            disk += size
            listings["files"].append(path)
    metrics = read_metrics(cluster, host)
    # A histogram counts once.
    listings["metric series"] = [line for line in metrics.splitlines() if not re.match(r"#|\w+_(bucket|sum)\b", line)]
    measures: dict[str, float] = {name: len(lines) for name, lines in listings.items()}
    measures |= {
        "heap bytes": sum(heap.values()),
        "C heap bytes": foreign,
        "resident bytes of other processes": sum(anonymous_rss(other) for other in pids if other != pid),
        "processes": len(pids),
        "disk bytes": disk,
    }
    if isinstance(host, Server):
        measures |= {"store bytes": store, "store keys": int(re.findall(r"^skiff_store_objects (\d+)", metrics, re.MULTILINE)[0])}
        listings["schemas"] = list(host.api.call("GET", "/openapi/v3")["paths"])
    leftovers = [f"{name}: {line}" for name, lines in listings.items() for line in lines if rounds.NAME.search(line)]
    return Level(measures, heap, leftovers)


def read_metrics(cluster: Cluster, host: Host) -> str:
    if isinstance(host, Server):
        api, paths = host.api, ["/metrics"]
    else:
        api, paths = cluster.api, [f"/api/v1/nodes/{host.name}/proxy/metrics{more}" for more in ("", "/probes", "/cadvisor")]
    with contextlib.closing(api.connect()) as connection:
        return "".join(checked(connection, "GET", path).decode() for path in paths)


def kernel_listings(pid: int) -> dict[str, list[str]]:
    """Lists what a process has open, and the contents of the mount and network namespaces of its threads."""
    listings: dict[str, list[str]] = collections.defaultdict(list)
    process = pathlib.Path(f"/proc/{pid}")
    for descriptor in (process / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            listings["descriptors"].append(target := os.readlink(descriptor))
            if "inotify" in target:
                listings["inotify watches"] += re.findall("^inotify.*", (process / "fdinfo" / descriptor.name).read_text(), re.MULTILINE)
    listings["mounts"] = (process / "mountinfo").read_text().splitlines()
    networks = {}
    with contextlib.ExitStack() as stack:
        for thread in (process / "task").iterdir():
            # Threads for blocking calls come and go.
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                listings["threads"].append((thread / "comm").read_text().strip())
                network = stack.enter_context(open(thread / "ns/net", "rb")).fileno()
                networks[os.fstat(network).st_ino] = network
        for network in networks.values():
            enter = "nsenter", f"--net=/proc/{os.getpid()}/fd/{network}"
            for name, words in LISTINGS.items():
                listings[name] += run(*enter, *words).splitlines()
            listings["nftables words"] += run(*enter, "nft", "list", "ruleset").split()
    return listings


def files(top: pathlib.Path) -> list[tuple[str, int]]:
    """Returns the relative path of everything below a directory, with its length. A directory has none."""
    found = []
    for parent, directories, others in os.walk(top):
        for name in directories + others:
            path = pathlib.Path(parent, name)
            with contextlib.suppress(FileNotFoundError):
                found.append((str(path.relative_to(top)), path.lstat().st_size if name in others else 0))
    return found
