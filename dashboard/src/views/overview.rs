//! The first page: totals, problems, usage, nodes and Raft members.

use maud::{Html, html};
use serde_json::Value;
use skiff_diagnosis::{Conclusion, Problem};
use skiff_objects::Conditions as _;

use super::{
    Context, FAST_POLL, chart, node, problems,
    table::{PAGE_ROWS, Table, nothing, paginate},
    widgets::{self, badge, card},
};
use crate::{
    api::{self, Failure, NODE_METRICS, NODES, POD_METRICS, PODS},
    cache::{Collection, Snapshot},
    object::{Object as _, Tone, pod_state},
    route::list_path,
};

pub fn page(cx: &Context) -> Html {
    let nodes = cx.nodes();
    let pods = &cx.list(&PODS);
    let deployments = &cx.list(&api::DEPLOYMENTS);
    let report = cx.track_report(skiff_diagnosis::diagnose_namespace(
        &cx.cache.cluster,
        cx.namespace,
    ));
    let problems = &report.problems;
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
            (tile(cx, "Nodes ready", &list_path(&NODES), &nodes, |node| Some(node.is_ready())))
            (tile(cx, "Deployments available", "/workloads", deployments, |deployment| Some(is_available(deployment))))
            (tile(cx, "Pods ready", &list_path(&PODS), pods, |pod| Some(pod_state(pod).0).filter(|tone| *tone != Tone::Idle).map(|tone| tone == Tone::Good)))
            a.card.tile href="#problems" {
                span.muted { "Problems" }
                strong class=[problems.first().map(|worst| widgets::tone_class(worst.tone))] { @if pods.loaded { (problems.len()) } @else { "–" } }
            }
        }
        section.card #problems {
            h2 { "What is wrong" }
            @if !problems.is_empty() { (problem_list(cx, problems)) }
            @else if let Some(state) = widgets::unavailable(pods) { (state) }
            @else if report.is_loading() { (widgets::loading()) }
            @else if report.conclusion() == Conclusion::Incomplete { p.fine { (badge((Tone::Idle, "Incomplete"))) "No problem was found in what could be checked." } }
            @else if report.conclusion() == Conclusion::Warnings { p.fine { (badge((Tone::Warn, "Warnings"))) "There are warnings, but no failures." } }
            @else { p.fine { (badge((Tone::Good, "Healthy"))) "No problems found." } }
            (problems::remarks(cx, &report))
        }
        (chart::usage(&usage, |_, _| true))
        @if !nodes.is_forbidden() { (card("Nodes", widgets::unavailable(&nodes).unwrap_or_else(|| node_table(cx, &nodes.data)))) }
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
) -> Html {
    let states: Vec<bool> = objects.data.iter().filter_map(is_healthy).collect();
    let healthy = states.iter().filter(|state| **state).count();
    let all = states.len();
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

fn problem_list(cx: &Context, problems: &[Problem]) -> Html {
    let matches = |p: &&Problem| {
        cx.matches(&[
            &p.subject.kind,
            &p.subject.object.key(),
            &p.reason,
            &p.why.to_string(),
        ])
    };
    let problems: Vec<_> = problems.iter().filter(matches).collect();
    let (shown, pager) = paginate(cx, &problems, PAGE_ROWS);
    html! {
        @if shown.is_empty() { (nothing(cx, "matching problems")) }
        (problems::list(cx, shown.iter().copied()))
        (pager)
    }
}

fn node_table(cx: &Context, nodes: &Collection) -> Html {
    let count = nodes.iter().count();
    html! {
        // One page only: the `page` parameter belongs to the problems.
        (node::table(cx, nodes.iter().take(PAGE_ROWS).collect()))
        @if count > PAGE_ROWS { p.note { a href=(cx.route.to(&list_path(&NODES))) { "All " (count) " nodes" } } }
    }
}

fn tolerated_failures(cx: &Context) -> Option<u64> {
    let health = cx.document(skiff_health::PATH, FAST_POLL);
    if health.failure.is_some() {
        return None;
    }
    health.data["quorum"]["toleratedFailures"].as_u64()
}

fn members(cx: &Context) -> Html {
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
    let table = Table::<&Value>::section(cx, "members")
        .text("Name", |member| member.text("name").into())
        .state("State", |member| {
            let (tone, state) = state(member);
            (tone, state.into())
        })
        .text("Role", |member| member.text("role").into())
        .text("Address", |member| member.text("address").into())
        .text("Entries behind", |member| {
            member["lag"].as_u64().map_or("–".into(), |lag| lag.to_string())
        })
        .text("Version", |member| member.text("version").into());
    let table = html! {
        (table.render(answer.data.items("members").iter().collect(), "members"))
        @if let Some(count) = tolerated_failures(cx) { p.note { "Further failures that the quorum survives: " (count) } }
        @if let Some(failure) = &answer.failure { p.note { "Out of date: " (failure) } }
    };
    card("Raft members", widgets::unavailable(&answer).unwrap_or(table))
}
