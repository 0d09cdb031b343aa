//! A pod's connect(2) fails when a policy or the destination refuses, wherever the backend runs.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Lan, Namespace, User, eventually};

use super::{Pair, RELAY_PORT, inside};

skiff_tests::cases! {
    own:
        connect_fails_when_a_policy_or_a_backend_on_another_node_refuses;
}

const TWO_FAMILIES: &str =
    "--cluster-cidr 10.42.0.0/16,fd00:42::/56 --service-cidr 10.43.0.0/16,fd00:43::/112";

/// An external address that the far host has besides its own.
const EXTERNAL: &str = "192.168.50.200";

/// Tries all of `targets` ("HOST PORT") at once from the pod `here`; fails unless all, or none, complete the
/// handshake.
fn expect(ns: &Namespace<'_>, targets: &[String], is_open: bool) -> Result<()> {
    let probe = |target| format!("(busybox nc -w 2 {target} -e true 2>/dev/null && echo '{target}') & ");
    let script = targets.iter().map(probe).collect::<String>() + "wait";
    let open = inside(ns, "here", &script)?;
    let expected = if is_open { targets.len() } else { 0 };
    ensure!(
        open.lines().count() == expected,
        "of {targets:?} these are open:\n{open}"
    );
    Ok(())
}

fn deny_all(app: &str, direction: &str) -> Value {
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "deny"},
        "spec": {"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [direction]}})
}

/// The client's node belongs to `user`, so its egress is by sockets or by masquerading; the backend's node is
/// rootless.
fn connect_fails_when_a_policy_or_a_backend_on_another_node_refuses(user: User) -> Result<()> {
    let pair = Pair::start_with(user, User::Ordinary, TWO_FAMILIES)?;
    let server = &pair.server;
    let far = &pair.far;
    far.link()
        .netns()
        .ip(&format!("address add {EXTERNAL}/32 dev lo"))?;
    let ns = server.namespace()?;
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "far"}, "spec": {
        "type": "NodePort", "selector": {"app": "there"}, "externalIPs": [EXTERNAL],
        "ipFamilyPolicy": "RequireDualStack", "clusterIPs": ["10.43.0.77", "fd00:43::77"], "clusterIP": "10.43.0.77",
        "ports": [
            {"name": "open", "port": 8000, "targetPort": 8080, "nodePort": 30000},
            {"name": "closed", "port": 8001, "targetPort": 8081, "nodePort": 30001},
        ],
    }});
    ns.apply(&[pair.web("here", server)?, pair.web("there", far)?, service])?;
    for name in ["here", "there"] {
        ns.wait_ready(name)?;
    }
    // The last two are listeners of the far host.
    let targets = |offset: u16| {
        let port = 8000 + offset;
        let node_port = 30_000 + offset;
        vec![
            format!("10.43.0.77 {port}"),
            format!("fd00:43::77 {port}"),
            format!("{} {node_port}", server.address()),
            format!("{} {node_port}", far.address()),
            format!("{EXTERNAL} {port}"),
        ]
    };
    let open = targets(0);
    let mut closed = targets(1);
    eventually("every way to the backend", || expect(&ns, &open, true))?;
    closed.push(format!("{} 9", Lan::GATEWAY));
    expect(&ns, &closed, false)?;

    for (app, direction) in [("here", "Egress"), ("there", "Ingress")] {
        ns.apply(&[deny_all(app, direction)])?;
        eventually("the policy", || {
            // In a new cluster, an egress policy covers cluster DNS. That also tells the second policy from
            // the first.
            expect(&ns, &["10.43.0.10 53".to_owned()], direction == "Ingress")?;
            expect(&ns, &open, false)
        })?;
        for address in ns
            .kubectl("get pod there -o jsonpath={.status.podIPs[*].ip}")
            .succeeds()?
            .split_whitespace()
        {
            let said = inside(
                &ns,
                "here",
                &format!("busybox nc -w 10 {address} 8080 -e true 2>&1; true"),
            )?;
            crate::has(&said, &["refused"])?;
        }
        ns.kubectl("delete networkpolicy deny").succeeds()?;
        eventually("the end of the policy", || expect(&ns, &open, true))?;
    }

    // Without the relay, connections take the tunnel.
    far.link().block_tcp(RELAY_PORT)?;
    eventually("the tunnel", || expect(&ns, &open, true))?;
    expect(&ns, &closed[..3], false)?;
    ns.apply(&[deny_all("there", "Ingress")])?;
    eventually("the policy", || expect(&ns, &open[..3], false))
}
