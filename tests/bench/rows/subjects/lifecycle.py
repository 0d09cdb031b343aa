"""The life of a cluster on one machine: starts, settings, keys, backups and upgrades."""

import functools
import pathlib

from envtest import DEFINITIONS, Certificates, Environment
from rows.model import Row, Scene, repeatable, without
from rows.stage import Stage
from rows.steps import (
    CORE,
    COUNT_SECRETS,
    UP_OPEN,
    create_each,
    pod,
    secret,
    settings,
    start,
    up,
    write_each,
)

RESTARTED = f"up; {COUNT_SECRETS}"
INSPECT = "skiff snapshot inspect saved"
BACK_UP_AND_PURGE = "skiff backup saved; skiff down --purge --yes"
FORGET = "rm -f saved; up"
READY = "eventually kubectl get --raw /readyz"
SERVE = f"background server skiff server --port $PORT --local-only; {READY}"
ISSUER = "--service-account-issuer https://issuer.test --service-account-jwks-uri https://issuer.test/keys --service-account-signing-key-file key.pem"
BUNDLE = """umoci unpack --rootless --image $LAYOUT:v1 bundle
    sed -i 's|"/bin/serve"|"echo", "done"|; s|"terminal": true|"terminal": false|' bundle/config.json"""
# A byte at the end gives the binary another hash.
OWN_BINARIES = "mkdir bin; cp $(command -v skiff) bin/skiff; cp bin/skiff new; echo >>new"


def wait_for_secrets(stage: Stage) -> None:
    # The server applies the files in the order of their names.
    last = max(f"secret-{number}" for number in range(stage.size))
    stage.until(last, lambda: stage.status(f"{CORE}/secrets/{last}") == 200)


@functools.cache
def certificates(folder: pathlib.Path) -> Certificates:
    return Certificates(folder)


def envtest_cycle(stage: Stage) -> int:
    """Starts the two servers as envtest does, installs CRDs, and stops the servers."""
    with Environment((stage.dir / "assets").read_text().strip(), certificates(stage.dir), interval=0.01) as environment:
        environment.install([f"kind{number}s" for number in range(stage.size)], {"type": "object"})
        return len(environment.admin.ok("GET", DEFINITIONS)["items"])


SCENES = [
    Scene("cluster", 500, "Secrets", ("up", create_each(secret)), [
        *repeatable(
            Row("skiff --help", "skiff --help", "^Usage"),
            Row("skiff completion", "skiff completion bash", "^ *complete "),
            Row("skiff check", "skiff check --port 1234", "^ok +port "),
            Row("skiff clusters", "skiff clusters", "running"),
            Row("skiff config", "skiff config", "^port "),
            Row("skiff kubeconfig", "skiff kubeconfig", "client-key-data"),
            Row("skiff kubeconfig --merge", "KUBECONFIG=merged skiff kubeconfig --merge", "client-key-data", check="cat merged", after="rm -f merged"),
            Row("skiff kubectl", "skiff kubectl get nodes", " Ready "),
            Row("skiff up, running", "skiff up", "^$N$", check=COUNT_SECRETS),
            Row("skiff backup, stopped", "skiff backup saved", "snapshot", before="skiff down", check="tar -tf saved", after=FORGET),
            Row("skiff backup", "skiff backup saved", "snapshot", check="tar -tf saved", after=FORGET, baseline="cluster: skiff backup, stopped"),
            Row("skiff snapshot save", "skiff snapshot save saved", r" $N \S*secrets$", check=INSPECT, after=FORGET),
            Row("skiff snapshot inspect", INSPECT, r" $N \S*secrets$", before="skiff snapshot save saved", after=FORGET),
        ),
        Row("skiff down", "skiff down", "not running", check="exits 1 skiff status", after="up"),
        Row("skiff up, stopped", "skiff up", "^$N$", before="skiff down", check=COUNT_SECRETS),
        Row("skiff up with another issuer", f"skiff up {ISSUER}", "issuer.test/keys", check="kubectl get --raw /.well-known/openid-configuration",
            before="skiff down; openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key.pem"),
        Row("skiff server", SERVE, "^$N$", before="skiff down", check=COUNT_SECRETS, after="finish server; up"),
        Row("skiff agent", "background agent skiff agent --local-server --node-name other; eventually kubectl get node other", "^other ",
            before=("skiff down", SERVE), after="finish agent server; skiff down; up"),
        Row("skiff server rotate-secrets-key", "skiff server rotate-secrets-key", "^$N$", check=COUNT_SECRETS),
        Row("skiff snapshot restore", "skiff snapshot restore saved", "^$N$", before="skiff snapshot save saved; skiff down; rm -r data/store",
            check=RESTARTED, after=FORGET),
        Row("skiff restore", "skiff restore saved", "^$N$", before=BACK_UP_AND_PURGE, check=RESTARTED, after=FORGET),
        Row("skiff server confirm-restore", "skiff server confirm-restore --yes", without("unconfirmed-restore"),
            before=f"{BACK_UP_AND_PURGE}; skiff restore saved; up", check="kubectl get namespace kube-system -o yaml", after=FORGET),
        Row("skiff server rotate-keys", "skiff server rotate-keys", "^$N$", check=f"eventually {COUNT_SECRETS}"),
        Row("skiff down --purge", "skiff down --purge --yes", "^gone$", check="[ -e data/store ] || echo gone"),
    ]),
    Scene("tokens", 20, "tokens", (UP_OPEN, "for _ in $(seq $N); do skiff token create --description earlier; done"), [
        *repeatable(
            Row("skiff token", "skiff token", r"^\S{20,}$"),
            Row("skiff token list", "skiff token list | grep -c earlier", "^$N$"),
            Row("skiff token create", "skiff token create --description timed", "timed", check="skiff token list"),
            Row("skiff token revoke", "skiff token revoke $(<token)", without("doomed"), before="skiff token create --description doomed >token",
                check="skiff token list"),
        ),
    ]),
    Scene("pod ranges", 1, "ranges", ("up", "for n in $(seq $N); do skiff pod-range add 172.20.$n.0/24; done"), [
        Row("skiff pod-range list", "skiff pod-range list", r"172\.20\.$N\.0", is_repeatable=True),
        Row("skiff pod-range add", "skiff pod-range add 172.21.0.0/16", r"172\.21\.0", check="skiff pod-range list"),
        Row("skiff pod-range remove", "skiff pod-range remove 172.20.1.0/24", without(r"172\.20\.1\.0"), check="skiff pod-range list"),
    ]),
    Scene("manifests", 50, "files", write_each("manifests/{}.json", settings), [
        Row("skiff with", "skiff with --manifests manifests -- kubectl get configmaps -l bench -o name | grep -c configmap/", "^$N$"),
        Row("skiff up --emulated-version", "skiff up --port $PORT --emulated-version 1.34 --manifests manifests", '"minor": ?"34"',
            check="kubectl get --raw /version", after="skiff down --purge --yes"),
        Row("skiff up", "skiff up --port $PORT --manifests manifests", "^$N$", check="count configmaps -l bench"),
        Row("a new file in effect", (write_each("manifests/secret-{}.json", secret), wait_for_secrets), "^$N$",
            before="up --manifests manifests", check=COUNT_SECRETS),
        Row("skiff manifests prune", "skiff manifests prune --yes", "^1$", before="up --manifests manifests; find manifests -type f ! -name 0.json -delete",
            check="count configmaps -l bench"),
    ]),
    Scene("upgrade", 5, "pods", (OWN_BINARIES, up("--allow-upgrades"), create_each(lambda n: pod(f"app-{n}")), start(pod("last"))), [
        Row("skiff upgrade", "skiff upgrade new --yes", "^$N$", check="cmp new bin/skiff; count pods -l app!=last --field-selector status.phase=Running"),
    ]),
    Scene("envtest", 10, "CRDs", ("skiff envtest path >assets", lambda stage: certificates(stage.dir)), [
        Row("skiff envtest path", "skiff envtest path 1.34", "kube-apiserver", check="ls $(skiff envtest path 1.34)", is_repeatable=True),
        Row("start, install and stop", envtest_cycle, "^$N$", is_repeatable=True),
    ]),
    Scene("runtime", 5, "containers", BUNDLE, [
        Row("skiff oci run", "for n in $(seq $N); do skiff oci --root state run --bundle bundle c$n; done | grep -c done", "^$N$", is_repeatable=True),
    ]),
]
