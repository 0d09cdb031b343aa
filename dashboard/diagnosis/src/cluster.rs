//! Checks nodes, volume claims, stuck deletions and the backups and the manifests folder of the control
//! plane.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use skiff_protocol::volume::CopyKind;
use skiff_volume_plan::{
    inventory::{Inventory, Remedy, Sight},
    summary::{Summary, claim_status},
};

use super::{Case, Report, Subject, binding, is_recent};
use crate::{
    api::{CLAIMS, NODES, Resource},
    format,
    object::{Object as _, Tone, plain},
    remedies::remedy,
};

const METRICS_POLL: Duration = Duration::from_secs(15);
/// A backup is late only after this time, which its upload may take.
const BACKUP_GRACE: SignedDuration = SignedDuration::from_hours(1);

pub fn nodes(case: &Case, report: &mut Report) {
    for node in case.of(&NODES) {
        for condition in node.object.items("status.conditions") {
            let (tone, kind) = match (condition.text("type"), condition.text("status")) {
                ("Ready", "False" | "Unknown") => {
                    report
                        .add(node, Tone::Bad, "NotReady", condition.text("message"))
                        .remedy = remedy("NodeDown");
                    continue;
                }
                (kind @ ("NodeEgress" | "NodeTunnel"), "False") => (Tone::Bad, kind),
                (kind @ ("NetworkUnavailable" | "NetworkOverlap"), "True") => (Tone::Warn, kind),
                (kind, "True") if kind.ends_with("Pressure") => (Tone::Warn, kind),
                // Pods work without limits, and behind a firewall that may let their packets pass.
                ("CgroupLimits", "False") | ("NodeEgress", "Unknown") => {
                    note_limit(case, node, condition, report);
                    continue;
                }
                _ => continue,
            };
            report.add(node, tone, kind, condition.text("message"));
        }
    }
}

/// Notes a condition that limits a node. That of missing cgroups is left to the pods' events, unless the user
/// has asked about the node.
fn note_limit(case: &Case, node: &Subject, condition: &Value, report: &mut Report) {
    let is_root = case.root.is_some_and(|root| root.resource == NODES);
    let advice = match condition.text("type") {
        "CgroupLimits" if is_root => remedy("LimitsNotEnforced"),
        "CgroupLimits" => return,
        other => remedy(other),
    };
    report.notes.push(format!(
        "{}: {}. {advice}",
        node.title(0),
        condition.text("message")
    ));
}

pub fn claims(case: &Case, report: &mut Report) {
    for claim in case.of(&CLAIMS) {
        let phase = claim.object.text("status.phase");
        // Without a warning, a pending claim is waiting for its first pod.
        if phase == "Pending"
            && let Some(event) = case.evidence.warning(&claim.object)
        {
            let problem = report.add(claim, Tone::Warn, phase, event.text("message"));
            problem.related = binding::volume_mismatches(case, &claim.object);
            problem.remedy = match problem.related.is_empty() {
                true => remedy(event.text("reason")),
                false => remedy("FailedBinding"),
            };
        } else if phase == "Lost" {
            report.add(claim, Tone::Bad, phase, "Its volume is gone.");
        }
        for kind in ["ControllerResizeError", "NodeResizeError"] {
            if let Some(condition) = claim.object.condition(kind, "True") {
                report.add(claim, Tone::Warn, kind, condition.text("message"));
            }
        }
        volume(case, claim, report);
    }
}

/// Reports the verdict on a claim's data, and the other problems of its copies.
fn volume(case: &Case, claim: &Subject, report: &mut Report) {
    let mut status = claim_status(&claim.object);
    // The Nodes may be newer than the controller's copy of the status.
    if !status.owner.is_empty()
        && claim.object.at("status.phase") == "Bound"
        && let Some(nodes) = case.evidence.read("nodes", case.evidence.cache.nodes())
    {
        status.note_nodes(|name| nodes.get("", name).map(|node| node.is_ready()));
    }
    let inventory = Inventory::of(&status, Sight::Records);
    let name = claim.object.key();
    for problem in Summary::of(&inventory, &name, Timestamp::now()).problems {
        match (problem.reason, inventory.verdict().remedy) {
            ("VolumeNodeDown", Remedy::Recover(copy)) if copy.kind == CopyKind::Standby => {
                let why = format!(
                    "Its volume is on node {}, which is not ready. A standby copy on {} is {} old: \
                     `skiff volume failover {name}` puts it in use.",
                    status.owner,
                    copy.node,
                    format::age(Some(copy.time))
                );
                report.add(claim, Tone::Bad, "FailoverAvailable", why);
            }
            (reason @ ("VolumeNodeDown" | "VolumeMissing"), _) => {
                report.add(claim, Tone::Bad, reason, problem.message);
            }
            (reason, _) => {
                report.add(claim, Tone::Warn, reason, problem.message);
            }
        }
    }
}

pub fn deletions(case: &Case, report: &mut Report) {
    case.subjects.iter().for_each(|subject| deletion(subject, report));
}

pub fn deletion(subject: &Subject, report: &mut Report) {
    let object = &subject.object;
    let due = subject.object.time("metadata.deletionTimestamp");
    if due.is_none() || is_recent(due) {
        return;
    }
    let finalizers = Vec::from_iter(object.items("metadata.finalizers").iter().map(plain)).join(", ");
    let cause = match object.condition("NamespaceContentRemaining", "True") {
        Some(condition) => condition.text("message").into(),
        None if !finalizers.is_empty() => format!("Its finalizers: {finalizers}."),
        None if subject.kind == "Pod" => "Its node has not confirmed that it stopped.".into(),
        None => String::new(),
    };
    let why = format!("Its deletion was due {} ago. {cause}", format::age(due));
    report.add(subject, Tone::Warn, "Terminating", why);
}

/// Checks the metrics of the server that answers. A server has those of backups and manifests only if it uses
/// them.
pub fn control_plane(case: &Case, report: &mut Report) {
    if case.root.is_some() {
        return;
    }
    let gauges = case.evidence.cache.excerpt("/metrics", "", METRICS_POLL, |text| {
        let samples = text
            .lines()
            .filter_map(|line| line.strip_prefix("skiff_")?.split_once(' '));
        let wanted =
            samples.filter(|(name, _)| name.starts_with("backup_") || name.starts_with("manifests_"));
        Some(Value::from_iter(
            wanted.map(|(name, value)| (name, value.parse::<i64>().ok())),
        ))
    });
    let gauges = case
        .evidence
        .read("cluster backups from /metrics", gauges)
        .unwrap_or_default();
    let subject = Subject {
        resource: Resource::new("", ""),
        kind: "Control plane".into(),
        object: json!({}).into(),
    };
    manifests(case, &subject, &gauges, report);
    backups(&subject, &gauges, report);
}

fn manifests(case: &Case, subject: &Subject, gauges: &Value, report: &mut Report) {
    let mut errors = case
        .evidence
        .cache
        .manifest_errors
        .as_ref()
        .map(|read| read())
        .unwrap_or_default();
    if case.evidence.cache.manifest_errors.is_none() && gauges.int("manifests_errors") > 0 {
        let count = format::count(gauges.int("manifests_errors") as usize, "error");
        errors.push(format!(
            "The manifests folder has {count}, which `skiff status` on the server lists."
        ));
    }
    for error in errors {
        report.add(subject, Tone::Bad, "ManifestsFailed", error);
    }
}

fn backups(subject: &Subject, gauges: &Value, report: &mut Report) {
    let time = |name| {
        Timestamp::from_second(gauges.int(name))
            .ok()
            .filter(|time| !time.is_zero())
    };
    let (reason, what) = match time("backup_due_timestamp_seconds") {
        _ if gauges.int("backup_failed") > 0 => ("BackupFailed", "failed".to_owned()),
        Some(due) if Timestamp::now().duration_since(due) > BACKUP_GRACE => {
            ("BackupLate", format!("was due {} ago", format::age(Some(due))))
        }
        _ => return,
    };
    let last = match time("backup_last_success_timestamp_seconds") {
        None => "none has succeeded".to_owned(),
        last => format!("the last good one is {} old", format::age(last)),
    };
    let why = format!("A scheduled backup {what}, and {last}. Run `skiff status` on the server.");
    report.add(subject, Tone::Warn, reason, why);
}
