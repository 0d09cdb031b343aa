//! The revisions of a workload, as `kubectl rollout history` lists them.

use std::cmp::Reverse;

use maud::{Html, html};
use serde_json::Value;

use super::{
    Context,
    table::Table,
    widgets::{self, badge},
    workload::{Kind, Workload, images},
};
use crate::{
    api::{REPLICA_SETS, REVISIONS},
    object::{Object as _, Tone, plain},
};

fn number(revision: &Value) -> i64 {
    let annotation = revision.at("metadata.annotations")["deployment.kubernetes.io/revision"].as_str();
    revision["revision"]
        .as_i64()
        .or_else(|| annotation?.parse().ok())
        .unwrap_or_default()
}

pub fn table(cx: &Context, workload: Workload) -> Html {
    let owner = workload.object;
    let is_deployment = workload.kind == Kind::Deployment;
    let (resource, template) = if is_deployment {
        (&REPLICA_SETS, "spec.template")
    } else {
        (&REVISIONS, "data.spec.template")
    };
    let history = cx.list_in(resource, owner.namespace(), "");
    let mut rows = Vec::from_iter(workload.children(&history.data));
    rows.sort_by_key(|revision| Reverse(number(revision)));
    let current = rows.first().map_or("", |revision| revision.uid());
    let may_roll_back = cx.may("patch", workload.resource, "", owner.namespace(), owner.name());
    let action = |revision: &Value| {
        html! {
            @if revision.uid() == current { (badge((Tone::Good, "Current"))) } @else if may_roll_back {
                button data-key=(revision.uid()) data-verb="rollback" data-revision=(revision.name()) data-uid=(owner.uid())
                    data-question={ "Roll " (owner.name()) " back to revision " (number(revision)) "?" }
                    data-consequence="Its pods are replaced with pods of that revision's template." { "Roll back" }
            }
        }
    };
    let table = Table::<&Value>::section(cx, "revisions")
        .text("Revision", |revision| number(revision).to_string())
        .by_text(
            "Name",
            |revision| revision.name().into(),
            |revision| cx.link_to(resource, revision),
        )
        .by_text(
            "Images",
            |revision| images(revision.at(template)).into_string(),
            |revision| images(revision.at(template)),
        )
        .when(is_deployment, |table| {
            table.text("Ready", |revision| {
                format!(
                    "{}/{}",
                    revision.int("status.readyReplicas"),
                    revision.int("spec.replicas")
                )
            })
        })
        .message("Change cause", |revision| {
            plain(&revision.at("metadata.annotations")["kubernetes.io/change-cause"])
        })
        .since("Age", |revision| revision.time("metadata.creationTimestamp"))
        .by_text(
            "State",
            |revision| (revision.uid() != current).to_string(),
            action,
        );
    widgets::unavailable(&history).unwrap_or_else(|| table.render(rows, "revisions"))
}
