//! Events, newest first.

use std::cmp::Reverse;

use maud::{Html, html};
use serde_json::Value;

use super::{Context, table::Table, widgets};
use crate::{
    api::EVENTS,
    cache::{Collection, Snapshot},
    object::{Object as _, Tone, event_time},
    route::Page,
};

pub fn page(cx: &Context) -> Html {
    html! {
        (widgets::heading("Events", "Newest first"))
        section.card { (table(cx, &cx.list(&EVENTS), |_| true)) }
    }
}

pub fn table(cx: &Context, events: &Snapshot<Collection>, wanted: impl Fn(&Value) -> bool) -> Html {
    if let Some(state) = widgets::unavailable(events) {
        return state;
    }
    let searched = [
        "type",
        "reason",
        "message",
        "involvedObject.kind",
        "involvedObject.name",
        "metadata.namespace",
    ];
    let matches = |event: &&Value| wanted(event) && cx.matches(&searched.map(|field| event.text(field)));
    let mut rows: Vec<_> = events.data.iter().filter(matches).collect();
    rows.sort_by_cached_key(|event| Reverse(event_time(event)));
    let tone = |event: &Value| {
        if event["type"] == "Warning" {
            Tone::Warn
        } else {
            Tone::Idle
        }
    };
    Table::new(cx, |event| event)
        .since("Last seen", event_time)
        .state("Reason", |event| (tone(event), event.text("reason").into()))
        .column(
            "Object",
            |event| (0, event.text("involvedObject.name").to_owned()),
            |event| cx.link_reference(event.text("involvedObject.namespace"), &event["involvedObject"]),
        )
        .when(
            cx.namespace.is_empty() && cx.route.page == Page::Events,
            Table::namespace,
        )
        .by_text(
            "Message",
            |event| event.text("message").into(),
            |event| html! { span.message { (cx.filtered(event.text("message"), event)) } },
        )
        .text("Count", |event| {
            event
                .int("count")
                .max(event.int("series.count"))
                .max(1)
                .to_string()
        })
        .render(rows, "events")
}
