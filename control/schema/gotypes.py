"""Reads the fields of the Kubernetes API types from a Go program that links them, such as kube-apiserver or helm.

OpenAPI does not say which fields are pointers or have `omitempty`. Every Go program carries that for `encoding/json`,
in the type descriptors of its runtime. Source of the layouts: Go's `internal/abi/type.go`, 1.19 or later, for 64-bit
little-endian ELF.
"""

import collections
import dataclasses
import pathlib
import re
import struct
from collections.abc import Iterable, Iterator

POINTER, STRUCT = 22, 25
KIND_MASK = 31
PT_LOAD = 1
# Offsets in a struct's descriptor. That of a named struct is followed directly by its fields.
KIND, NAME, PACKAGE, FIELDS, UNCOMMON, DESCRIPTOR_SIZE = 23, 40, 48, 56, 80, 96
FIELD_SIZE = 24
HAS_TAG, EMBEDDED = 2, 8


@dataclasses.dataclass(frozen=True)
class GoField:
    """A field as `encoding/json` sees it."""

    pointer: bool
    omitempty: bool
    omitzero: bool


class Program:
    """The loaded segments of an executable."""

    def __init__(self, path: pathlib.Path) -> None:
        self.data = path.read_bytes()
        if self.data[:6] != b"\x7fELF\x02\x01":
            raise SystemExit(f"{path} is not a 64-bit little-endian ELF file")
        (table,) = struct.unpack_from("<Q", self.data, 32)
        size, count = struct.unpack_from("<HH", self.data, 54)
        headers = (struct.unpack_from("<IIQQQQ", self.data, table + i * size) for i in range(count))
        self.segments: list[tuple[int, int, int]] = [
            (address, offset, length) for kind, _, offset, address, _, length in headers if kind == PT_LOAD
        ]

    def offset(self, address: int) -> int:
        return next(at + address - start for start, at, length in self.segments if start <= address < start + length)

    def number(self, address: int, size: int = 8) -> int:
        at = self.offset(address)
        return int.from_bytes(self.data[at : at + size], "little")

    def text(self, at: int) -> tuple[str, int]:
        """Reads a string with a varint length at a file offset; also returns the offset after it."""
        length = shift = 0
        while True:
            byte = self.data[at]
            length |= (byte & 0x7F) << shift
            at, shift = at + 1, shift + 7
            if byte < 0x80:
                return self.data[at : at + length].decode(errors="replace"), at + length

    def name(self, address: int) -> tuple[str, str, bool]:
        """Returns a name, its struct tag, and whether it is of an embedded field."""
        flags = self.number(address, 1)
        name, end = self.text(self.offset(address) + 1)
        return name, self.text(end)[0] if flags & HAS_TAG else "", bool(flags & EMBEDDED)

    def kind(self, descriptor: int) -> int:
        return self.number(descriptor + KIND, 1) & KIND_MASK

    def structs(self) -> Iterator[int]:
        """Finds the descriptors of named structs by the pointer to their own end."""
        for start, at, length in self.segments:
            skip = -start % 8
            words = memoryview(self.data)[at + skip : at + skip + (length - skip) // 8 * 8].cast("Q")
            for index, word in enumerate(words):
                descriptor = start + skip + index * 8 - FIELDS
                if word == descriptor + DESCRIPTOR_SIZE and self.kind(descriptor) == STRUCT:
                    yield descriptor

    def fields(self, descriptor: int) -> Iterator[tuple[str, GoField]]:
        """Yields the fields by JSON name, with those of inline structs."""
        first = self.number(descriptor + FIELDS)
        for at in range(first, first + self.number(descriptor + FIELDS + 8) * FIELD_SIZE, FIELD_SIZE):
            _, tag, embedded = self.name(self.number(at))
            of = self.number(at + 8)
            found = re.search(r'json:"([^"]*)"', tag)
            name, *options = (found[1] if found else "").split(",")
            if name:
                yield name, GoField(self.kind(of) == POINTER, "omitempty" in options, "omitzero" in options)
            elif embedded and self.kind(of) == STRUCT:
                yield from self.fields(of)

    def types(self) -> Iterator[tuple[str, dict[str, GoField]]]:
        """Yields the structs of k8s.io by their OpenAPI name, such as `io.k8s.api.core.v1.Pod`."""
        structs = list(self.structs())
        # Names are offsets from a base. Some structs name their package both by pointer and by offset.
        bases = collections.Counter(
            self.number(at + PACKAGE) - self.number(at + UNCOMMON, 4) for at in structs if self.number(at + PACKAGE)
        )
        if not bases:
            raise SystemExit("the program has no Go type descriptors")
        base = bases.most_common(1)[0][0]
        for at in structs:
            package = self.name(base + self.number(at + UNCOMMON, 4))[0]
            if package.startswith("k8s.io/"):
                name = self.name(base + self.number(at + NAME, 4))[0].rsplit(".", 1)[-1]
                yield f"io.k8s.{package.removeprefix('k8s.io/').replace('/', '.')}.{name}", dict(self.fields(at))


def read(programs: Iterable[pathlib.Path]) -> dict[str, dict[str, GoField]]:
    """Returns the fields of every type. A later program overrides an earlier one."""
    types: dict[str, dict[str, GoField]] = {}
    for path in programs:
        for name, fields in Program(path).types():
            types.setdefault(name, {}).update(fields)
    return types
