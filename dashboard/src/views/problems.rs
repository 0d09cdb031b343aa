//! The card "What is wrong".

use maud::{Html, html};
use serde_json::Value;
use skiff_diagnosis::{Problem, Report, Span, Text};

use super::{Context, widgets::badge};
use crate::object::Object as _;

/// The most problems on an object's page. They are not paged, because the `page` parameter belongs to the
/// page's table.
const MAX_PROBLEMS: usize = 20;

/// Returns the card for an object's page, or only the remarks if nothing is wrong.
pub fn for_object(cx: &Context, report: &Report) -> Html {
    html! { @if report.problems.is_empty() { div.remarks { (remarks(cx, report)) } } @else {
        section.card #problems {
            h2 { "What is wrong" }
            (list(cx, report.problems.iter().take(MAX_PROBLEMS)))
            @if report.problems.len() > MAX_PROBLEMS { p.note { "The overview has " (report.problems.len() - MAX_PROBLEMS) " more." } }
            (remarks(cx, report))
        }
    } }
}

pub fn list<'a>(cx: &Context, problems: impl Iterator<Item = &'a Problem>) -> Html {
    html! { ul.problems { @for (index, problem) in problems.enumerate() {
        @let subject = &problem.subject;
        @let object = &problem.subject.object;
        li data-key={ (object.uid()) (problem.reason) (index) } {
            div { (badge((problem.tone, &problem.reason))) }
            div {
                span.muted { (subject.kind) " " } (cx.link_to(&subject.resource, object))
                @if problem.others > 0 { " and " (problem.others) " more" }
                @if !object.namespace().is_empty() { span.muted { " in " (object.namespace()) } }
                p { (prose(cx, &problem.why, object)) }
                @if let Some(line) = &problem.last_log_line { p { span.muted { "Last log line: " } code { (cx.filtered(line, object)) } } }
                @for finding in &problem.related { p { span.muted { "Also: " } (prose(cx, finding, object)) } }
                p { span.muted { "Try: " } (prose(cx, &problem.remedy, object)) }
            }
        }
    } } }
}

pub fn remarks(cx: &Context, report: &Report) -> Html {
    html! {
        @for note in &report.notes { p.note { (prose(cx, &note.text, note.quoted.as_deref().unwrap_or(&Value::Null))) } }
        @if !report.unchecked.is_empty() { p.note { "Not checked: " (report.unchecked.join(", ")) "." } }
    }
}

/// Renders a text that may quote the messages or the log of `about`.
fn prose(cx: &Context, text: &Text, about: &Value) -> Html {
    html! { @for span in text.spans() { @match span {
        Span::Plain(words) => (cx.filtered(words, about)),
        Span::Code(command) => code.command { (cx.filtered(command, about)) },
    } } }
}
