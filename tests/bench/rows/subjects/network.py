"""Services, DNS and NetworkPolicies. The benchmarks `ingress` and `proxy` measure the proxies' traffic."""

from client import collection, exchange, path_of

from rows.model import Row, Scene, Step
from rows.stage import Json, Stage
from rows.steps import (
    NETWORKING,
    WEB,
    create,
    create_each,
    front,
    ingress,
    manifest,
    namespace,
    pod,
    pod_start,
    policy,
    start,
    up,
)

REMOVE = "kubectl delete --raw /api/v1/namespaces/default/services?fieldSelector=metadata.name!=web,metadata.name!=kubernetes"
UNREACHABLE = "eventually skiff exec -- sh -c '! curl -s --connect-timeout 0.2 web'"
REACH_FROM_POD = 'kubectl exec client -- sh -c "until busybox timeout 1 wget -qO- 192.0.2.1:$((10000 + LAST)); do sleep 0.01; done"'
OPEN = manifest(NETWORKING, "NetworkPolicy", "open", spec={"podSelector": {}, "ingress": [{"ports": [{"port": 8080}]}]})
BUFFER_SIZE = {"nginx.ingress.kubernetes.io/proxy-buffer-size": "16k"}


def reachable(name: str, annotations: Json | None = None, **spec: object) -> Row:
    """A row that creates Services, and waits until the last one answers."""
    return Row(name, (create_each(lambda n: front(f"app-{n}", annotations, **spec)), "reach app-$LAST"), "Hello", after=REMOVE)


def ports(count: int) -> list[Json]:
    return [{"name": f"p{number}", "port": 1000 + number, "targetPort": 8080} for number in range(count)]


def node_port(number: int) -> Json:
    return front(f"app-{number}", type="NodePort", ports=[{"port": 80, "targetPort": 8080, "nodePort": 20_000 + number}])


def load_balancer(number: int) -> Json:
    return front(f"app-{number}", type="LoadBalancer", ports=[{"port": 10_000 + number, "targetPort": 8080}])


def large_policy(count: int) -> Json:
    rules = [policy(number)["spec"]["ingress"][0] for number in range(count)]
    return manifest(NETWORKING, "NetworkPolicy", "large", "other", spec={"podSelector": {}, "ingress": rules})


def give_addresses(stage: Stage) -> None:
    """Does the work of another controller of LoadBalancers. The last Service gets 192.0.2.1."""
    for number in range(stage.size):
        address = "192.0.2.1" if number == stage.size - 1 else f"198.18.{number // 250}.{number % 250 + 1}"
        stage.request("PATCH", f"{path_of(load_balancer(number))}/status", {"status": {"loadBalancer": {"ingress": [{"ip": address}]}}})


def use_new_range(stage: Stage) -> None:
    new_range = manifest(NETWORKING, "ServiceCIDR", "more", None, spec={"cidrs": ["10.200.0.0/16"]})
    added = front("added", clusterIP="10.200.0.9")
    stage.request("POST", collection(new_range), new_range)
    stage.until("the new range", lambda: exchange(stage.kept_connection(), "POST", collection(added), added)[0] == 201)


def on_host(arguments: str) -> Step:
    return f"eventually curl -sf {arguments}"


SCENES = [
    Scene("network", 100, "Services or ports", (up("--service-node-port-range 20000-29999"), WEB), [
        Row("skiff exec", "skiff exec -- curl -sSf web", "Hello", is_repeatable=True),
        reachable("Services reachable"),
        reachable("Services with topology-mode", {"service.kubernetes.io/topology-mode": "Auto"}),
        Row("node ports reachable", (create_each(node_port), on_host("127.0.0.1:$((20000 + LAST))")), "Hello", after=REMOVE),
        Row("LoadBalancers reachable", (create_each(load_balancer), on_host("127.0.0.1:$((10000 + LAST))")), "Hello", after=REMOVE),
        Row("one Service with many ports", (create(lambda n: front("wide", ports=ports(n))), "reach wide:$((1000 + LAST))"), "Hello", after=REMOVE),
        Row("Service in an added ServiceCIDR", (use_new_range, "reach added"), "Hello",
            before=create_each(lambda n: front(f"app-{n}")), after=REMOVE),
        Row("2,000 DNS lookups", "skiff exec -- getent ahostsv4 $(printf 'web %.0s' {1..2000}) | grep -c STREAM", "^2000$",
            before=create_each(lambda n: front(f"app-{n}")), after=REMOVE),
        Row("Ingresses with proxy-buffer-size", (create_each(lambda n: ingress(f"app-{n}", BUFFER_SIZE)), on_host("-H Host:app-$LAST.test 127.0.0.1")),
            "Hello", before=create_each(lambda n: front(f"app-{n}")), after=REMOVE),
    ]),
    Scene("no servicelb", 20, "LoadBalancers", (up("--disable servicelb"), WEB, start(pod("client")), create_each(load_balancer)), [
        Row("addresses of another controller", (give_addresses, REACH_FROM_POD), "Hello"),
    ]),
    Scene("large policy", 500, "rules", (up(), namespace("other"), start(pod("guarded", namespace="other")), create(large_policy)), [
        pod_start("pod start in another namespace", max_growth=2),
    ]),
    Scene("new policies", 100, "policies", (up(), WEB), [
        Row("in effect", (create_each(policy), create(OPEN), "reach web"), "Hello", before=(create(policy(50_000)), UNREACHABLE)),
    ]),
    Scene("policies", 100, "policies", (up(), create_each(policy)), [pod_start("pod start", max_growth=2)]),
]
