//! The terminal, the editor and the drain. Their dialogs are part of the shell, where no live update can
//! disturb them.

use std::time::Duration;

use maud::{Html, html};
use serde_json::{Value, json};
use similar::{ChangeTag, TextDiff};

use super::widgets::badge;
use crate::{
    drain::{Drain, Loss, Pod, State},
    edit::{Change, to_yaml},
    format,
    object::{Object as _, Tone},
};

/// After this time, the diff is still correct but may not be the shortest.
const DIFF_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn all() -> Html {
    html! {
        dialog #terminal .tool aria-label="Terminal" closedby="none" {
            div.tool-bar {
                h2 { "Terminal" }
                select #terminal-container aria-label="Container" {}
                p #terminal-state role="status" {}
                button #terminal-restart { "New shell" }
                button #terminal-close { "Close" }
            }
            div #terminal-view .ansi tabindex="-1" {
                div #terminal-cell {} div #terminal-history {} div #terminal-screen {}
                textarea #terminal-input aria-label="Terminal input; Shift-Tab leaves it" autocapitalize="off" autocomplete="off" spellcheck="false" {}
            }
        }
        dialog #editor .tool aria-labelledby="editor-title" closedby="none" {
            div.tool-bar {
                h2 #editor-title {}
                p #editor-position .muted {}
                button #editor-close {}
                button #editor-check { "Review" }
                button #editor-save .primary {}
            }
            div.panes {
                div #editor-source {
                    pre #editor-paint aria-hidden="true" {}
                    textarea #editor-text aria-label="YAML" placeholder="Paste YAML or JSON. Separate objects with ---" wrap="off" autocapitalize="off" spellcheck="false" autofocus {}
                    pre #editor-numbers aria-hidden="true" {}
                }
                div #editor-review role="status" tabindex="0" {}
            }
        }
        dialog #drain aria-labelledby="drain-title" { form {
            h2 #drain-title {}
            div #drain-pods {}
            p #drain-error .bad role="alert" {}
            div.actions { button #drain-close type="button" {} button #drain-start .primary.danger { "Drain" } }
        } }
    }
}

/// Returns what the editor shows after a dry run or a write, and what it offers next.
pub fn review(changes: &[Change]) -> Value {
    let any = |test: fn(&Change) -> bool| changes.iter().any(test);
    let next = if !any(|change| !change.is_saved) {
        "close"
    } else if any(|change| change.failure.is_some() || is_unchanged(change)) {
        "edit"
    } else if any(|change| !change.conflicts.is_empty()) {
        "overwrite"
    } else {
        "save"
    };
    let mut sorted: Vec<_> = changes.iter().collect();
    sorted.sort_by_key(|change| (change.failure.is_none(), change.warnings.is_empty()));
    json!({
        "html": html! { @for one in sorted { (change(one)) } }.into_string(),
        "next": next,
        "subject": match changes { [only] => only.title.clone(), _ => format::count(changes.len(), "object") },
        "receipts": Vec::from_iter(changes.iter().filter_map(|change| change.receipt.as_ref())),
    })
}

fn is_unchanged(change: &Change) -> bool {
    !change.before.is_empty() && change.before == change.after
}

fn change(change: &Change) -> Html {
    let state = match change {
        Change { is_saved: true, .. } => (Tone::Good, "Saved"),
        Change { failure: Some(_), .. } => (Tone::Bad, "Refused"),
        _ if !change.conflicts.is_empty() => (Tone::Bad, "Conflict"),
        _ if change.after.is_empty() => (Tone::Warn, "Not checked"),
        _ if is_unchanged(change) => (Tone::Idle, "No changes"),
        _ => (Tone::Good, "Dry run passed"),
    };
    let diff = TextDiff::configure()
        .timeout(DIFF_TIMEOUT)
        .diff_lines(&change.before, &change.after);
    html! { section {
        p { strong { (change.title) } " " (badge(state)) }
        @if let Some(failure) = &change.failure { p.bad { (failure) } }
        @for warning in &change.warnings { p.warn { (warning) } }
        @for conflict in &change.conflicts {
            p.bad { "Someone else has also changed " code { (conflict.path) } }
            dl.conflict { @for (side, value) in [("Theirs", &conflict.theirs), ("Yours", &conflict.ours)] {
                dt { (side) } dd { pre { (value.as_ref().map_or("(removed)".into(), to_yaml)) } }
            } }
        }
        @for hunk in diff.grouped_ops(3) { pre.diff { @for line in hunk.iter().flat_map(|op| diff.iter_changes(op)) {
            @match line.tag() {
                ChangeTag::Delete => del { (line.value()) },
                ChangeTag::Insert => ins { (line.value()) },
                ChangeTag::Equal => span { (line.value()) },
            }
        } } }
    } }
}

pub fn drain_plan(drain: &Drain) -> Html {
    let consent = |is_kind: fn(&Loss) -> bool, before: &str, noun: &str, after: &str| {
        let of_pod = |pod: &Pod| {
            Vec::from_iter(
                pod.losses
                    .iter()
                    .filter(|loss| is_kind(loss))
                    .map(|loss| pod.consent(loss)),
            )
        };
        let consents = Vec::from_iter(drain.pods.iter().flat_map(of_pod));
        html! { @if !consents.is_empty() {
            label { input type="checkbox" required value=(consents.join(" ")); (before) (format::count(consents.len(), noun)) (after) }
        } }
    };
    html! {
        p.muted { "The node will be cordoned, and its pods evicted as their disruption budgets allow." }
        (drain_pods(drain))
        (consent(|loss| *loss == Loss::EmptyDir, "Delete the emptyDir data of ", "pod", ""))
        (consent(|loss| matches!(loss, Loss::Volume(_)), "Delete ", "volume", " with all data"))
        (consent(|loss| matches!(loss, Loss::UnknownVolume(_)), "Risk the loss of ", "volume", " that cannot be read"))
        (consent(|loss| *loss == Loss::Unmanaged, "Delete ", "pod", " that no controller will replace"))
    }
}

pub fn drain_progress(drain: &Drain) -> Html {
    let count = |test: fn(&&Pod) -> bool| drain.pods.iter().filter(test).count();
    let gone = count(|pod| matches!(pod.state, State::Gone));
    let total = count(|pod| !matches!(pod.state, State::Stays(_)));
    html! {
        p role="status" {
            (gone) " of " (format::count(total, "pod")) " evicted. "
            @if let Some(failure) = &drain.failure { span.bad { "The drain has stopped: " (failure) } }
            @else if !drain.is_over() { span.muted { "Closing this stops the drain, and leaves the node cordoned." } }
            @else if gone < total { span.bad { "The node is cordoned, but not drained." } }
            @else { span.good { "The node is drained." } }
        }
        (drain_pods(drain))
    }
}

fn drain_pods(drain: &Drain) -> Html {
    html! { ul { @for pod in &drain.pods { li {
        @let (tone, state, detail) = match &pod.state {
            State::Stays(reason) => (Tone::Idle, "Stays", *reason),
            State::Planned => (Tone::Warn, "To evict", ""),
            State::Blocked(reason, _) => (Tone::Warn, "Waiting", reason.as_str()),
            State::Terminating => (Tone::Idle, "Terminating", ""),
            State::Gone => (Tone::Good, "Evicted", ""),
            State::Failed(reason) => (Tone::Bad, "Refused", reason.as_str()),
        };
        div.spread { (pod.object.key()) (badge((tone, state))) }
        p.muted { (detail) }
        @for loss in &pod.losses { p.warn { @match loss {
            Loss::EmptyDir => "Its emptyDir data is deleted.",
            Loss::Volume(claim) => { "The volume of claim " (claim) " is deleted once no pod uses it." }
            Loss::UnknownVolume(claim) => { "The volume of claim " (claim) " cannot be read, and may be deleted with the pod." }
            Loss::Unmanaged => "No controller replaces it.",
        } } }
        @for volume in &pod.volumes { p.warn { (volume) } }
    } } } }
}
