"""Resource usage of processes and directories, read from the kernel."""

import contextlib
import os
import pathlib
import re
import time

MIB = 2**20


def cpu_seconds(pid):
    """CPU time of all threads of a process; 0 when it is gone."""
    try:
        # The clock that clock_getcpuclockid(3) returns. /proc counts in ticks of 10 ms.
        return time.clock_gettime(~pid << 3 | 2)
    except OSError:
        return 0.0


def proc_bytes(pid, file, field):
    """A `field: N kB` line of a file in /proc, in bytes; 0 when the process is gone."""
    with contextlib.suppress(OSError):
        if found := re.search(rf"^{field}:\s+(\d+)", pathlib.Path(f"/proc/{pid}/{file}").read_text(), re.MULTILINE):
            return int(found[1]) * 1024
    return 0


def rss(pid):
    return proc_bytes(pid, "status", "VmRSS")


def anonymous_rss(pid):
    return proc_bytes(pid, "status", "RssAnon")


def peak_rss(pid):
    return proc_bytes(pid, "status", "VmHWM")


def pss(pid):
    return proc_bytes(pid, "smaps_rollup", "Pss")


def descriptors(pid):
    try:
        return len(os.listdir(f"/proc/{pid}/fd"))
    except OSError:
        return 0


def children(pid):
    return [int(word) for word in pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def disk_bytes(directory):
    """Space allocated to everything below a directory that may be changing."""
    total = 0
    for parent, directories, files in os.walk(directory):
        for name in directories + files:
            with contextlib.suppress(OSError):
                total += os.lstat(os.path.join(parent, name)).st_blocks * 512
    return total
