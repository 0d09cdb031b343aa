"""Two device plugins on grpcio, which print their calls. Argument: the host's directory of device nodes.

nvidia.com/gpu registers at kubelet.sock and responds as NVIDIA's plugin does. example.com/stick uses the registry and all options.
A device is unhealthy while /dev/shm has a file of its name.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

KUBELET = Path("/var/lib/kubelet")
HOST = sys.argv[1]
TRUE_1, TRUE_2 = b"\x08\x01", b"\x10\x01"


def field(number, value):
    data = value.encode() if isinstance(value, str) else value
    size = [len(data)] if len(data) < 128 else [len(data) & 127 | 128, len(data) >> 7]
    return bytes([number << 3 | 2, *size]) + data


def message(*values):
    return b"".join(field(number, value) for number, value in enumerate(values, 1))


def fields(data, number):
    """Returns the values of a field. All lengths and integers in requests are below 128."""
    found = []
    while data:
        end = 2 + (data[1] if data[0] & 7 == 2 else 0)
        if data[0] >> 3 == number:
            found.append(data[2:end] or data[1])
        data = data[end:]
    return found


def ids_of(call, data):
    ids = sorted(one.decode() for one in fields(data, 1))
    print(f"{call} {','.join(ids)}\n", end="", flush=True)
    return ids


def prefer_last(request):
    container = fields(request, 1)[0]
    ranked = dict.fromkeys(fields(container, 2) + sorted(fields(container, 1), reverse=True))
    return message(b"".join(field(1, one) for one in list(ranked)[: fields(container, 3)[0]]))


def pre_start(request):
    ids_of("PreStart", request)
    return b""


def gpus(ids):
    return field(1, message("NVIDIA_VISIBLE_DEVICES", ",".join(ids)))


def sticks(ids):
    nodes = b"".join(field(3, message(f"/dev/stick-{one}", f"{HOST}/stick-{one}", "rw")) for one in ids)
    library = message("/firmware", f"{HOST}/library") + b"\x18\x01"
    return message(message("STICKS", ",".join(ids)), library) + nodes + field(5, message("k8s.example.com/extra=one"))


def serve(socket, resource, ids, options, respond):
    def list_and_watch(_request, context):
        sent = None
        while context.is_active():
            health = {one: "Unhealthy" if Path("/dev/shm", one).exists() else "Healthy" for one in ids}
            if health != sent:
                yield b"".join(field(1, message(*device)) for device in health.items())
            sent = health
            time.sleep(0.05)

    def unary(handle):
        return grpc.unary_unary_rpc_method_handler(lambda request, _context: handle(request))

    services = {
        "v1beta1.DevicePlugin": {
            "GetDevicePluginOptions": unary(lambda _: options),
            "ListAndWatch": grpc.unary_stream_rpc_method_handler(list_and_watch),
            "GetPreferredAllocation": unary(prefer_last),
            "Allocate": unary(lambda request: message(respond(ids_of("Allocate", fields(request, 1)[0])))),
            "PreStartContainer": unary(pre_start),
        },
        "pluginregistration.Registration": {
            "GetInfo": unary(lambda _: message("DevicePlugin", resource, str(socket), "v1beta1")),
            "NotifyRegistrationStatus": unary(lambda _: b""),
        },
    }
    server = grpc.server(ThreadPoolExecutor(8), [grpc.method_handlers_generic_handler(*one) for one in services.items()])
    server.add_insecure_port(f"unix:{socket}")
    server.start()
    return server


def register(socket):
    kubelet = str(socket.with_name("kubelet.sock"))
    # grpc-go sends this authority when a plugin dials the path.
    with grpc.insecure_channel(f"unix:{kubelet}", [("grpc.default_authority", kubelet)]) as channel:
        call = channel.unary_unary("/v1beta1.Registration/Register")
        for version, resource in [("v1alpha", "a.test/old"), ("v1beta1", "cpu" * 60), ("v1beta1", "nvidia.com/gpu")]:
            try:
                call(message(version, socket.name, resource), wait_for_ready=True)
                print("registered", flush=True)
            except grpc.RpcError as error:
                print("refused:", error.details(), flush=True)


def main():
    _kept = serve(KUBELET / "plugins_registry/stick.sock", "example.com/stick", "abc", TRUE_1 + TRUE_2, sticks)
    socket = KUBELET / "device-plugins/gpu.sock"
    while True:
        server = serve(socket, "nvidia.com/gpu", ["GPU-0", "GPU-1"], b"", gpus)
        register(socket)
        while socket.exists():
            time.sleep(0.05)
        server.stop(0).wait()


main()
