//! Admission on the node, for pods that bypass the scheduler, and extended resources.

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::{
    Api,
    api::{Patch, PatchParams},
};
use rustix::process::Signal;
use serde_json::{Value, json};
use skiff_tests::{Cluster, Lan, Namespace, User, container_status, shell_pod};

use super::wait_failed;
use crate::{has, same};

skiff_tests::cases! {
    ordinary: a_node_refuses_new_pods_that_do_not_fit_and_keeps_those_that_run;
}

const GPU: &str = "example.com/gpu";

fn allocatable_gpus(node: &Node) -> Option<&str> {
    Some(&node.status.as_ref()?.allocatable.as_ref()?.get(GPU)?.0)
}

fn advertise_gpus(cluster: &Cluster, node: &str, count: Option<&str>) -> Result<()> {
    let nodes: Api<Node> = Api::all(cluster.client());
    let patch = Patch::Merge(json!({"status": {"capacity": {GPU: count}}}));
    cluster.block_on(nodes.patch_status(node, &PatchParams::default(), &patch))?;
    Ok(())
}

/// Creates a pod and checks that it fails for this reason.
fn assert_refused(ns: &Namespace<'_>, mut pod: Value, reason: &str, message: &str) -> Result<()> {
    let name = reason.to_lowercase().replace('/', "-");
    pod["metadata"]["name"] = json!(name);
    ns.apply(&[pod])?;
    let status = wait_failed(ns, &name, reason)?;
    has(
        &status.message.context("a message")?,
        &["Pod was rejected: ", message],
    )?;
    same(status.container_statuses, None)
}

fn a_node_refuses_new_pods_that_do_not_fit_and_keeps_those_that_run(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    server.serve("")?;
    node.join(&server, "")?;
    server.wait_nodes_ready(&[&node])?;
    let ns = server.namespace()?;
    let mut plain = shell_pod("plain", &node.image("v1")?, "sleep 1000");
    plain["spec"]["nodeName"] = json!(node.name());
    let with = |field: &str, value: &Value| {
        let mut pod = plain.clone();
        pod["spec"]["containers"][0][field] = value.clone();
        pod
    };
    let gpu = json!({"limits": {GPU: "1"}});
    let ports = json!([{"containerPort": 80, "hostPort": 8080}]);

    advertise_gpus(&server, node.name(), Some("1"))?;
    let mut holder = with("resources", &gpu);
    holder["metadata"]["name"] = json!("holder");
    holder["spec"]["nodeName"] = Value::Null;
    holder["spec"]["containers"][0]["ports"] = ports.clone();
    ns.apply(&[holder])?;
    ns.wait_ready("holder")?;

    let cpu = json!({"requests": {"cpu": "5000"}});
    assert_refused(
        &ns,
        with("resources", &cpu),
        "OutOfcpu",
        "cpu, requested: 5000000, used: 0",
    )?;
    assert_refused(&ns, with("ports", &ports), "NodePorts", "didn't have free ports")?;
    let mut elsewhere = plain.clone();
    elsewhere["spec"]["nodeSelector"] = json!({"disk": "ssd"});
    assert_refused(&ns, elsewhere, "NodeAffinity", "node affinity/selector")?;

    // The next agent has room for no pod, and still knows what the running one holds.
    node.end("agent", Signal::KILL)?;
    node.start([vec!["agent".into(), "--max-pods=0".into()], node.node_options()].concat())?;
    assert_refused(&ns, plain.clone(), "OutOfpods", "used: 1, capacity: 0")?;
    assert_refused(
        &ns,
        with("resources", &gpu),
        &format!("OutOf{GPU}"),
        "used: 1, capacity: 1",
    )?;
    server.wait_node(node.name(), "the new agent's status", |node| {
        let pods = json!(node.status)["allocatable"]["pods"].clone();
        pods == "0" && allocatable_gpus(node) == Some("1")
    })?;

    advertise_gpus(&server, node.name(), None)?;
    server.wait_node(node.name(), "the resource to go", |node| {
        allocatable_gpus(node).is_none()
    })?;
    let holder: Pod = ns.wait_ready("holder")?;
    same(
        container_status(&holder, "main").map(|status| status.restart_count),
        Some(0),
    )
}
