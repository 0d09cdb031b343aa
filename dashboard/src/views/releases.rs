//! Helm releases. Lists use the labels of their Secrets, and only the records on the page are decoded.

use std::{cmp::Reverse, collections::BTreeMap};

use maud::{Html, html};
use serde_json::Value;

use super::{
    Context, table,
    widgets::{self, badge, card, fact},
};
use crate::{
    api::{SECRETS, TABLE, escape},
    cache::{Collection, Snapshot},
    format,
    helm::{self, Release},
    object::{Object as _, Tone},
};

const COLUMNS: [&str; 7] = [
    "Name",
    "Namespace",
    "Status",
    "Revision",
    "Chart",
    "App version",
    "Updated",
];

fn records(cx: &Context, namespace: &str) -> Snapshot<Collection> {
    cx.watch(&SECRETS.collection(namespace), helm::RECORDS, TABLE)
}

/// Returns the records of each release by namespace and name, newest first.
fn histories(records: &Collection) -> BTreeMap<(&str, &str), Vec<&Value>> {
    let mut sorted = Vec::from_iter(
        records
            .iter()
            .filter(|record| record.at("metadata.labels.owner") == "helm"),
    );
    sorted.sort_by_cached_key(|record| Reverse(revision(record)));
    let mut histories = BTreeMap::<_, Vec<_>>::new();
    for record in sorted {
        histories
            .entry((record.namespace(), record.text("metadata.labels.name")))
            .or_default()
            .push(record);
    }
    histories
}

fn revision(record: &Value) -> u64 {
    record.text("metadata.labels.version").parse().unwrap_or_default()
}

fn state(record: &Value) -> (Tone, &str) {
    match record.text("metadata.labels.status") {
        status @ "deployed" => (Tone::Good, status),
        status @ "failed" => (Tone::Bad, status),
        status @ ("superseded" | "uninstalled") => (Tone::Idle, status),
        status => (Tone::Warn, status),
    }
}

/// Renders the cells of a record, from the column "Status" on.
fn cells(cx: &Context, record: &Value) -> Html {
    let chart = cx.track(cx.cache.release(record, "chart", Release::chart));
    html! {
        td { (badge(state(record))) }
        td data-label="Revision" { (revision(record)) }
        td data-label="Chart" { @if let Some(failure) = &chart.failure { span.bad { (failure) } } @else { (chart.data.text("chart")) } }
        td data-label="App version" { (chart.data.text("appVersion")) }
        td data-label="Updated" { (format::age(record.time("metadata.creationTimestamp"))) " ago" }
    }
}

pub fn page(cx: &Context) -> Html {
    let records = records(cx, cx.namespace);
    let mut releases = Vec::from_iter(histories(&records.data));
    releases.retain(|((namespace, name), history)| cx.matches(&[namespace, name, state(history[0]).1]));
    let (shown, pager) = table::paginate(cx, &releases, table::PAGE_ROWS);
    let rows = html! { @for ((namespace, name), history) in shown { tr {
        td { a href=(cx.route.to(&format!("/helm/{}/{}", escape(namespace), escape(name)))) { (name) } }
        td data-label="Namespace" { (namespace) }
        (cells(cx, history[0]))
    } } };
    html! {
        (widgets::heading("Helm releases", "The latest revision of each"))
        section.card {
            @if let Some(state) = widgets::unavailable(&records) { (state) }
            @else if shown.is_empty() { (table::nothing(cx, "releases")) }
            @else { (widgets::plain_table(&COLUMNS, rows)) (pager) }
        }
    }
}

pub fn detail(cx: &Context, namespace: &str, name: &str) -> Html {
    let records = records(cx, namespace);
    let Some(history) = histories(&records.data).remove(&(namespace, name)) else {
        let state = widgets::unavailable(&records)
            .unwrap_or_else(|| widgets::empty("Not found", "There is no such release."));
        return html! { (widgets::heading(name, "Helm release")) section.card { (state) } };
    };
    let latest = history[0];
    let (shown, pager) = table::paginate(cx, &history, table::PAGE_ROWS);
    let rows = html! { @for record in shown { tr { (cells(cx, record)) } } };
    html! {
        div.heading { div {
            h1 { span { (name) } (badge(state(latest))) }
            p.muted { a href=(cx.route.to("/helm")) { "Helm release" } " in " (namespace) }
        } }
        section.card { dl.facts {
            (fact("Chart", cx.cache.release(latest, "chart", Release::chart).data.text("chart")))
            (fact("Record", cx.link_to(&SECRETS, latest)))
            @for part in ["Values", "Notes", "Description"] { dt { (part) } (widgets::secret(latest, &format!("{}/{part}", latest.name()))) }
        } }
        (card("Objects", objects(cx, latest)))
        (card("History", html! { (widgets::plain_table(&COLUMNS[2..], rows)) (pager) }))
    }
}

fn objects(cx: &Context, record: &Value) -> Html {
    let manifest = cx.track(cx.cache.release(record, "objects", Release::objects));
    let kinds = cx.track(cx.cache.cluster.kinds());
    let objects = manifest.data.as_array().map_or(&[][..], Vec::as_slice);
    let row = |object: &Value| {
        let (group, _) = object.text("apiVersion").split_once('/').unwrap_or_default();
        let kind = kinds.data.get(group, object.text("kind"));
        let name = object.text("name");
        let namespace = match object.text("namespace") {
            _ if kind.is_some_and(|kind| !kind.is_namespaced) => "",
            "" => record.namespace(),
            other => other,
        };
        html! { tr {
            td { @if let Some(kind) = kind { (cx.link(&kind.resource, namespace, name)) } @else { (name) } }
            td { (object.text("kind")) }
            td data-label="Namespace" { (namespace) }
        } }
    };
    html! {
        @if let Some(failure) = &manifest.failure { p.note { "Cannot be read: " (failure) } }
        @else { (widgets::plain_table(&["Name", "Kind", "Namespace"], html! { @for object in objects { (row(object)) } })) }
        @if objects.len() == helm::MAX_OBJECTS { p.note { "Only the first " (objects.len()) " are shown." } }
    }
}
