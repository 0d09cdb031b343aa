"""Tasks that run as Jobs, and share a volume."""

import os

import luigi
from luigi.contrib.kubernetes import KubernetesJobTask


class Shell(KubernetesJobTask):
    script = luigi.Parameter()
    name = "shell"
    backoff_limit = 0
    poll_interval = 1
    print_pod_logs_on_exit = True

    @property
    def spec_schema(self) -> dict[str, object]:
        container = {
            "name": "main",
            "image": os.environ["IMAGE"],
            "command": ["sh", "-c", self.script],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        }
        return {"containers": [container], "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}

    def output(self) -> luigi.LocalTarget:
        return luigi.LocalTarget(self.task_id)

    def signal_complete(self) -> None:
        self.output().open("w").close()


class Sum(Shell):
    script = "echo sum: $(jq --slurp add /data/numbers)"

    def requires(self) -> Shell:
        return Shell("seq 100 >/data/numbers")
