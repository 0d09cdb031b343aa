"""Runs the hollow nodes of tests/bench/hollow."""

import json
import os
import select
import subprocess

from client import TIMEOUT, Failure


def authorize_agents(api):
    """Gives the nodes of a Kubernetes cluster the rights of kube-proxy."""
    group = "rbac.authorization.k8s.io"
    common = {"apiVersion": f"{group}/v1", "metadata": {"name": "hollow"}}
    api.call("POST", f"/apis/{group}/v1/clusterrolebindings", {
        **common, "kind": "ClusterRoleBinding", "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "system:node-proxier"},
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
