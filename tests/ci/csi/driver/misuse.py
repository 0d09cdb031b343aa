"""Checks that the driver refuses calls that break the specification. Runs in its container, with a volume `data`."""

import os

import grpc
from shared import CONFIG
from wire import encode

channel = grpc.insecure_channel("unix:/csi/csi.sock")
folder = os.path.dirname(CONFIG["endpoint"])
request = {"volume_id": "data", "staging_target_path": f"{folder}/staging", "target_path": f"{folder}/target",
           "volume_capability": {"mount": {}, "access_mode": {"mode": 1}}}


def call(verb: str, expected: str = "", **changes: object) -> None:
    complaint = ""
    try:
        channel.unary_unary(f"/csi.v1.Node/Node{verb}Volume")(encode(f"Node{verb}VolumeRequest", request | changes))
    except grpc.RpcError as error:
        complaint = error.details()
    assert complaint == expected, (verb, complaint)


call("Stage", "the staging path is no directory")
os.mkdir(f"{folder}/staging")
call("Publish", "not staged at this path")
call("Stage", "volume_capability is missing", volume_capability={})
call("Stage")
call("Publish", "the target has no parent directory", target_path=f"{folder}/missing/target")
call("Publish")
call("Expand", "the driver did not announce EXPAND_VOLUME")
call("Unstage", "still published")
call("Unpublish")
call("Unstage")
print("strict")
