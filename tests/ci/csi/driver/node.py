"""The driver's gRPC service: checks the form of each call, injects faults, and records the result."""

import contextlib
import json
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator

import grpc
from shared import CONFIG, DATA, record
from volume import Violation, Volume, check_capability, require
from wire import Json, serve

# In the order of their numbers.
CAPABILITIES = ["", "STAGE_UNSTAGE_VOLUME", "GET_VOLUME_STATS", "EXPAND_VOLUME", "VOLUME_CONDITION", "SINGLE_NODE_MULTI_WRITER", "VOLUME_MOUNT_GROUP"]
ANSWERS: dict[str, Json] = {
    "GetPluginInfo": {"name": CONFIG["name"], "vendor_version": "1"},
    "NodeGetInfo": {"node_id": "host-17", "max_volumes_per_node": CONFIG.get("limit", 0), "accessible_topology": {"segments": CONFIG["topology"]}},
    "NodeGetCapabilities": {"capabilities": [{"rpc": {"type": CAPABILITIES.index(name)}} for name in CONFIG["capabilities"]]},
}
# The operation, the capability that allows the call, and the required fields besides volume_id.
CALLS: dict[str, tuple[Callable[[Volume], Json | None], str, str]] = {
    "NodeStageVolume": (Volume.stage, "STAGE_UNSTAGE_VOLUME", "staging_target_path volume_capability"),
    "NodeUnstageVolume": (Volume.unstage, "STAGE_UNSTAGE_VOLUME", "staging_target_path"),
    "NodePublishVolume": (Volume.publish, "", "target_path volume_capability"),
    "NodeUnpublishVolume": (Volume.unpublish, "", "target_path"),
    "NodeExpandVolume": (Volume.expand, "EXPAND_VOLUME", "volume_path capacity_range"),
    "NodeGetVolumeStats": (Volume.stats, "GET_VOLUME_STATS", "volume_path"),
}
CODES: dict[type, str] = {TimeoutError: "DEADLINE_EXCEEDED", FileNotFoundError: "NOT_FOUND"}
lock = threading.Lock()
in_flight: dict[grpc.ServicerContext, tuple[str, str | None]] = {}


def check_form(method: str, request: Json) -> None:
    _, capability, required = CALLS[method]
    require(capability in ["", *CONFIG["capabilities"]], f"the driver did not announce {capability}")
    for field in ["volume_id", *required.split()]:
        require(request.get(field), f"{field} is missing")
    for field, value in request.items():
        require(not field.endswith("_path") or value.startswith("/var/lib/kubelet/"), f"{field} is outside the kubelet's directory")
    if "volume_capability" in request:
        check_capability(request["volume_capability"])


@contextlib.contextmanager
def alone(method: str, request: Json, context: grpc.ServicerContext) -> Iterator[None]:
    """Refuses a second change of the same mount while the caller still waits for the first."""
    mount = (request["volume_id"], request.get("target_path"))
    with lock:
        if method not in ("NodeGetVolumeStats", "NodeExpandVolume"):
            require(not any(other == mount and call.is_active() for call, other in in_flight.items()), "another call is in flight")
            in_flight[context] = mount
    try:
        yield
    finally:
        with lock:
            in_flight.pop(context, None)


def fault(method: str) -> str:
    return str(json.loads((DATA / "faults").read_text()).get(method, ""))


def hang(method: str, request: Json, context: grpc.ServicerContext) -> None:
    """Waits until the test lifts the fault. Raises TimeoutError if the caller gives up first."""
    record(method, request, "HANGING")
    while fault(method) == "hang" and context.is_active():
        time.sleep(0.05)
    if not context.is_active():
        raise TimeoutError


def apply(method: str, request: Json, confirmed: bool) -> Json:
    if method in ANSWERS:
        return ANSWERS[method]
    with lock:
        volume = Volume(request, confirmed)
        answer = CALLS[method][0](volume)
        volume.save()
    return answer or {}


def answer(method: str, request: Json, context: grpc.ServicerContext) -> Json:
    match fault(method):
        case "lie":
            return {}
        case "fail":
            raise OSError("injected failure")
        case "timeout":
            apply(method, request, confirmed=False)
            raise TimeoutError
        case "hang":
            apply(method, request, confirmed=False)
            hang(method, request, context)
    return apply(method, request, confirmed=True)


def handle(method: str, request: Json, context: grpc.ServicerContext) -> Json:
    try:
        if method in CALLS:
            check_form(method, request)
        with alone(method, request, context) if method in CALLS else contextlib.nullcontext():
            response = answer(method, request, context)
        record(method, request, "OK")
        return response
    except Violation as error:
        record(method, request, f"VIOLATION: {error}")
        context.set_code(grpc.StatusCode.FAILED_PRECONDITION)
        context.set_details(str(error))
    except (OSError, subprocess.CalledProcessError) as error:
        code = CODES.get(type(error), "INTERNAL")
        record(method, request, code)
        context.set_code(grpc.StatusCode[code])
        context.set_details(repr(error))
    return {}


signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
serve("/csi/csi.sock", {"csi.v1.Identity": ["GetPluginInfo"], "csi.v1.Node": ["NodeGetInfo", "NodeGetCapabilities", *CALLS]}, handle)
