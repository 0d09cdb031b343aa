"""Traefik as a pod behind one LoadBalancer: an independent implementation to check the runner against."""

import pathlib

from case import manifest

CONTROLLER = "traefik.io/gateway-controller"
# Traefik serves a listener only if it was started with that port.
PORTS = [80, 443, 5300, 7443, 8080, 8090, 8443, 8883, 9300, 9301, 9302, 9310, 9311, 9312, 9313, 9320, 9321]
NAME = "default/traefik"


def with_old_versions(crds: list[dict]) -> list[dict]:
    """Traefik 3.7 reads TCPRoutes as v1alpha2."""
    for crd in crds:
        for version in crd["spec"].get("versions", []):
            version["served"] = True
    return crds


def objects(binary: pathlib.Path) -> list[dict]:
    provider = "--providers.kubernetesgateway"
    command = ["/traefik", f"{provider}.experimentalchannel", f"{provider}.statusaddress.service.name=traefik",
               f"{provider}.statusaddress.service.namespace=default", "--providers.providersthrottleduration=10ms",
               "--global.checknewversion=false", "--global.sendanonymoususage=false",
               *(f"--entrypoints.port{port}.address=:{port}" for port in PORTS)]
    labels = {"app": "traefik"}
    pod = {"containers": [{"name": "traefik", "command": command, "volumeMounts": [{"name": "binary", "mountPath": "/traefik"}]}],
           "volumes": [{"name": "binary", "hostPath": {"path": str(binary)}}]}
    return [
        manifest("ClusterRoleBinding", "/traefik", apiVersion="rbac.authorization.k8s.io/v1",
                 roleRef={"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
                 subjects=[{"kind": "ServiceAccount", "namespace": "default", "name": "default"}]),
        manifest("Service", NAME, spec={"type": "LoadBalancer", "selector": labels,
                                        "ports": [{"name": f"port{port}", "port": port} for port in PORTS]}),
        manifest("Deployment", NAME, spec={"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}}),
    ]
