//! Search across kinds.

use maud::{Html, html};
use serde_json::Value;

use super::{Context, table::Table, widgets};
use crate::cache::index::Entry;

pub fn page(cx: &Context) -> Html {
    html! {
        (widgets::heading("Search", "Names, labels and images of all kinds"))
        section.card {
            @if cx.search.is_empty() { (widgets::empty("Type in the search field", "For example: web, app=web, nginx:1.27 or secret db.")) }
            @else { (results(cx)) }
        }
    }
}

fn results(cx: &Context) -> Html {
    let index = cx.track(cx.cache.index(cx.namespace));
    if let Some(state) = widgets::unavailable(&index) {
        return state;
    }
    let is_found = |entry: &&Entry| {
        cx.search.selects(|key| entry.label(key))
            && cx
                .search
                .is_found_in(&[&entry.name, &entry.kind.name, &entry.terms])
    };
    let mut found = Vec::from_iter(index.data.entries.iter().filter(is_found));
    found.sort_by_cached_key(|entry| (!cx.search.is_found_in(&[&entry.name]), entry.name.len()));
    let terms = |entry: &Entry| {
        html! { span.message {
            @for term in entry.terms.split(' ').filter(|term| cx.search.mentions(term)) { span.chip { (term) } }
        } }
    };
    let table = Table::<&Entry>::new(cx, |_| &Value::Null)
        .by_text(
            "Name",
            |entry| entry.name.clone(),
            |entry| cx.link(&entry.kind.resource, &entry.namespace, &entry.name),
        )
        .by_text(
            "Kind",
            |entry| entry.kind.name.clone(),
            |entry| html! { span title=(entry.kind.resource.group) { (entry.kind.name) } },
        )
        .text("Namespace", |entry| entry.namespace.clone())
        .by_text(
            "Matching labels and images",
            |entry| terms(entry).into_string(),
            terms,
        );
    html! {
        (table.render(found, "objects"))
        @for (title, plurals) in [("Not searched (forbidden): ", &index.data.forbidden), ("Not fully searched: ", &index.data.incomplete)] {
            @if !plurals.is_empty() { p.note { (title) (plurals.join(", ")) "." } }
        }
    }
}
