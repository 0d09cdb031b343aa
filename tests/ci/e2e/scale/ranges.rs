//! A cluster that outgrows its pod range.

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use skiff_tests::{Host, Lan, User, eventually, web_service};

use crate::{
    has,
    nodes::{address_of, inside, web},
    same,
};

skiff_tests::cases! {
    ordinary: a_node_without_a_pod_cidr_gets_one_from_an_added_range;
}

/// The new node is behind NAT, and the cluster has too many nodes for a full mesh of keepalives.
fn a_node_without_a_pod_cidr_gets_one_from_an_added_range(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let far = lan.host_behind_router(user, 1500)?;
    let mut options = server.node_options();
    options.extend(["--cluster-cidr=10.200.0.0/24", "--node-cidr-mask-size=25"].map(str::to_owned));
    server.up(options).succeeds()?;
    let ns = server.namespace()?;
    let mut service = web_service("far");
    service["spec"]["selector"] = json!({"app": "there"});
    let mut objects = vec![
        web(&server, "here", &server)?,
        web(&server, "friend", &server)?,
        service,
    ];
    objects.extend((0..17).map(idle_node));
    ns.apply(&objects)?;

    far.join(&server, "")?;
    eventually("the event", || {
        let events = server
            .kubectl("get events --field-selector reason=CIDRNotAvailable")
            .succeeds()?;
        has(&events, &[far.name(), "10.200.0.0/24", "skiff pod-range add"])
    })?;
    let refused = |words: &str, reason: &str| {
        has(
            &server.skiff(format!("pod-range {words}").as_str()).fails(1)?,
            &[reason],
        )
    };
    refused("add 10.200.0.0/16", "overlaps the pod range")?;
    refused("add 10.96.4.0/24", "overlaps the Service range")?;
    refused("add 192.168.50.0/24", "overlaps the node address")?;
    server
        .skiff("pod-range add 10.210.0.0/24 --node-cidr-mask-size 28")
        .succeeds()?;
    server.wait_nodes_ready(&[&far])?;
    let node = server.wait_node(far.name(), "to be there", |_| true)?;
    same(
        node.spec.and_then(|spec| spec.pod_cidr).as_deref(),
        Some("10.210.0.0/28"),
    )?;
    let capacity = node
        .status
        .and_then(|status| status.capacity)
        .context("the capacity")?;
    same(capacity["pods"].0.as_str(), "13")?;
    refused("remove 10.210.0.0/24", far.name())?;
    server.skiff("pod-range add 10.211.0.0/16").succeeds()?;
    server.skiff("pod-range remove 10.211.0.0/16").succeeds()?;
    let listed: Value = serde_json::from_str(&server.skiff("pod-range list -o json").succeeds()?)?;
    let added = json!({"cidr": "10.210.0.0/24", "nodeCidrMaskSize": 28, "nodes": 1, "allocatedPercent": 6});
    same(listed.as_array().map(|all| &all[1..]), Some(&[added][..]))?;

    // The running agent routes the new range, and reaches a node behind NAT that has not spoken to it yet.
    ns.apply(&[web(&server, "there", &far)?])?;
    let here = address_of(&ns, "here")?;
    let there = address_of(&ns, "there")?;
    ns.wait_ready("friend")?;
    let expect = |pod: &str, host: &str, answer: &str| {
        let script = format!("timeout 2 wget -q -O - http://{host}/ || echo refused");
        eventually(&format!("{answer:?} in {pod} from {host}"), || {
            has(&inside(&ns, pod, &script)?, &[answer])
        })
    };
    let there = format!("{there}:8080");
    expect("here", &there, "Hello from there")?;
    expect("there", &format!("{here}:8080"), "Hello from here")?;
    expect("here", "far", "Hello from there")?;
    expect("there", "far", "Hello from there")?;

    // Policies know pods of both ranges by their own addresses.
    ns.apply(&[json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "p"}, "spec": {
        "podSelector": {}, "policyTypes": ["Ingress"],
        "ingress": [{"from": [{"podSelector": {"matchExpressions": [{"key": "app", "operator": "In", "values": ["friend", "there"]}]}}]}],
    }})])?;
    expect("here", &there, "refused")?;
    expect("friend", &there, "Hello from there")?;
    expect("there", &format!("{here}:8080"), "Hello from here")?;

    // Other nodes are not sent a node's conditions, and a node that was taken for dead corrects that at once.
    let as_node = format!(
        "get nodes -o json --as system:node:{} --as-group system:nodes",
        far.name()
    );
    let seen = server.kubectl(as_node.as_str()).succeeds()?;
    ensure!(
        seen.contains("10.210.0.0/28") && !seen.contains("KubeletReady"),
        "{seen}"
    );
    patch_status(
        &server,
        far.name(),
        r#"{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#,
    )?;
    server.wait_nodes_ready(&[&far])
}

/// A Node without an agent, which takes addresses from the second half of the first range.
fn idle_node(number: u8) -> Value {
    let annotations = json!({
        "skiff.dev/tunnel-key": format!("{}{}=", char::from(b'B' + number), "A".repeat(42)),
        "skiff.dev/tunnel-endpoint": format!("{}:9", Lan::GATEWAY),
    });
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("idle-{number}"), "annotations": annotations},
        "spec": {"podCIDR": format!("10.200.0.{}/30", 128 + 4 * number)}})
}

fn patch_status(server: &Host, node: &str, patch: &str) -> Result<()> {
    server
        .kubectl(["patch", "node", node, "--subresource=status", "-p", patch])
        .succeeds()
        .map(drop)
}
