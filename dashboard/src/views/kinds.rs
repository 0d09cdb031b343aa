//! Any kind, custom ones too: the index from discovery, and the table that the API server prints.

use maud::{Html, html};
use serde_json::Value;

use super::{Context, SLOW_POLL, open, service, table, table::Table, widgets};
use crate::{
    api::{Resource, SERVICES},
    cache::Representation,
    object::{Object as _, is_message, plain},
    route::list_path,
};

/// Returns the entries of a discovery document, without subresources.
pub fn served(discovery: &Value) -> impl Iterator<Item = &Value> {
    discovery
        .items("resources")
        .iter()
        .filter(|entry| !entry.text("name").contains('/'))
}

pub fn index(cx: &Context) -> Html {
    let groups = cx.document("/apis", SLOW_POLL);
    let mut versions: Vec<_> = groups
        .data
        .items("groups")
        .iter()
        .map(|group| group.text("preferredVersion.groupVersion"))
        .collect();
    versions.sort_unstable();
    versions.insert(0, "v1");
    let group = |version: &str| {
        let discovery = cx.document(&Resource::new(version, "").discovery(), SLOW_POLL);
        let is_listed = |entry: &&Value| {
            entry.items("verbs").iter().any(|verb| verb == "list")
                && cx.matches(&[version, entry.text("kind"), entry.text("name")])
        };
        let mut entries: Vec<_> = served(&discovery.data).filter(is_listed).collect();
        entries.sort_by_key(|entry| entry.text("kind"));
        let links = html! { ul { @for entry in &entries {
            li { a href=(cx.route.to(&list_path(&Resource::new(version, entry.text("name"))))) { (entry.text("kind")) } }
        } } };
        (!entries.is_empty()).then(|| widgets::card(version, links))
    };
    let cards: Vec<_> = versions.into_iter().filter_map(group).collect();
    html! {
        (widgets::heading("All kinds", "Every resource that the cluster serves"))
        @if let Some(state) = widgets::unavailable(&groups) { (state) }
        @else if cards.is_empty() { (table::nothing(cx, "kinds")) }
        div.kinds { @for card in cards { (card) } }
    }
}

pub fn list(cx: &Context, resource: &Resource) -> Html {
    let discovery = cx.document(&resource.discovery(), SLOW_POLL);
    let Some(entry) = served(&discovery.data).find(|entry| entry["name"] == *resource.plural) else {
        let state = widgets::unavailable(&discovery);
        return state
            .unwrap_or_else(|| widgets::empty("Not found", "The cluster does not serve this resource."));
    };
    let namespace = if entry.is("namespaced") { cx.namespace } else { "" };
    let objects = cx.watch(&resource.collection(namespace), "", Representation::Table);
    // A table's rows have only the metadata, so links and endpoints need the whole objects.
    let whole = open::has_links(resource).then(|| cx.list(resource).data);
    let whole = |row: &Value| whole.as_ref()?.get(row.namespace(), row.name());
    let states = (*resource == SERVICES).then(|| service::States::read(cx));
    let state = |row: &Value| states.as_ref()?.state(whole(row)?);
    let state_key = |row: &Value| {
        state(row)
            .map(|(tone, text)| (tone as i64, text))
            .unwrap_or_default()
    };
    let texts = |row: &Value| Vec::from_iter(row.items("cells").iter().map(plain).chain([state_key(row).1]));
    let rows: Vec<_> = objects
        .data
        .iter()
        .filter(|row| cx.finds(row, || texts(row)))
        .collect();
    let mut columns = Vec::from_iter(objects.data.columns.iter().enumerate());
    columns.retain(|(_, column)| column.int("priority") == 0);
    // The link to the object stands for the server's column of names, which is the first if there is one.
    if columns
        .first()
        .is_some_and(|(_, column)| column["name"] == "Name")
    {
        columns.remove(0);
    }
    let mut table = Table::new(cx, |object| object)
        .name(|object| cx.link_to(resource, object))
        .when(entry.is("namespaced") && namespace.is_empty(), Table::namespace);
    if states.is_some() {
        let cell =
            |row| html! { @if let Some((tone, text)) = state(row) { (widgets::badge((tone, &text))) } };
        table = table.column("Status", state_key, cell);
    }
    for (index, column) in columns {
        let text = move |row: &Value| plain(&row["cells"][index]);
        let cell = move |row| {
            let text = text(row);
            // A sentence, such as the message of an event or a condition, may quote a Secret.
            html! { @if text.contains(' ') || is_message(column.text("name")) { (cx.filtered(&text, row)) } @else { (text) } }
        };
        table = table.by_text(column.text("name"), text, cell);
    }
    if open::has_links(resource) {
        let links =
            move |row| html! { @if let Some(object) = whole(row) { (open::links(cx, resource, object)) } };
        table = table.column("Open", move |row| (0, links(row).into_string()), links);
    }
    html! {
        (widgets::heading(&plural_title(entry.text("kind"), &resource.plural), discovery.data.text("groupVersion")))
        section.card { (widgets::unavailable(&objects).unwrap_or_else(|| table.render(rows, &resource.plural))) }
    }
}

/// Spells a resource's plural with the capitals of its kind: `NetworkPolicies`.
fn plural_title(kind: &str, plural: &str) -> String {
    // PodMetrics are served as `pods`.
    if plural.len() < kind.len() {
        return kind.to_owned();
    }
    let mut capitals = kind.chars();
    plural
        .chars()
        .map(|letter| {
            capitals
                .next()
                .filter(|c| c.eq_ignore_ascii_case(&letter))
                .unwrap_or(letter)
        })
        .collect()
}
