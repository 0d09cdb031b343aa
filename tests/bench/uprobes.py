"""Counts the calls of functions in every process that runs a binary, with the kernel's uprobes. Needs root and binutils."""

import contextlib
import ctypes
import os
import pathlib
import re
import struct
import subprocess
from collections.abc import Callable, Iterator

from client import Failure

PERF_EVENT_OPEN = {"x86_64": 298, "aarch64": 241}
PERF_FLAG_FD_CLOEXEC = 8
UPROBE_TYPE = pathlib.Path("/sys/bus/event_source/devices/uprobe/type")
# The fields `type`, `size`, `uprobe_path` and `probe_offset` of perf_event_attr. Source: perf_event_open(2).
ATTRIBUTES = struct.Struct("=II48xQQ")


def file_offsets(binary: pathlib.Path, suffixes: list[str]) -> Iterator[int]:
    """Yields, for each suffix, the place in the file of the one function whose symbol ends with it."""
    sections = subprocess.check_output(["objdump", "--section-headers", binary], text=True)
    text = next(line.split() for line in sections.splitlines() if " .text " in line)
    symbols = subprocess.check_output(["nm", "--no-sort", binary], text=True)
    for suffix in suffixes:
        addresses = re.findall(rf"^(\w+) [Tt] \S*{suffix}$", symbols, re.MULTILINE)
        if len(addresses) != 1:
            raise Failure(f"{binary} has {len(addresses)} functions named {suffix}; use the binary of `./build --quick`")
        yield int(addresses[0], 16) - int(text[3], 16) + int(text[5], 16)


def open_probe(binary: pathlib.Path, offset: int, cpu: int) -> int:
    """Returns the descriptor of a counter. The probe is removed when the descriptor is closed."""
    path = ctypes.create_string_buffer(bytes(binary))
    attributes = ATTRIBUTES.pack(int(UPROBE_TYPE.read_text()), ATTRIBUTES.size, ctypes.addressof(path), offset)
    any_process, no_group = -1, -1
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(
        PERF_EVENT_OPEN[os.uname().machine], attributes, any_process, cpu, no_group, PERF_FLAG_FD_CLOEXEC)
    if descriptor < 0:
        raise Failure(f"cannot set a uprobe: {os.strerror(ctypes.get_errno())}")
    return descriptor


@contextlib.contextmanager
def counting(binary: pathlib.Path, suffixes: list[str]) -> Iterator[Callable[[], int]]:
    """Yields a function that returns the number of calls so far."""
    if not UPROBE_TYPE.exists():
        raise Failure("this kernel has no uprobes")
    descriptors = []
    try:
        for offset in file_offsets(binary, suffixes):
            descriptors.extend(open_probe(binary, offset, cpu) for cpu in os.sched_getaffinity(0))
        yield lambda: sum(struct.unpack("=Q", os.read(descriptor, 8))[0] for descriptor in descriptors)
    finally:
        for descriptor in descriptors:
            os.close(descriptor)
