//! Search across kinds.

use maud::{Html, html};

use super::{Context, table, widgets};

pub fn page(cx: &Context) -> Html {
    html! {
        (widgets::heading("Search", "Names, labels and images of all kinds"))
        section.card {
            @if cx.search.trim().is_empty() { (widgets::empty("Type in the search field", "For example: web, app=web, nginx:1.27 or secret db.")) }
            @else { (results(cx)) }
        }
    }
}

fn results(cx: &Context) -> Html {
    let index = cx.track(cx.cache.index(cx.namespace));
    if let Some(state) = widgets::unavailable(&index) {
        return state;
    }
    let entries = index.data.entries.iter();
    let mut found =
        Vec::from_iter(entries.filter(|entry| cx.matches(&[&entry.name, &entry.kind.name, &entry.terms])));
    found.sort_by_cached_key(|entry| (!cx.matches(&[&entry.name]), entry.name.len()));
    let (shown, pager) = table::paginate(cx, &found, table::PAGE_ROWS);
    let is_match = |term: &&str| {
        cx.search
            .split_whitespace()
            .any(|word| term.to_lowercase().contains(word))
    };
    let rows = html! { @for entry in shown { tr {
        td { (cx.link(&entry.kind.resource, &entry.namespace, &entry.name)) }
        td title=(entry.kind.resource.group) { (entry.kind.name) }
        td data-label="Namespace" { (entry.namespace) }
        td { span.message { @for term in entry.terms.split(' ').filter(is_match) { span.chip { (term) } } } }
    } } };
    html! {
        @if shown.is_empty() { (table::nothing(cx, "objects")) }
        @else { (widgets::plain_table(&["Name", "Kind", "Namespace", "Matching labels and images"], rows)) (pager) }
        @for (title, plurals) in [("Not searched (forbidden): ", &index.data.forbidden), ("Not fully searched: ", &index.data.incomplete)] {
            @if !plurals.is_empty() { p.note { (title) (plurals.join(", ")) "." } }
        }
    }
}
