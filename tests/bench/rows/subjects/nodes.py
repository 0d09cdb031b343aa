"""Several nodes and servers on one machine, also while some are dead."""

from rows.model import Row, Scene, repeatable, without
from rows.steps import COUNT_SECRETS, UP_OPEN, create_each, dashboard, secret, up

THREE_SERVERS = ("up --servers 3", create_each(secret))
READY = " Ready "
LIST = "skiff node list"
NEWEST = "$(skiff node list | tail -n 1 | cut -d ' ' -f 1)"
REMOVE_NEWEST = f"skiff node remove {NEWEST} --yes"
CUT_OFF = "^node-2 .* 1$"
ONLINE = "skiff server list | grep -c online"
JOIN = """background second skiff --data-dir second --run-dir $SKIFF_RUN_DIR-2 server --port 6444 --advertise $NODE \\
        --join https://$NODE:$PORT --token $(skiff token --server)
    eventually sh -c "skiff server list | grep '6444 *voter *online'" """
BUNDLE = "skiff support-bundle bundle.tar.gz"
NO_ANSWER = "the servers that do not answer"


SCENES = [
    Scene("nodes", 1, "workers", up("--nodes $((N + 1))"), [
        *repeatable(
            Row("skiff node list", f"{LIST} | grep -c worker", "^$N$"),
            Row("skiff status", "skiff status", ", ready$"),
            Row("skiff services", "skiff services --interval 0.01", "kubernetes"),
        ),
        Row("skiff node add", "skiff node add", READY, check=f"kubectl get node {NEWEST}", after=REMOVE_NEWEST),
        Row("skiff node remove", REMOVE_NEWEST, "^$N$", before="skiff node add", check="count nodes --field-selector metadata.name!=node-1"),
        Row("skiff node stop", "skiff node stop 2", "NotReady", check="kubectl get node node-2", after="skiff node start 2"),
        Row("skiff node start", "skiff node start 2", READY, before="skiff node stop 2", check="kubectl get node node-2"),
        Row("skiff node kill", "skiff node kill 2 --evict", "NotReady", check="kubectl get node node-2", after="skiff node start 2"),
        Row("skiff node partition", "skiff node partition 2", CUT_OFF, check=LIST, after="skiff node heal"),
        Row("skiff node heal", "skiff node heal", without(CUT_OFF), before="skiff node partition 2", check=LIST),
        Row("skiff down", "skiff down", without("running"), check=LIST, after="up"),
        Row("skiff up, stopped", "skiff up", without("NotReady"), before="skiff down", check="kubectl get nodes"),
        Row("skiff server revoke-node", "skiff server revoke-node node-2", "(?i)revoked"),
    ]),
    Scene("servers", 500, "Secrets", THREE_SERVERS, [
        *repeatable(
            Row("skiff server list", ONLINE, "^3$"),
            Row("skiff status", "skiff status", ", ready$"),
            Row("skiff why -A", "skiff why -A", "(?i)nothing|no problem"),
            Row("skiff support-bundle", BUNDLE, "server.log", check="tar -tf bundle.tar.gz", after="rm -f bundle.tar.gz"),
            Row("skiff backup", "skiff backup saved", "snapshot", check="tar -tf saved", after="rm -f saved"),
        ),
        Row("skiff node add --server", "skiff node add --server", "^4$", check=ONLINE, after=REMOVE_NEWEST),
        Row("a write while the leader stops", "skiff node stop $(<leader); kubectl create configmap written", "created",
            before="skiff server list | grep leader | grep -o 'node-.' >leader", after="skiff node start $(<leader)"),
        Row("skiff server reset", "skiff server reset --yes", "^3$", before="skiff node stop 1", check=f"up; {ONLINE}", after="up"),
        Row("skiff server --recover", "skiff server --recover --yes", "^$N$", before="skiff down", check=f"up; {COUNT_SECRETS}", after="up"),
    ]),
    Scene("dead server", 500, "Secrets", (THREE_SERVERS, "skiff node kill 3 --evict; eventually sh -c 'skiff server list | grep unreachable'"), [
        *repeatable(
            Row("skiff server list", "skiff server list", "unreachable", baseline="servers: skiff server list"),
            Row("skiff status", "exits 1 skiff status", "QuorumAtRisk", baseline="servers: skiff status"),
            Row("skiff why -A", "exits 3 skiff why -A", "node-3", baseline="servers: skiff why -A"),
            Row("skiff support-bundle", BUNDLE, "server.log", check="tar -tf bundle.tar.gz", after="rm -f bundle.tar.gz",
                baseline="servers: skiff support-bundle"),
            Row("skiff backup", "skiff backup saved", "snapshot", check="tar -tf saved", after="rm -f saved", baseline="servers: skiff backup"),
            Row("skiff services", "skiff services --interval 0.01", "kubernetes"),
        ),
        dashboard("overview", "/", "node-3"),
    ]),
    Scene("second server", 500, "Secrets", (UP_OPEN, create_each(secret)), [
        Row("skiff server --join", JOIN, "^2$", check=ONLINE),
        Row("skiff server remove", "skiff server remove 2", "^1$", before=f"[ -e second.pid ] || {{ {JOIN}; }}", check=ONLINE),
    ]),
    Scene("no quorum", 500, "Secrets", (THREE_SERVERS, "skiff node kill 2 3"), [
        Row("skiff status", "exits 1 skiff status", "(?i)quorum", baseline="servers: skiff status", waits_for=NO_ANSWER),
        Row("skiff down", "skiff down", without("running"), check=LIST),
    ]),
]
