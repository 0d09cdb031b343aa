//! Small pieces that pages share.

use maud::{Html, ToHtml, html};
use serde_json::Value;

use super::Context;
use crate::{
    api::{Failure, SECRETS},
    cache::{Snapshot, traffic::Measure},
    format,
    object::{Object as _, Tone, plain},
    secret_filter::HIDDEN,
};

pub fn heading(title: &str, subtitle: &str) -> Html {
    html! { div.heading { div { h1 { (title) } p.muted { (subtitle) } } } }
}

pub fn card(title: &str, body: Html) -> Html {
    html! { section.card { h2 { (title) } (body) } }
}

/// Returns the CSS class that colours a state.
pub fn tone_class(tone: Tone) -> &'static str {
    match tone {
        Tone::Bad => "bad",
        Tone::Warn => "warn",
        Tone::Good => "good",
        Tone::Idle => "idle",
    }
}

pub fn badge((tone, text): (Tone, impl AsRef<str>)) -> Html {
    html! { span class={ "badge " (tone_class(tone)) } { (text.as_ref()) } }
}

pub fn bar(tone: Tone, value: f64, max: f64) -> Html {
    html! { progress class=(tone_class(tone)) value=(value) max=(max) {} }
}

/// Shows usage against a capacity.
pub fn gauge(used: f64, capacity: f64, format: fn(f64) -> String) -> Html {
    let tone = if used > capacity * 0.9 {
        Tone::Warn
    } else {
        Tone::Idle
    };
    html! { span.gauge { (bar(tone, used, capacity)) (format(used)) span.muted { "of " (format(capacity)) } } }
}

pub fn empty(title: &str, detail: &str) -> Html {
    html! { div.empty { strong { (title) } p { (detail) } } }
}

pub fn loading() -> Html {
    html! { div.empty.loading role="status" { p { "Loading…" } } }
}

/// Explains why a feed has no data, or returns `None` if it has.
pub fn unavailable<T>(snapshot: &Snapshot<T>) -> Option<Html> {
    Some(match &snapshot.failure {
        _ if snapshot.loaded => return None,
        None => loading(),
        Some(Failure::Forbidden(message)) => empty("Forbidden", message),
        Some(Failure::NotFound(message)) => empty("Not found", message),
        Some(Failure::Refused(message)) => empty("The API server returned an error", message),
        Some(Failure::Unreachable(message)) => empty("Cannot reach the cluster", message),
    })
}

/// Names the feeds of a page that failed, so that a partial page is not taken for a complete one.
pub fn omissions<'a, T: 'a>(feeds: impl IntoIterator<Item = (&'a str, &'a Snapshot<T>)>) -> Html {
    let failed = feeds.into_iter().filter(|(_, feed)| !feed.loaded);
    let names: Vec<_> = failed
        .filter_map(|(name, feed)| match feed.failure.as_ref()? {
            Failure::NotFound(_) => None,
            Failure::Forbidden(_) => Some(format!("{name} (forbidden)")),
            _ => Some(format!("{name} (unavailable)")),
        })
        .collect();
    html! { @if !names.is_empty() { p.note { "Not included: " (names.join(", ")) "." } } }
}

/// One row of a `dl.facts`, left out if it has no value.
pub fn fact(name: &str, value: impl ToHtml) -> Html {
    let is_empty = value.to_html().into_string().is_empty();
    html! { @if !is_empty { dt { (name) } dd { (value) } } }
}

/// Renders the `dd` of a value that the browser fetches only on request. The value is hidden again when its
/// Secret changes.
pub fn secret(cx: &Context, secret: &Value, key: &str) -> Html {
    if !cx.may("get", &SECRETS, "", secret.namespace(), secret.name()) {
        return html! { dd.muted { (HIDDEN) } };
    }
    html! { dd.secret data-key={ (key) " " (secret.text("metadata.resourceVersion")) } data-keep {
        button data-secret=(key) aria-pressed="false" { "Reveal" } pre {}
    } }
}

pub fn rates(measure: &Measure, unit: &str) -> Html {
    html! {
        b { (format::rate(measure.count, unit)) }
        @if measure.errors > 0.0 { " · " span.bad { (format::percent(measure.errors / measure.count.max(measure.errors))) " errors" } }
    }
}

pub fn labels(map: &Value) -> Html {
    html! { @for (key, value) in map.as_object().into_iter().flatten() { span.chip { (key) "=" (plain(value)) } } }
}

pub fn icon(path: &str) -> Html {
    html! { svg.icon viewBox="0 0 24 24" aria-hidden="true" { path d=(path) {} } }
}
