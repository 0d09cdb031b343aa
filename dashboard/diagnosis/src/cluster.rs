//! Checks nodes, volume claims, and the control plane.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use skiff_objects::Conditions as _;
use skiff_protocol::{names::local_volume::PROVISIONER, volume::CopyKind};
use skiff_volume_plan::{
    inventory::{Inventory, Remedy, Sight},
    summary::{Summary, claim_status},
};

use super::{Case, Report, Subject, Text, binding, is_recent};
use crate::{
    api::{CLAIMS, NODES, Resource},
    format, health,
    object::{Object as _, Tone},
    remedies,
};

const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const METRICS_POLL: Duration = Duration::from_secs(15);

pub fn nodes(case: &Case, report: &mut Report) {
    for node in case.subjects_of(&NODES) {
        let has_reported = node.object.condition("Ready").is_some();
        if !has_reported && !is_recent(node.object.time("metadata.creationTimestamp")) {
            let why = "No agent has ever reported its state.";
            report.add(node, Tone::Bad, "NotReady", why).remedy = node.remedy("NodeDown");
        }
        for condition in node.object.conditions() {
            let (tone, kind) = match (condition.text("type"), condition.text("status")) {
                ("Ready", "False" | "Unknown") => {
                    report
                        .add(node, Tone::Bad, "NotReady", condition.text("message"))
                        .remedy = node.remedy("NodeDown");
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
            report.add_reported(node, tone, kind, condition);
        }
    }
}

/// Notes a condition that limits a node. That of missing cgroups is left to the pods' events, unless the user
/// has asked about the node.
fn note_limit(case: &Case, node: &Subject, condition: &Value, report: &mut Report) {
    let is_root = case.root.is_some_and(|root| root.resource == NODES);
    let advice = match condition.text("type") {
        "CgroupLimits" if is_root => node.remedy("LimitsNotEnforced"),
        "CgroupLimits" => return,
        other => node.remedy(other),
    };
    let title = Text::from(format!("{}: ", node.title(0)));
    report.note(title + Text::marked(condition.text("message")) + ". " + advice);
}

pub fn claims(case: &Case, report: &mut Report) {
    for claim in case.subjects_of(&CLAIMS) {
        let phase = claim.object.text("status.phase");
        if phase == "Pending" {
            pending(case, claim, report);
        } else if phase == "Lost" {
            report.add(claim, Tone::Bad, phase, "Its volume is gone.");
        }
        for kind in ["ControllerResizeError", "NodeResizeError"] {
            if let Some(condition) = claim.object.condition_if(kind, "True") {
                report.add_reported(claim, Tone::Warn, kind, condition);
            }
        }
        volume(case, claim, report);
    }
}

/// Reports a pending claim, unless it waits for its first pod or for the data of its source.
fn pending(case: &Case, claim: &Subject, report: &mut Report) {
    let object = &*claim.object;
    let provisioner = object.at("metadata.annotations")[STORAGE_PROVISIONER].as_str();
    let needs_volume =
        object.text("spec.storageClassName").is_empty() || !object.text("spec.volumeName").is_empty();
    let is_new = !case.is_root(object) && is_recent(object.time("metadata.creationTimestamp"));
    let (reason, why) = match (case.evidence.warning(object), provisioner) {
        (Some(event), _) => {
            let reason = event.text("reason");
            (
                reason.to_owned(),
                remedies::message(reason, event.text("message")),
            )
        }
        (None, _) if is_new => return,
        (None, _) if needs_volume => ("FailedBinding".into(), "No PersistentVolume fits it.".into()),
        (None, Some(name)) if name != PROVISIONER && !object.at("spec.dataSource").is_object() => {
            let why = format!("The provisioner {name} has not created its volume.");
            ("ExternalProvisioning".into(), why.into())
        }
        (None, Some(name)) => {
            report.note(format!(
                "{} waits for {name} to provide its volume.",
                claim.title(0)
            ));
            return;
        }
        (None, None) if case.is_root(object) => {
            report.note("It gets its volume when a pod uses it.");
            return;
        }
        (None, None) => return,
    };
    let mismatches = binding::volume_mismatches(case, object);
    let problem = report.add(claim, Tone::Warn, "Pending", why);
    problem.remedy = claim.remedy(if mismatches.is_empty() {
        &reason
    } else {
        "FailedBinding"
    });
    problem.related.extend(mismatches.into_iter().map(Text::from));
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
    let inventory = Inventory::new(&status, Sight::Records);
    let name = claim.object.key();
    for problem in Summary::new(&inventory, &name, Timestamp::now()).problems {
        match (problem.reason, inventory.verdict().remedy) {
            ("VolumeNodeDown", Remedy::Recover(copy)) if copy.kind == CopyKind::Standby => {
                let why = format!(
                    "Its volume is on node {}, which is not ready. A standby copy on {} is {} old: \
                     `skiff volume failover {name}` puts it in use.",
                    status.owner,
                    copy.node,
                    format::age(Some(copy.time))
                );
                report.add(claim, Tone::Bad, "FailoverAvailable", Text::marked(&why));
            }
            (reason @ ("VolumeNodeDown" | "VolumeMissing"), _) => {
                report.add(claim, Tone::Bad, reason, Text::marked(&problem.message));
            }
            (reason, _) => {
                report.add(claim, Tone::Warn, reason, Text::marked(&problem.message));
            }
        }
    }
}

/// Checks the cluster's health, and the metrics of the server that answers. A server has those of a restore
/// and of manifests only if it uses them.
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
        .read("manifests and restores from /metrics", gauges)
        .unwrap_or_default();
    let subject = Subject {
        resource: Resource::new("", ""),
        kind: "Control plane".into(),
        object: json!({}).into(),
    };
    manifests(case, &subject, &gauges, report);
    restore(&subject, &gauges, report);
    health::check(case, &subject, report);
}

fn manifests(case: &Case, subject: &Subject, gauges: &Value, report: &mut Report) {
    let known = case.evidence.cache.manifest_errors.as_ref().map(|read| read());
    let mut errors = Vec::from_iter(known.into_iter().flatten().map(Text::from));
    if case.evidence.cache.manifest_errors.is_none() && gauges.int("manifests_errors") > 0 {
        let count = format::count(gauges.int("manifests_errors") as usize, "error");
        let template = "The manifests folder has {count}, which `skiff status` on the server lists.";
        errors.push(Text::fill(template, &[("count", &count)]));
    }
    for error in errors {
        report.add(subject, Tone::Bad, "ManifestsFailed", error);
    }
}

fn restore(subject: &Subject, gauges: &Value, report: &mut Report) {
    if gauges.int("backup_awaits_confirmation") > 0 {
        let why = "The restored cluster waits to be confirmed as the original's successor. Until then it writes nothing \
                   to the original's backups or audit log, orders no certificates, and announces no virtual IP or \
                   pool address.";
        report.add(subject, Tone::Warn, "RestoreUnconfirmed", why);
    }
}
