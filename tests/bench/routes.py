"""Numbered Ingresses and HTTPRoutes, for the benchmark `ingress`."""

import concurrent.futures
import contextlib
import json

from client import checked, say, short_of, wait_for

GATEWAY_API = "gateway.networking.k8s.io/v1"
WRITERS = 4


def host(number):
    return f"r{number}.bench.test"


class Ingresses:
    api_version, kind = "networking.k8s.io/v1", "Ingress"
    path = f"/apis/{api_version}/namespaces/default/ingresses"

    @staticmethod
    def spec(number, backend):
        path = {"path": "/", "pathType": "Prefix", "backend": {"service": {"name": backend, "port": {"number": 80}}}}
        return {"ingressClassName": "skiff", "rules": [{"host": host(number), "http": {"paths": [path]}}]}


class HttpRoutes:
    api_version, kind = GATEWAY_API, "HTTPRoute"
    path = f"/apis/{api_version}/namespaces/default/httproutes"

    @staticmethod
    def spec(number, backend):
        return {"parentRefs": [{"name": "web"}], "hostnames": [host(number)], "rules": [{"backendRefs": [{"name": backend, "port": 80}]}]}


def apply(cluster, objects):
    cluster.kubectl("apply", "--server-side", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


def service(name, addresses, port):
    """A Service whose port 80 leads to fixed endpoints."""
    return [
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}},
        {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
         "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
         "addressType": "IPv4", "ports": [{"name": "", "port": port}], "endpoints": [{"addresses": [address]} for address in addresses]},
    ]


def create_gateway(cluster, crds, port):
    cluster.kubectl("create", "-f", str(crds))
    cluster.kubectl("wait", "--for=condition=Established", "crd", "--all")
    apply(cluster, [
        {"apiVersion": GATEWAY_API, "kind": "GatewayClass", "metadata": {"name": "skiff"}, "spec": {"controllerName": "skiff.dev/gateway"}},
        {"apiVersion": GATEWAY_API, "kind": "Gateway", "metadata": {"name": "web"},
         "spec": {"gatewayClassName": "skiff", "listeners": [{"name": "http", "protocol": "HTTP", "port": port}]}},
    ])
    cluster.kubectl("wait", "--for=condition=Programmed", "gateway/web")


def create(api, kind, numbers):
    """Returns when every route has a status, so that writing those does not disturb a measurement."""
    def write(first):
        with contextlib.closing(api.connect()) as connection:
            for number in numbers[first::WRITERS]:
                checked(connection, "POST", kind.path, {"apiVersion": kind.api_version, "kind": kind.kind,
                                                        "metadata": {"name": f"route-{number}"}, "spec": kind.spec(number, "web")})

    def pending():
        return short_of(sum(any(one.get("status", {}).values()) for one in api.items(kind.path)), numbers.stop)

    with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS)))
    wait_for("statuses", pending, 300, 1)
    say(f"{kind.kind} objects with a status: {numbers.stop}")


def wrk_script(count):
    """Asks for the hosts in turn."""
    return f"""
        local requests, at = {{}}, 0
        function init()
            for number = 1, {count} do
                requests[number] = wrk.format("GET", "/", {{Host = string.format("{host('%d')}", number - 1)}})
            end
        end
        function request()
            at = at % {count} + 1
            return requests[at]
        end"""
