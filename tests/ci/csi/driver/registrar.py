"""Announces the driver to the node, with the steps of node-driver-registrar."""

import os
import signal

import grpc
from shared import CONFIG, record
from wire import Json, decode, serve

channel = grpc.insecure_channel("unix:/csi/csi.sock", [("grpc.initial_reconnect_backoff_ms", 100), ("grpc.max_reconnect_backoff_ms", 100)])
NAME = decode("GetPluginInfoResponse", channel.unary_unary("/csi.v1.Identity/GetPluginInfo")(b"", wait_for_ready=True))["name"]
channel.close()
SOCKET = f"/registration/{NAME}-reg.sock"


def handle(method: str, request: Json, _: grpc.ServicerContext) -> Json:
    record(method, request, "OK")
    if method == "NotifyRegistrationStatus" and not request.get("plugin_registered"):
        os._exit(1)
    return {"type": "CSIPlugin", "name": NAME, "endpoint": CONFIG["endpoint"], "supported_versions": [CONFIG.get("version", "1.0.0")]}


def stop(*_: object) -> None:
    os.unlink(SOCKET)
    os._exit(0)


signal.signal(signal.SIGTERM, stop)
os.umask(0o077)
serve(SOCKET, {"pluginregistration.Registration": ["GetInfo", "NotifyRegistrationStatus"]}, handle)
