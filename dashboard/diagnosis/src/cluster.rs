//! Checks nodes, volume claims, stuck deletions and the backups of the control plane.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use skiff_volume_plan::summary::{Summary, claim_status};

use super::{Case, Report, Subject, is_recent};
use crate::{
    api::{CLAIMS, NODES, Resource},
    format,
    object::{Object as _, Tone, plain},
};

const METRICS_POLL: Duration = Duration::from_secs(60);
/// A backup is late only after this time, which its upload may take.
const BACKUP_GRACE: SignedDuration = SignedDuration::from_hours(1);

pub fn nodes(case: &Case, report: &mut Report) {
    for node in case.of(&NODES) {
        for condition in node.object.items("status.conditions") {
            let (tone, reason) = match (condition.text("type"), condition["status"] == "True") {
                ("Ready", false) => (Tone::Bad, "NotReady"),
                (kind, true) if kind.ends_with("Pressure") || kind == "NetworkUnavailable" => {
                    (Tone::Warn, kind)
                }
                _ => continue,
            };
            report.add(node, tone, reason, condition.text("message"));
        }
    }
}

pub fn claims(case: &Case, report: &mut Report) {
    for claim in case.of(&CLAIMS) {
        let phase = claim.object.text("status.phase");
        // Without a warning, a pending claim is waiting for its first pod.
        if phase == "Pending"
            && let Some(event) = case.evidence.warning(&claim.object)
        {
            report.add(claim, Tone::Warn, phase, event.text("message"));
        } else if phase == "Lost" {
            report.add(claim, Tone::Bad, phase, "Its volume is gone.");
        }
        let status = claim_status(&claim.object);
        for problem in Summary::of(&status, &claim.object.key(), Timestamp::now()).problems {
            report.add(claim, Tone::Warn, problem.reason, problem.message);
        }
    }
}

pub fn deletions(case: &Case, report: &mut Report) {
    case.subjects.iter().for_each(|subject| deletion(subject, report));
}

pub fn deletion(subject: &Subject, report: &mut Report) {
    let (object, due) = (&subject.object, subject.object.time("metadata.deletionTimestamp"));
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

/// Checks the scheduled backups of the server that answers. A server without scheduled backups has no such metrics.
pub fn backups(case: &Case, report: &mut Report) {
    if case.root.is_some() {
        return;
    }
    let gauges = case.evidence.cache.excerpt("/metrics", "", METRICS_POLL, |text| {
        let samples = text
            .lines()
            .filter_map(|line| line.strip_prefix("skiff_backup_")?.split_once(' '));
        Some(Value::from_iter(
            samples.map(|(name, value)| (name, value.parse::<i64>().ok())),
        ))
    });
    let gauges = case
        .evidence
        .read("cluster backups from /metrics", gauges)
        .unwrap_or_default();
    let time = |name| {
        Timestamp::from_second(gauges.int(name))
            .ok()
            .filter(|time| !time.is_zero())
    };
    let (reason, what) = match time("due_timestamp_seconds") {
        _ if gauges.int("failed") > 0 => ("BackupFailed", "failed".to_owned()),
        Some(due) if Timestamp::now().duration_since(due) > BACKUP_GRACE => {
            ("BackupLate", format!("was due {} ago", format::age(Some(due))))
        }
        _ => return,
    };
    let last = match time("last_success_timestamp_seconds") {
        None => "none has succeeded".to_owned(),
        last => format!("the last good one is {} old", format::age(last)),
    };
    let subject = Subject {
        resource: Resource::new("", ""),
        kind: "Control plane".into(),
        object: json!({}).into(),
    };
    let why = format!("A scheduled backup {what}, and {last}. Run `skiff status` on the server.");
    report.add(&subject, Tone::Warn, reason, why);
}
