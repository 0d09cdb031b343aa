"""Starts the cluster, and applies manifests with the echo server in place of their images."""

import pathlib
import shutil

import certificates
import status
import traefik
from case import (
    POOL,
    SET_UP_SECONDS,
    STATIC_ADDRESS,
    UNUSABLE_ADDRESS,
    Case,
    Suite,
    collection,
    equal,
    manifest,
    name_of,
    require,
)
from client import Client, exchange
from folder import Folder
from sandbox import API_PORT, NODE, USER, Sandbox, run

IMAGE = "gateway.test/echo:v1"


def import_image(sandbox: Sandbox) -> None:
    """The image holds only echo.py. Pods get Python from the host's /usr."""
    root = sandbox.dir / "root"
    # umoci does not pad the last file of a layer, so the last entry is a directory.
    (root / "var").mkdir(parents=True)
    for name in ("bin", "lib", "lib64"):
        (root / name).symlink_to(f"usr/{name}")
    shutil.copyfile(pathlib.Path(__file__).with_name("echo.py"), root / "echo.py")
    run("chown", "-hR", USER, root)
    sandbox.as_user("umoci", "init", "--layout", "layout")
    sandbox.as_user("umoci", "new", "--image", "layout:v1")
    sandbox.as_user("umoci", "insert", "--rootless", "--image", "layout:v1", root, "/")
    sandbox.as_user(sandbox.binary, "image", "import", "layout", "--name", IMAGE)


def use_image(pod: dict) -> None:
    pod["terminationGracePeriodSeconds"] = 0
    pod.setdefault("volumes", []).append({"name": "usr", "hostPath": {"path": "/usr"}})
    for container in pod["containers"]:
        if "coredns" in container.get("image", ""):
            container["env"] = [{"name": "UDP_ECHO_SERVER", "value": "1"}, {"name": "UDP_PORT", "value": "53"}]
        container.update(image=IMAGE, imagePullPolicy="Never")
        container.setdefault("command", ["/usr/bin/python3", "-u", "/echo.py"])
        container.setdefault("volumeMounts", []).append({"name": "usr", "mountPath": "/usr", "readOnly": True})


def create(case: Case, objects: list[dict]) -> None:
    """Creates objects, and waits for their pods."""
    for one in sorted(objects, key=lambda one: one["kind"] != "Namespace"):
        if one["kind"] == "Deployment":
            use_image(one["spec"]["template"]["spec"])
        case.create(one)
    for one in case.objects("Deployment"):
        def is_ready(one=one):
            equal("readyReplicas", case.get("Deployment", name_of(one))["status"].get("readyReplicas"), one["spec"]["replicas"])

        case.eventually(f"Deployment {name_of(one)}", is_ready, seconds=SET_UP_SECONDS)


def load(suite: Suite, folder: Folder, name: str) -> list[dict]:
    return folder.manifest(name, {
        "{GATEWAY_CLASS_NAME}": suite.gateway_class, "{GATEWAY_CONTROLLER_NAME}": suite.controller,
        "PLACEHOLDER_USABLE_ADDRS": STATIC_ADDRESS, "PLACEHOLDER_UNUSABLE_ADDRS": UNUSABLE_ADDRESS})


def apply(case: Case, folder: Folder, names: list[str]) -> None:
    create(case, [one for name in names for one in load(case.suite, folder, name)])


def create_class(case: Case) -> None:
    """Creates the GatewayClass, unless its controller has."""
    one = manifest("GatewayClass", f"/{case.suite.gateway_class}", spec={"controllerName": case.suite.controller})
    code, text = exchange(case.suite.api, "POST", collection(one), one)
    require(code in (201, 409), text.decode())


def set_up(sandbox: Sandbox, folder: Folder, traefik_binary: str | None) -> Suite:
    sandbox.add_addresses(POOL)
    sandbox.up("--load-balancer-pool", f"{POOL[0]}-{POOL[-1]}")
    import_image(sandbox)
    implementation = ("traefik", traefik.CONTROLLER) if traefik_binary else ("skiff", "skiff.dev/gateway")
    suite = Suite(Client(NODE, API_PORT, sandbox.kubeconfig).connect(), sandbox.dir / "certificates", *implementation)
    case = Case(suite)
    create(case, traefik.with_old_versions(folder.crds()) if traefik_binary else folder.crds())
    for crd in case.objects("CustomResourceDefinition"):
        path = f"/apis/{crd['spec']['group']}/v1/{crd['spec']['names']['plural']}"
        case.eventually(name_of(crd), lambda path=path: case.call("GET", path))
    create_class(case)
    if traefik_binary:
        create(case, traefik.objects(sandbox.install(traefik_binary, "traefik")))
    status.has(case, "GatewayClass", f"/{suite.gateway_class}", "Accepted=True")
    create(case, certificates.generate(suite.certificates) + load(suite, folder, "base/manifests.yaml"))
    status.ready(case)
    return suite
