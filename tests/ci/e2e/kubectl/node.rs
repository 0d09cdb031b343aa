//! Cordon and drain, on a cluster of its own: other tests want a node that takes pods.

use anyhow::Result;
use serde_json::json;
use skiff_tests::{Cluster, User, eventually, shell_pod, web_deployment};

use crate::{has, same};

skiff_tests::cases! {
    own: a_cordoned_node_takes_no_pods_and_a_drained_one_has_none;
}

fn a_cordoned_node_takes_no_pods_and_a_drained_one_has_none(user: User) -> Result<()> {
    let cluster = Cluster::start(user)?;
    let ns = cluster.namespace()?;
    let image = cluster.image("v1")?;
    let node = cluster
        .kubectl("get nodes -o jsonpath={.items[0].metadata.name}")
        .succeeds()?;
    ns.apply(&[web_deployment("web", &image, 2)])?;
    ns.wait_rolled_out("web")?;
    same(
        cluster.kubectl(["cordon", &node]).succeeds()?.trim(),
        &format!("node/{node} cordoned"),
    )?;
    has(
        &cluster.kubectl("get nodes").succeeds()?,
        &["Ready,SchedulingDisabled"],
    )?;
    ns.apply(&[shell_pod("waits", &image, "exit 0")])?;
    let unschedulable = |pod: &k8s_openapi::api::core::v1::Pod| {
        let conditions = pod
            .status
            .as_ref()
            .and_then(|s| s.conditions.as_deref())
            .unwrap_or_default();
        conditions
            .iter()
            .any(|c| c.type_ == "PodScheduled" && c.reason.as_deref() == Some("Unschedulable"))
    };
    let pod = ns.wait_pod("waits", "to be unschedulable", unschedulable)?;
    has(
        &serde_json::to_string(&pod.status)?,
        &["0/1 nodes are available: 1 node(s) were unschedulable"],
    )?;
    // A budget that allows no disruption holds the drain up; without it the drain ends.
    ns.apply(&[
        json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "web"},
        "spec": {"minAvailable": 2, "selector": {"matchLabels": {"app": "web"}}}}),
    ])?;
    eventually("the budget's status", || {
        let seen = "get pdb web -o jsonpath={.status.currentHealthy}/{.status.disruptionsAllowed}";
        same(ns.kubectl(seen).succeeds()?.as_str(), "2/0")
    })?;
    let held = cluster
        .kubectl(["drain", &node, "--force", "--timeout=1s"])
        .fails(1)?;
    has(
        &held,
        &["Cannot evict pod as it would violate the pod's disruption budget."],
    )?;
    ns.kubectl("delete pdb web").succeeds()?;
    let drained = cluster
        .kubectl([
            "drain",
            &node,
            "--ignore-daemonsets",
            "--delete-emptydir-data",
            "--force",
            "--timeout=60s",
        ])
        .succeeds()?;
    let is_eviction = |line: &&str| line.starts_with("pod/web-") && line.ends_with(" evicted");
    same(drained.lines().filter(is_eviction).count(), 2)?;
    has(&drained, &[&format!("node/{node} drained")])?;
    same(
        ns.kubectl("get pods -l app=web --field-selector=status.phase=Running -o name")
            .succeeds()?
            .as_str(),
        "",
    )?;
    same(
        cluster.kubectl(["uncordon", &node]).succeeds()?.trim(),
        &format!("node/{node} uncordoned"),
    )?;
    ns.wait_rolled_out("web")?;
    ns.wait_succeeded("waits")?;
    let about =
        "get events -A --field-selector involvedObject.kind=Node -o custom-columns=M:.message --no-headers";
    let is_now = |reason: &str| format!("Node {node} status is now: {reason}");
    eventually("the events", || {
        let events = cluster.kubectl(about).succeeds()?;
        for reason in [
            "NodeReady",
            "NodeHasSufficientMemory",
            "NodeNotSchedulable",
            "NodeSchedulable",
        ] {
            has(&events, &[&is_now(reason)])?;
        }
        Ok(())
    })?;
    // The lease goes with its Node.
    eventually("the lease's owner", || {
        let owner = "-o jsonpath={.metadata.ownerReferences[*].kind}/{.metadata.ownerReferences[*].name}";
        let lease = cluster
            .kubectl(format!("get lease -n kube-node-lease {node} {owner}"))
            .succeeds()?;
        same(lease.as_str(), &format!("Node/{node}"))
    })
}
