//! Nodes with their usage.

use std::collections::HashMap;

use maud::{Html, html};
use serde_json::Value;
use skiff_objects::{Conditions as _, NodeFacts as _, PodFacts as _};

use super::{
    Context,
    table::{Table, by_amount},
    widgets,
};
use crate::{
    api::{NODE_METRICS, NODES, PODS},
    format,
    object::{Object as _, Tone, printed},
};

pub fn page(cx: &Context) -> Html {
    let nodes = cx.nodes();
    let rows = nodes
        .data
        .iter()
        .filter(|node| cx.finds(node, || vec![state(node).1]));
    html! {
        (widgets::heading("Nodes", "State and usage"))
        section.card { (widgets::unavailable(&nodes).unwrap_or_else(|| table(cx, rows.collect()))) }
    }
}

pub fn state(node: &Value) -> (Tone, String) {
    let tone = match (node.is_ready(), node.is_cordoned()) {
        (false, _) => Tone::Bad,
        (true, true) => Tone::Warn,
        (true, false) => Tone::Good,
    };
    (tone, printed(&NODES, node, "Status"))
}

pub fn table(cx: &Context, rows: Vec<&Value>) -> Html {
    // Nodes have no namespace, so the namespace filter does not apply to their pods.
    let pods = cx.list_in(&PODS, "", "");
    let usage = cx.usage(&NODE_METRICS, "");
    let mut pod_counts = HashMap::<&str, usize>::new();
    for pod in pods.data.iter().filter(|pod| !pod.has_ended()) {
        *pod_counts.entry(pod.node_name()).or_default() += 1;
    }
    let cell = |node: &Value, resource: &str, used: Option<f64>, format: fn(f64) -> String| {
        let capacity = node.at("status.allocatable").quantity(resource);
        match used {
            Some(used) => widgets::gauge(used, capacity, format),
            None => html! { span.muted { "– of " (format(capacity)) } },
        }
    };
    let cores = |node: &Value| usage.data.current(node).map(|sample| sample.cores);
    let bytes = |node: &Value| usage.data.current(node).map(|sample| sample.bytes);
    Table::new(cx, |node| node)
        .name(|node| cx.link_to(&NODES, node))
        .state("Status", state)
        .column(
            "CPU",
            |node| by_amount(cores(node)),
            |node| cell(node, "cpu", cores(node), format::cores),
        )
        .column(
            "Memory",
            |node| by_amount(bytes(node)),
            |node| cell(node, "memory", bytes(node), format::bytes),
        )
        .text("Pods", |node| {
            if !pods.loaded {
                return "–".into();
            }
            pod_counts.get(node.name()).unwrap_or(&0).to_string()
        })
        .text("Version", |node| {
            node.text("status.nodeInfo.kubeletVersion").to_owned()
        })
        .text("Roles", |node| printed(&NODES, node, "Roles"))
        .age()
        .render(rows, "nodes")
}
