//! Helm releases. Lists use the labels of their Secrets, and only the records on the page are decoded.

use std::{cmp::Reverse, collections::BTreeMap};

use maud::{Html, html};
use serde_json::Value;

use super::{
    Context,
    table::Table,
    widgets::{self, badge, card, fact},
};
use crate::{
    api::{SECRETS, escape},
    cache::{Collection, Representation, Snapshot},
    helm::{self, Release},
    object::{Object as _, Tone},
};

fn records(cx: &Context, namespace: &str) -> Snapshot<Collection> {
    cx.watch(
        &SECRETS.collection(namespace),
        helm::RECORDS,
        Representation::Metadata,
    )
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

fn summary(cx: &Context, record: &Value) -> Snapshot<Value> {
    cx.track(cx.cache.release(record, "summary", Release::summary))
}

/// Adds the columns that `helm list` and `helm history` have in common.
fn with_revision<'a>(cx: &'a Context<'a>, table: Table<'a, &'a Value>) -> Table<'a, &'a Value> {
    let chart = move |record| {
        let summary = summary(cx, record);
        html! { @if let Some(failure) = &summary.failure { span.bad { (failure) } } @else { (summary.data.text("chart")) } }
    };
    table
        .state("Status", |record| {
            let (tone, state) = state(record);
            (tone, state.into())
        })
        .text("Revision", |record| revision(record).to_string())
        .by_text(
            "Chart",
            move |record| summary(cx, record).data.text("chart").into(),
            chart,
        )
        .text("App version", move |record| {
            summary(cx, record).data.text("appVersion").into()
        })
        .since("Updated", |record| record.time("metadata.creationTimestamp"))
}

pub fn page(cx: &Context) -> Html {
    let records = records(cx, cx.namespace);
    let latest = histories(&records.data).into_values().map(|history| history[0]);
    let rows = Vec::from_iter(latest.filter(|record| {
        cx.matches(&[
            record.namespace(),
            record.text("metadata.labels.name"),
            state(record).1,
        ])
    }));
    let link = |record: &Value| {
        let name = record.text("metadata.labels.name");
        html! { a href=(cx.route.to(&format!("/helm/{}/{}", escape(record.namespace()), escape(name)))) { (name) } }
    };
    let table = Table::<&Value>::new(cx, |record| record)
        .by_text("Name", |record| record.text("metadata.labels.name").into(), link)
        .namespace();
    html! {
        (widgets::heading("Helm releases", "The latest revision of each"))
        section.card { (widgets::unavailable(&records).unwrap_or_else(|| with_revision(cx, table).render(rows, "releases"))) }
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
    let table = with_revision(cx, Table::new(cx, |record| record)).message("Description", |record| {
        cx.filtered(summary(cx, record).data.text("description"), record)
    });
    html! {
        div.heading { div {
            h1 { span { (name) } (badge(state(latest))) }
            p.muted { a href=(cx.route.to("/helm")) { "Helm release" } " in " (namespace) }
        } }
        section.card { dl.facts {
            (fact("Chart", summary(cx, latest).data.text("chart")))
            (fact("Record", cx.link_to(&SECRETS, latest)))
            @for part in ["Values", "Notes"] { dt { (part) } (widgets::secret(cx, latest, &format!("{}/{part}", latest.name()))) }
        } }
        (card("Objects", objects(cx, latest)))
        (card("History", table.render(history, "revisions")))
    }
}

fn objects(cx: &Context, record: &Value) -> Html {
    let manifest = cx.track(cx.cache.release(record, "objects", Release::objects));
    let kinds = cx.track(cx.cache.cluster.kinds());
    let objects = manifest.data.as_array().map_or(&[][..], Vec::as_slice);
    let kind = |object: &Value| {
        let (group, _) = object.text("apiVersion").split_once('/').unwrap_or_default();
        kinds.data.get(group, object.text("kind"))
    };
    let namespace = |object: &Value| match object.text("namespace") {
        _ if kind(object).is_some_and(|kind| !kind.is_namespaced) => String::new(),
        "" => record.namespace().into(),
        other => other.into(),
    };
    let link = |object: &Value| {
        let name = object.text("name");
        html! { @if let Some(kind) = kind(object) { (cx.link(&kind.resource, &namespace(object), name)) } @else { (name) } }
    };
    let table = Table::<&Value>::section(cx, "objects")
        .by_text("Name", |object| object.text("name").into(), link)
        .text("Kind", |object| object.text("kind").into())
        .text("Namespace", namespace);
    html! {
        @if let Some(failure) = &manifest.failure { p.note { "Cannot be read: " (failure) } }
        @else { (table.render(objects.iter().collect(), "objects")) }
        @if objects.len() == helm::MAX_OBJECTS { p.note { "Only the first " (objects.len()) " are shown." } }
    }
}
