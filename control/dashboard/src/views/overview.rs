//! The first page: totals, problems, usage, nodes and Raft members.

use std::collections::HashMap;

use jiff::Timestamp;
use maud::{Markup, html};
use serde_json::Value;

use super::{
    Context, FAST_POLL, chart,
    table::{Table, by_amount, nothing, paginate},
    widgets::{self, badge, card},
};
use crate::{
    api::{self, Failure, NODE_METRICS, NODES, POD_METRICS, PODS},
    cache::{Collection, Snapshot},
    format,
    object::{Object as _, Tone, pod_state},
    problems::{Problem, Problems},
    route::list_path,
};

const PROBLEMS_PER_PAGE: usize = 8;
const MAX_NODES: usize = 50;

pub fn page(cx: &Context) -> Markup {
    let nodes = cx.list_in(&NODES, "", "");
    let warnings = cx.list_in(&api::EVENTS, cx.namespace, "type=Warning");
    let resources = [
        &PODS,
        &api::DEPLOYMENTS,
        &api::JOBS,
        &api::AUTOSCALERS,
        &api::CLAIMS,
        &api::INGRESSES,
        &api::SERVICES,
        &api::SLICES,
    ];
    let feeds = resources.map(|resource| cx.list(resource));
    let [
        pods,
        deployments,
        jobs,
        autoscalers,
        claims,
        ingresses,
        services,
        slices,
    ] = &feeds;

    let mut problems = Problems::new(&warnings.data);
    problems.nodes(&nodes.data);
    problems.pods(&pods.data, Timestamp::now());
    problems.controllers(&deployments.data, &jobs.data, &autoscalers.data);
    problems.claims(&claims.data);
    if services.loaded && slices.loaded && pods.loaded {
        problems.routing(&ingresses.data, &services.data, &slices.data, &pods.data);
    }
    let problems = problems.finish();
    let checked = resources
        .iter()
        .map(|resource| &*resource.plural)
        .zip(&feeds)
        .chain([("nodes", &nodes)]);

    let node_usage = (cx.namespace.is_empty() && !nodes.is_forbidden()).then(|| cx.usage(&NODE_METRICS, ""));
    let usage = node_usage.unwrap_or_else(|| cx.usage(&POD_METRICS, cx.namespace));
    let scope = if cx.namespace.is_empty() {
        "All namespaces".to_owned()
    } else {
        format!("Namespace {}", cx.namespace)
    };
    let is_available =
        |deployment: &Value| deployment.int("status.availableReplicas") >= deployment.int("spec.replicas");
    html! {
        (widgets::heading("Overview", &scope))
        div.tiles {
            (tile(cx, "Nodes ready", &list_path(&NODES), &nodes, |node| Some(node.condition("Ready", "True").is_some())))
            (tile(cx, "Deployments available", "/workloads", deployments, |deployment| Some(is_available(deployment))))
            (tile(cx, "Pods ready", &list_path(&PODS), pods, |pod| Some(pod_state(pod).0).filter(|tone| *tone != Tone::Idle).map(|tone| tone == Tone::Good)))
            a.card.tile href="#problems" {
                span.muted { "Problems" }
                strong class=[problems.first().map(|worst| worst.tone.class())] { @if pods.loaded { (problems.len()) } @else { "–" } }
            }
        }
        section.card #problems {
            h2 { "What is wrong" }
            @if !problems.is_empty() { (problem_list(cx, &problems)) }
            @else if let Some(state) = widgets::unavailable(pods) { (state) }
            @else if feeds.iter().any(Snapshot::is_loading) { (widgets::loading()) }
            @else { p.fine { (badge((Tone::Good, "Healthy"))) "No problems found." } }
            (widgets::omissions(checked))
        }
        (chart::usage(&usage, |_, _| true))
        @if !nodes.is_forbidden() { (card("Nodes", widgets::unavailable(&nodes).unwrap_or_else(|| node_table(cx, &nodes.data, &pods.data)))) }
        (members(cx))
    }
}

/// Counts the healthy objects. `is_healthy` returns `None` for one that does not count.
fn tile(
    cx: &Context,
    title: &str,
    path: &str,
    objects: &Snapshot<Collection>,
    is_healthy: impl Fn(&Value) -> Option<bool>,
) -> Markup {
    let states: Vec<bool> = objects.data.iter().filter_map(is_healthy).collect();
    let (healthy, all) = (states.iter().filter(|state| **state).count(), states.len());
    html! { a.card.tile href=(cx.route.to(path)) {
        span.muted { (title) }
        @if objects.loaded {
            strong { (healthy) small { " / " (all) } }
            (widgets::bar(if healthy == all { Tone::Good } else { Tone::Warn }, healthy as f64, all as f64))
        } @else {
            strong { "–" @if objects.is_forbidden() { small { " forbidden" } } }
        }
    } }
}

fn problem_list(cx: &Context, problems: &[Problem]) -> Markup {
    let matches =
        |p: &&Problem| cx.matches(&[p.kind, p.object.namespace(), p.object.name(), p.reason, &p.why]);
    let problems: Vec<_> = problems.iter().filter(matches).collect();
    let (shown, pager) = paginate(cx, &problems, PROBLEMS_PER_PAGE);
    html! {
        @if shown.is_empty() { (nothing(cx, "matching problems")) }
        ul.problems { @for problem in shown {
            li data-key={ (problem.object.uid()) (problem.reason) } {
                div { (badge((problem.tone, problem.reason))) }
                div {
                    span.muted { (problem.kind) " " } (cx.link_to(problem.resource, problem.object))
                    @if problem.others > 0 { " and " (problem.others) " more" }
                    @if !problem.object.namespace().is_empty() { span.muted { " in " (problem.object.namespace()) } }
                    p { (problem.why) }
                }
            }
        } }
        (pager)
    }
}

pub fn node_state(node: &Value) -> (Tone, &'static str) {
    match (node.condition("Ready", "True"), node.is("spec.unschedulable")) {
        (None, _) => (Tone::Bad, "NotReady"),
        (_, true) => (Tone::Warn, "Cordoned"),
        _ => (Tone::Good, "Ready"),
    }
}

fn node_table(cx: &Context, nodes: &Collection, pods: &Collection) -> Markup {
    let usage = cx.usage(&NODE_METRICS, "");
    let mut pod_counts = HashMap::<&str, usize>::new();
    for pod in pods
        .iter()
        .filter(|pod| !matches!(pod.text("status.phase"), "Succeeded" | "Failed"))
    {
        *pod_counts.entry(pod.text("spec.nodeName")).or_default() += 1;
    }
    let cell = |node: &Value, resource: &str, used: Option<f64>, format: fn(f64) -> String| {
        let capacity = node.at("status.allocatable").quantity(resource);
        used.map_or_else(
            || html! { span.muted { "– of " (format(capacity)) } },
            |used| widgets::gauge(used, capacity, format),
        )
    };
    let cores = |node: &Value| usage.data.current(node).map(|sample| sample.cores);
    let bytes = |node: &Value| usage.data.current(node).map(|sample| sample.bytes);
    let rows: Vec<_> = nodes.iter().collect();
    let table = Table::new(cx, |node| node)
        .name(|node| cx.link_to(&NODES, node))
        .column(
            "Status",
            |node| (node_state(node).0 as i64, String::new()),
            |node| badge(node_state(node)),
        )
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
            pod_counts.get(node.name()).unwrap_or(&0).to_string()
        })
        .text("Version", |node| {
            node.text("status.nodeInfo.kubeletVersion").to_owned()
        })
        .age();
    html! {
        // One page only: the `page` parameter belongs to the problems.
        (table.render(rows.iter().copied().take(MAX_NODES).collect(), "nodes"))
        @if rows.len() > MAX_NODES { p.note { a href=(cx.route.to(&list_path(&NODES))) { "All " (rows.len()) " nodes" } } }
    }
}

fn members(cx: &Context) -> Markup {
    let answer = cx.document("/skiff/v1/members", FAST_POLL);
    if matches!(answer.failure, Some(Failure::Forbidden(_) | Failure::NotFound(_))) {
        return html! {};
    }
    let state = |member: &Value| match (member.is("alive"), member.is("removing"), member.is("leader")) {
        (false, ..) => (Tone::Bad, "Unreachable"),
        (_, true, _) => (Tone::Warn, "Being removed"),
        (.., true) => (Tone::Good, "Leader"),
        _ => (Tone::Idle, "Follower"),
    };
    let rows = html! {
        @for member in answer.data.items("members") {
            tr {
                td { (member.text("name")) }
                td { (badge(state(member))) }
                td { (member.text("role")) }
                td { (member.text("address")) }
                td { (member["lag"].as_u64().map_or("–".into(), |lag| lag.to_string())) }
                td { (member.text("version")) }
            }
        }
    };
    let table = html! {
        (widgets::plain_table(&["Name", "State", "Role", "Address", "Entries behind", "Version"], rows))
        @if let Some(failure) = &answer.failure { p.note { "Out of date: " (failure) } }
    };
    card("Raft members", widgets::unavailable(&answer).unwrap_or(table))
}
