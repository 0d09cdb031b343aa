"""Runs the hollow nodes of tests/hollow."""

import json
import os
import select
import subprocess

from client import TIMEOUT, Failure

# Kubernetes gives a kubelet less to read than skiff gives its agent, which is also the Service proxy and the network plugin.
AGENT_RULES = [
    {"apiGroups": [group], "resources": resources, "verbs": ["list", "watch"]}
    for group, resources in {
        "": ["nodes", "services", "persistentvolumes"],
        "discovery.k8s.io": ["endpointslices"],
        "networking.k8s.io": ["networkpolicies", "ingresses"],
    }.items()
] + [{"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["coredns-custom"], "verbs": ["list", "watch"]}]


def authorize_agents(api):
    """Lets the nodes of a Kubernetes cluster watch what skiff's agent watches."""
    group = "rbac.authorization.k8s.io"
    common = {"apiVersion": f"{group}/v1", "metadata": {"name": "hollow"}}
    api.call("POST", f"/apis/{group}/v1/clusterroles", {**common, "kind": "ClusterRole", "rules": AGENT_RULES})
    api.call("POST", f"/apis/{group}/v1/clusterrolebindings", {
        **common, "kind": "ClusterRoleBinding", "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "hollow"},
        "subjects": [{"apiGroup": group, "kind": "Group", "name": "system:nodes"}]})


class Hollow:
    """One `skiff-hollow` process, as a context manager."""

    def __init__(self, binary, api, pki, nodes, options):
        command = [binary, "--server", f"{api.address}:{api.port}", "--pki", pki, "--nodes", str(nodes), *options]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.communicate()

    def tell(self, command="stats"):
        """Sends a command, and returns the counters."""
        try:
            os.write(self.process.stdin.fileno(), f"{command}\n".encode())
            if not select.select([self.process.stdout], [], [], TIMEOUT)[0]:
                raise Failure(f"skiff-hollow has not answered for {TIMEOUT} s")
            return json.loads(self.process.stdout.readline())
        except (OSError, ValueError) as error:
            raise Failure(f"skiff-hollow has exited with status {self.process.wait()}") from error
