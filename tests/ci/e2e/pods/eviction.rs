//! Eviction under memory and PID pressure, caused by thresholds that no machine meets. Disk pressure is in
//! `faults::disk`.

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::{Event, Node, Pod};
use kube::{ResourceExt as _, api::ListParams};
use rustix::process::Signal;
use serde_json::json;
use skiff_tests::{Lan, Namespace, User, eventually, has_condition, is_ready, shell_pod};

use super::wait_failed;
use crate::{has, same};

skiff_tests::cases! {
    ordinary: pods_are_evicted_in_the_kubelets_order_and_critical_ones_never;
}

fn taints(node: &Node) -> Vec<&str> {
    let taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    taints.map(|taint| taint.key.as_str()).collect()
}

/// Checks that these pods are evicted for lack of `resource`, in this order.
fn assert_evicted(ns: &Namespace<'_>, resource: &str, order: &[&str]) -> Result<()> {
    let low = format!("The node was low on resource: {resource}. Threshold quantity: ");
    for name in order {
        has(
            &wait_failed(ns, name, "Evicted")?.message.context("a message")?,
            &[&low],
        )?;
        ensure!(
            has_condition(&ns.get(name)?, "DisruptionTarget"),
            "{name} is no DisruptionTarget"
        );
    }
    eventually("the events", || {
        let mut events = ns
            .cluster()
            .block_on(ns.api::<Event>().list(&ListParams::default()))?
            .items;
        events.retain(|event| event.message.as_ref().is_some_and(|text| text.starts_with(&low)));
        events.sort_by_key(|event| {
            event
                .resource_version()
                .and_then(|version| version.parse::<u64>().ok())
        });
        let names = events
            .iter()
            .filter_map(|event| event.involved_object.name.as_deref());
        same(names.collect::<Vec<_>>().as_slice(), order)
    })
}

fn pods_are_evicted_in_the_kubelets_order_and_critical_ones_never(user: User) -> Result<()> {
    let lan = Lan::new()?;
    let server = lan.host(user)?;
    let node = lan.host(user)?;
    server.serve("")?;
    node.join(&server, "")?;
    let ns = server.namespace()?;
    let image = node.image("v1")?;
    // Ready once `setup` has run.
    let pod = |name: &str, setup: &str| {
        let script = format!("trap exit TERM; {setup}; touch /tmp/ready; sleep 1000 & wait");
        let mut pod = shell_pod(name, &image, &script);
        let probe = json!({"exec": {"command": ["cat", "/tmp/ready"]}, "periodSeconds": 1});
        pod["spec"]["containers"][0]["readinessProbe"] = probe;
        pod
    };
    let restart_agent = |thresholds: &str, taint: &[&str]| {
        node.end("agent", Signal::TERM)?;
        let words = vec!["agent".to_owned(), format!("--eviction-hard={thresholds}")];
        node.start([words, node.node_options()].concat())?;
        server.wait_node(node.name(), &format!("the taints {taint:?}"), |node| {
            taints(node) == taint
        })
    };
    let hold_memory = "held=$(seq 1000000)";
    let mut critical = pod("critical", hold_memory);
    critical["spec"]["priorityClassName"] = json!("system-node-critical");
    let mut within = pod("within-request", hold_memory);
    within["spec"]["containers"][0]["resources"] = json!({"requests": {"memory": "200Mi"}});
    ns.apply(&[critical, within, pod("small", "true"), pod("large", hold_memory)])?;
    for name in ["critical", "within-request", "small", "large"] {
        ns.wait_ready(name)?;
    }

    restart_agent("memory.available<1Ei", &["node.kubernetes.io/memory-pressure"])?;
    assert_evicted(&ns, "memory", &["large", "small", "within-request"])?;
    let mut late = pod("late", "true");
    late["spec"]["nodeName"] = json!(node.name());
    ns.apply(&[late])?;
    same(
        wait_failed(&ns, "late", "Evicted")?.message.as_deref(),
        Some("Pod was rejected: The node had condition: [MemoryPressure]. "),
    )?;

    restart_agent("", &[])?;
    ns.apply(&[
        pod("few", "true"),
        pod("many", "for i in 1 2 3 4 5 6 7 8; do sleep 1000 & done"),
    ])?;
    ns.wait_ready("few")?;
    ns.wait_ready("many")?;
    restart_agent("pid.available<1G", &["node.kubernetes.io/pid-pressure"])?;
    assert_evicted(&ns, "pids", &["many", "few"])?;
    ensure!(is_ready(&ns.get::<Pod>("critical")?), "the critical pod is gone");
    Ok(())
}
