"""The messages of CSI's node service and of plugin registration, as dictionaries, and a gRPC server for them."""

import contextlib
import functools
import io
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

Json = dict[str, Any]
# Fields in the order of their numbers, as NAME[:TYPE]. The default type is string, and `*` marks a repeated
# field.
MESSAGES = {
    "Empty": "",
    "map": "key value",
    "GetInfoResponse": "type name endpoint supported_versions:*str",
    "NotifyRegistrationStatusRequest": "plugin_registered:int error",
    "GetPluginInfoResponse": "name vendor_version",
    "NodeGetInfoResponse": "node_id max_volumes_per_node:int accessible_topology:Topology",
    "Topology": "segments:map",
    "NodeGetCapabilitiesResponse": "capabilities:*NodeCapability",
    "NodeCapability": "rpc:Rpc",
    "Rpc": "type:int",
    "Capability": "block:Empty mount:Mount access_mode:AccessMode",
    "Mount": "fs_type mount_flags:*str volume_mount_group",
    "AccessMode": "mode:int",
    "NodeStageVolumeRequest": "volume_id publish_context:map staging_target_path volume_capability:Capability secrets:map volume_context:map",
    "NodeUnstageVolumeRequest": "volume_id staging_target_path",
    "NodePublishVolumeRequest": "volume_id publish_context:map staging_target_path target_path volume_capability:Capability readonly:int "
    "secrets:map volume_context:map",
    "NodeUnpublishVolumeRequest": "volume_id target_path",
    "NodeGetVolumeStatsRequest": "volume_id volume_path staging_target_path",
    "NodeGetVolumeStatsResponse": "usage:*Usage volume_condition:Condition",
    "Usage": "available:int total:int used:int unit:int",
    "Condition": "abnormal:int message",
    "NodeExpandVolumeRequest": "volume_id volume_path capacity_range:Range staging_target_path volume_capability:Capability secrets:map",
    "Range": "required_bytes:int limit_bytes:int",
    "NodeExpandVolumeResponse": "capacity_bytes:int",
}
VARINT, BYTES = 0, 2


def fields(message: str) -> dict[int, tuple[str, str]]:
    """Returns the names and types by tag. A message that is not listed is empty."""
    parts = (field.partition(":") for field in MESSAGES.get(message, "").split())
    return {number << 3 | (VARINT if kind == "int" else BYTES): (name, kind or "str") for number, (name, _, kind) in enumerate(parts, 1)}


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def read_varint(stream: io.BytesIO) -> int:
    byte = stream.read(1)[0]
    return byte if byte < 128 else byte & 127 | read_varint(stream) << 7


def encode(message: str, values: Json) -> bytes:
    data = b""
    for tag, (name, kind) in fields(message).items():
        if name not in values:
            continue
        items = values[name] if kind.startswith("*") else [values[name]]
        if kind == "map":
            items = [{"key": key, "value": value} for key, value in values[name].items()]
        for item in items:
            if kind == "int":
                data += varint(tag) + varint(item)
            else:
                body = item.encode() if isinstance(item, str) else encode(kind.lstrip("*"), item)
                data += varint(tag) + varint(len(body)) + body
    return data


def decode(message: str, data: bytes) -> Json:
    """Raises KeyError for an unknown field or a wrong wire type."""
    stream = io.BytesIO(data)
    values: Json = {}
    while stream.tell() < len(data):
        name, kind = fields(message)[read_varint(stream)]
        value: Any = read_varint(stream)
        if kind != "int":
            value = stream.read(value).decode() if kind.endswith("str") else decode(kind.lstrip("*"), stream.read(value))
        if kind == "map":
            values.setdefault(name, {})[value["key"]] = value.get("value", "")
        elif kind.startswith("*"):
            values.setdefault(name, []).append(value)
        else:
            values[name] = value
    return values


def serve(socket: str, services: dict[str, list[str]], handle: Callable[[str, Json, grpc.ServicerContext], Json]) -> None:
    """Replaces the socket, and passes the calls of the services' methods to `handle`. Does not return."""
    server = grpc.server(ThreadPoolExecutor(64))
    for service, methods in services.items():
        handlers = {
            method: grpc.unary_unary_rpc_method_handler(
                functools.partial(handle, method), functools.partial(decode, f"{method}Request"), functools.partial(encode, f"{method}Response")
            )
            for method in methods
        }
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
    with contextlib.suppress(FileNotFoundError):
        os.unlink(socket)
    server.add_insecure_port(f"unix:{socket}")
    server.start()
    server.wait_for_termination()
