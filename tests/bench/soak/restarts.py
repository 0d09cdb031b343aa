"""Restarts and elections. A restart empties a heap, so only the last server and the last node restart while the others are measured."""

import functools
import signal
import time
from collections.abc import Callable

from client import short_of
from hosts import Cluster, Host, Server

from . import lasting
from .outside import CLOSED_REGISTRY, REGISTRY

AGENT_FLAGS = ("--insecure-registry", REGISTRY, "--insecure-registry", CLOSED_REGISTRY)


def restart(cluster: Cluster, host: Host, by: signal.Signals) -> None:
    host.process.send_signal(by)
    host.process.wait(cluster.deadline)
    if isinstance(host, Server):
        host.serve()
        cluster.wait_servers()
    else:
        host.start("agent", "--node-name", host.name, *AGENT_FLAGS)
    # A stream needs the node's connection to a server, which is made after it has adopted its pods.
    for node in cluster.agents:
        for server in cluster.servers:
            server.api.wait_status(f"/api/v1/namespaces/{lasting.NAME}/pods/{node.name}/log", 200, cluster.deadline)
    cluster.wait("Ready nodes", lambda: short_of(len(cluster.api.schedulable_nodes()), len(cluster.agents)), 0.2)
    lasting.wait_served(cluster)


def leader(cluster: Cluster, witness: Server) -> Server | None:
    leading = [member["address"] for member in witness.members() if member["leader"]]
    return next((server for server in cluster.servers if f"{server.address}:{server.api.port}" in leading), None)


def depose(cluster: Cluster) -> None:
    """Stops the leader until the others have elected another."""
    cluster.wait("a leader", lambda: not leader(cluster, cluster.servers[0]) and "none", 0.2)
    if old := leader(cluster, cluster.servers[0]):
        witness = next(server for server in cluster.servers if server is not old)
        old.process.send_signal(signal.SIGSTOP)
        try:
            # A write needs a leader.
            write = "PATCH", f"/api/v1/namespaces/{lasting.NAME}", {"metadata": {"annotations": {"deposed": str(time.time())}}}
            cluster.wait("an election", lambda: witness.api.ask(*write)[0] != 200 and "no leader", 0.2)
        finally:
            old.process.send_signal(signal.SIGCONT)
        cluster.wait_servers()


def restore_leader(cluster: Cluster) -> None:
    """Makes the first server lead. The leader also runs the controllers, so samples compare only under the same one."""
    first = cluster.servers[0]
    while leader(cluster, first) is not first:
        depose(cluster)


def disturbances(cluster: Cluster) -> list[Callable[[], None]]:
    """Returns the restarts and the election that take turns between the rounds."""
    hosts = [cluster.agents[-1], *cluster.servers[1:][-1:]]
    restarts: list[Callable[[], None]] = [functools.partial(restart, cluster, host, by) for by in (signal.SIGKILL, signal.SIGTERM) for host in hosts]

    def elect() -> None:
        depose(cluster)
        restore_leader(cluster)

    return [*restarts, elect] if len(cluster.servers) > 1 else restarts


def steady_hosts(cluster: Cluster) -> list[Host]:
    """Returns the hosts that `disturbances` does not restart."""
    return [*cluster.servers[:2], *cluster.agents[:-1]]
