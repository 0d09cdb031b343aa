#!/usr/bin/env python3
"""Records Kubernetes' answers to the CRD rules that the unit tests of skiff-cel replay.

    tests/compare/control-plane BIN DIR tests/compare/record_rules.py DIR/kubeconfig

Each line of control/cel/src/types/recorded.tsv is a rule. This rewrites what follows its tab. Needs kubectl.
"""

import json
import re
import sys
import tempfile

from compare import HERE, Side

FOLDER = HERE.parent.parent / "control/cel/src/types"
DRY_RUN = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All"


def ask(side: Side, rule: str) -> str:
    """Returns "ok" or the first error, apart from those about the estimated cost."""
    schema = json.loads((FOLDER / "recorded_schema.json").read_text()) | {"x-kubernetes-validations": [{"rule": rule}]}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    spec = {"group": "a.test", "scope": "Cluster", "names": {"plural": "ws", "kind": "W"}, "versions": [version]}
    status, _, body = side.request("POST", DRY_RUN, {"metadata": {"name": "ws.a.test"}, "spec": spec})
    for cause in [] if status == 201 else json.loads(body)["details"]["causes"]:
        if cause["reason"] != "FieldValueForbidden":
            message = re.sub(r".*}: (compilation failed: ERROR: \S+ )?", "", cause["message"].splitlines()[0])
            return re.sub(r"selfType\d+(\.[\w@]+)*", "object", message)
    return "ok"


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    file = FOLDER / "recorded.tsv"
    rules = [line.split("\t")[0] for line in file.read_text().splitlines()]
    with tempfile.TemporaryDirectory() as folder:
        side = Side("reference", sys.argv[1], "kubectl", folder)
        file.write_text("".join(f"{rule}\t{ask(side, rule)}\n" for rule in rules))


if __name__ == "__main__":
    main()
