"""The commands and pages that show a cluster, while it is healthy and while its applications are broken."""

import dataclasses

from client import path_of, service

from rows.model import Row, Scene, repeatable
from rows.stage import Json, Stage
from rows.steps import (
    CORE,
    START_DASHBOARD,
    WEB,
    app,
    create_each,
    dashboard,
    front,
    get,
    ingress,
    manifest,
    pod,
    policy,
    secret,
    up,
)

VIEWS = [
    dashboard("overview", "/", "Nodes"),
    dashboard("map", "/map", r"app-\d"),
    dashboard("Services", "/r/-/v1/services", r"app-\d"),
    dashboard("workloads", "/workloads", r"app-\d"),
    dashboard("search", "/search?q=app-0", "app-0"),
    *repeatable(
        Row("skiff status", "skiff status", ", ready$"),
        Row("skiff services", "skiff services --interval 0.01", "app-$LAST"),
        Row("skiff support-bundle", "skiff support-bundle bundle.tar.gz", "server.log", check="tar -tf bundle.tar.gz", after="rm -f bundle.tar.gz"),
    ),
]


def why(arguments: str, says: str) -> Row:
    return Row(f"skiff why {arguments}", f"exits 3 skiff why {arguments}", says, is_repeatable=True)


def beside_healthy(*rows: Row) -> list[Row]:
    return [dataclasses.replace(row, baseline=f"healthy: {row.name}") for row in rows]


def warning(number: int) -> Json:
    """An Event that quotes a Secret, which the dashboard must hide."""
    about = {"apiVersion": "v1", "kind": "Secret", "namespace": "default", "name": f"secret-{number}"}
    return manifest("v1", "Event", f"warning-{number}", involvedObject=about, type="Warning", reason="Refused",
                    message=f"the login with password-{number:08} was refused")


def wait_for_last_pod(stage: Stage) -> None:
    stage.until("the last pod", lambda: stage.get(path_of(app(f"app-{stage.size - 1}", 1))).get("status", {}).get("replicas"))


def wait_for_crashes(stage: Stage) -> None:
    stage.until("the crashes", lambda: stage.request("GET", f"{CORE}/pods").count('"lastState":{"terminated"') == stage.size)


SCENES = [
    Scene("healthy", 200, "apps", (up(), WEB, create_each(lambda n: app(f"app-{n}", 0), lambda n: front(f"app-{n}"))), [
        *VIEWS,
        # The status 4 stands for an incomplete diagnosis: the ports of a pod are checked for only 32 of its Services.
        Row("skiff why -A", "skiff why -A || [ $? = 4 ]", "(?i)nothing|no problem", is_repeatable=True),
        *repeatable(
            Row("skiff dashboard", START_DASHBOARD, "token=", after="finish dashboard"),
            Row("skiff status, remote", "env -u SKIFF_DATA_DIR -u SKIFF_RUN_DIR skiff --kubeconfig remote status", ", ready$",
                before="skiff kubeconfig --server https://localhost:$PORT >remote"),
            Row("/metrics", get("/metrics"), "^skiff_"),
            Row("/metrics/slis", get("/metrics/slis"), 'name="etcd"'),
        ),
    ]),
    Scene("outage", 200, "apps", (up(), create_each(lambda n: app(f"app-{n}", 1, nodeSelector={"pool": "gone"}),
                                                    lambda n: service("default", f"app-{n}")), wait_for_last_pod), [
        *beside_healthy(*VIEWS, why("-A", r"app-\d")),
        why("deploy/app-0", "app-0"),
        dashboard("events", "/events", "FailedScheduling"),
    ]),
    Scene("blocked", 50, "Ingresses and policies", (up(), WEB, create_each(lambda n: front(f"app-{n}"), lambda n: ingress(f"app-{n}"), policy)), [
        why("-A", "NetworkPolic"),
        why("ing/app-0", "NetworkPolic"),
        dashboard("map", "/map", r"app-\d"),
    ]),
    Scene("warnings", 200, "Secrets and Events", (up(), create_each(secret, warning)), [
        dashboard("events", "/events", "the login with (?!password)"),
        dashboard("Secrets", "/r/-/v1/secrets", r"secret-\d"),
    ]),
    Scene("crashing", 5, "pods", (up(), create_each(lambda n: pod(f"app-{n}", "echo broken; exit 1")), wait_for_crashes), [
        why("-A", "broken"),
        dashboard("overview", "/", r"app-\d"),
    ]),
]
