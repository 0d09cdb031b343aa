"""Prints the median microseconds of UDP socket calls as JSON. The argument is a cluster address; only loopback gets datagrams."""

import json
import os
import socket
import statistics
import sys
import time
from collections.abc import Callable


def udp() -> socket.socket:
    return socket.socket(type=socket.SOCK_DGRAM)


def median(call: Callable[[socket.socket], object], rounds: int = 1000) -> float:
    """Each round gets a new socket."""
    times = []
    for _ in range(rounds):
        with udp() as new:
            begin = time.perf_counter()
            call(new)
            times.append(time.perf_counter() - begin)
    return statistics.median(times) * 1e6


receiver, sender = udp(), udp()
receiver.bind(("127.0.0.1", 0))
host, cluster = receiver.getsockname(), (sys.argv[1], 9)
sender.connect(host)
figures = {
    "send": median(lambda _: sender.send(b"x")),
    "sendto": median(lambda _: sender.sendto(b"x", host)),
    "connect_host": median(lambda new: new.connect(host)),
    "connect_cluster": median(lambda new: new.connect(cluster)),
}
for _ in range(10_000):
    os.dup(receiver.fileno())
figures["connect_cluster_10000_descriptors"] = median(lambda new: new.connect(cluster), 200)
print(json.dumps(figures))
