"""Images, and skiff under the names `kind` and `docker`."""

import os
import pathlib
import threading

from soak import outside

from rows.model import Row, Scene, repeatable, without
from rows.stage import Stage
from rows.steps import pod, pod_start, up

# The archive has the form that `docker save` writes.
ARCHIVE = r"""mkdir saved; head -c ${N}MB /dev/urandom >random; tar -cf saved/layer.tar random; cd saved
    printf '{"os":"linux","architecture":"%s","rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
        "$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')" "$(openssl sha256 -r layer.tar | cut -c -64)" >config.json
    echo '[{"Config":"config.json","RepoTags":["bench.test/large:v1"],"Layers":["layer.tar"]}]' >manifest.json
    tar -cf ../large.tar *; sync ../large.tar"""
LARGE_LAYOUT = "cp -r $LAYOUT layout; umoci raw add-layer --image layout:v1 saved/layer.tar"
REGISTRY = "127.0.0.1:5000"
PLAIN_COPY = "large image: hash, copy and sync"
LINK = "skiff kind link bin"
CREATE = "kind create cluster --wait 1m --config kind.yaml"
KIND_CONFIG = r"""printf 'kind: Cluster\napiVersion: kind.x-k8s.io/v1alpha4\nnodes:\n- role: control-plane\n' >kind.yaml"""
WORKERS = "for _ in $(seq $LAST); do echo '- role: worker'; done >>kind.yaml"
ENSURE = f"kind get clusters | grep -x kind || {CREATE}"
NODE = "kind-control-plane"
COREFILE = r"""kubectl -n kube-system get configmap coredns -o jsonpath={.data.Corefile} |
    sed 's/^ *ready$/hosts {\n192.0.2.7 new.test\nfallthrough\n}/' >Corefile"""


def use_own_kubeconfig(stage: Stage) -> None:
    stage.env["KUBECONFIG"] = str(stage.dir / "config")


def serve_registry(stage: Stage) -> None:
    """Serves the stage's layout, or else the usual one, as `whole/NAME`."""
    layout = stage.dir / "layout"
    server = stage.resources.enter_context(outside.Server(REGISTRY, layout if layout.exists() else pathlib.Path(os.environ["LAYOUT"])))
    threading.Thread(target=server.serve_forever).start()
    stage.resources.callback(server.shutdown)


def save_layouts(stage: Stage) -> None:
    for number in range(stage.size):
        outside.Image(pathlib.Path(os.environ["LAYOUT"]), f"file-{number}").save(stage.dir / f"layout-{number}")


KIND = (use_own_kubeconfig, LINK, KIND_CONFIG)
SCENES = [
    Scene("large image", 20, "MB", ("up", ARCHIVE), [
        Row("hash, copy and sync", "openssl sha256 large.tar; cp large.tar copy; sync copy", "[0-9a-f]{64}", after="rm copy", is_repeatable=True),
        Row("skiff image import", "skiff image import large.tar", "bench.test/large", check="skiff image list", baseline=PLAIN_COPY),
    ]),
    Scene("registry", 20, "MB", ("up", ARCHIVE, LARGE_LAYOUT, serve_registry), [
        Row("skiff image pull", f"skiff image pull {REGISTRY}/whole/large:v1", "whole/large", check="skiff image list", baseline=PLAIN_COPY),
        pod_start("pod start with imagePullPolicy Always", pod("timed", container={"image": f"{REGISTRY}/whole/large:v1", "imagePullPolicy": "Always"})),
    ]),
    Scene("images", 20, "images", (up(), save_layouts, "for n in $(seq 0 $LAST); do skiff image import layout-$n --name bench.test/app-$n:v1; done"), [
        *repeatable(
            Row("skiff image list", "skiff image list", "app-$LAST"),
            Row("skiff image login", "skiff image login --print-token", r"^\S{20,}$"),
        ),
        Row("skiff image remove", "skiff image remove bench.test/app-0:v1", without("app-0:"), check="skiff image list"),
        Row("skiff image prune", "skiff image prune", "(?i)removed|deleted",
            before="for n in $(seq 0 $LAST); do skiff image import $LAYOUT --name bench.test/app-$n:v1; done"),
    ]),
    Scene("kind files", 20, "MB", (KIND, CREATE, ARCHIVE), [
        Row("kind load image-archive", "kind load image-archive large.tar", "bench.test/large", check=f"docker exec {NODE} crictl images",
            baseline=PLAIN_COPY, max_ratio=1.5),
        Row("docker cp", f"docker cp random {NODE}:/data", "^${N}000000 ", check=f"docker exec {NODE} wc -c /data", baseline=PLAIN_COPY),
    ]),
    Scene("kind", 1, "nodes", (KIND, WORKERS, serve_registry), [
        Row("skiff kind link", "skiff kind link other", r"^kind v\d", check="other/kind version"),
        Row("kind create cluster", CREATE, "^$N$", check="count nodes"),
        *repeatable(
            Row("kind get nodes", "kind get nodes | wc -l", "^$N$", before=ENSURE),
            Row("kind get kubeconfig --internal", "kind get kubeconfig --internal", NODE, before=ENSURE),
            Row("kind export logs", "kind export logs logs", NODE, before=ENSURE, check="ls logs", after="rm -rf logs"),
            Row("docker exec", f"docker exec {NODE} hostname", NODE, before=ENSURE),
            Row("docker inspect", f"docker inspect {NODE}", r"127\.243\.", before=ENSURE),
            Row("a node's address", "curl -sk https://$(<address):6443/livez", "ok|Unauthorized",
                before=(ENSURE, f"docker inspect --format '{{{{.NetworkSettings.Networks.kind.IPAddress}}}}' {NODE} >address")),
        ),
        Row("system pods ready", "kubectl -n kube-system rollout restart daemonset kube-proxy; kubectl -n kube-system rollout status daemonset kube-proxy",
            "successfully", before=ENSURE),
        Row("Corefile in effect", ("kubectl -n kube-system create configmap coredns --from-file Corefile --dry-run=client -o json | kubectl replace -f -",
                                   "skiff exec -- sh -c 'until getent ahostsv4 new.test.; do sleep 0.01; done'"), "192.0.2.7", before=(ENSURE, COREFILE)),
        Row("pull through hosts.toml", f"docker exec {NODE} crictl pull bench.test/whole/app:v1", "whole/app", before=(
            ENSURE, f"""echo '[host."http://{REGISTRY}"]' |
            docker exec -i {NODE} sh -c 'mkdir -p /etc/containerd/certs.d/bench.test; cat >/etc/containerd/certs.d/bench.test/hosts.toml'"""),
            check=f"docker exec {NODE} crictl images"),
        Row("kind delete cluster", "kind delete cluster", "No kind clusters", before=ENSURE, check="kind get clusters"),
    ]),
]
