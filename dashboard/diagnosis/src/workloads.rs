//! Checks for the failures that controllers report about their objects.

use serde_json::Value;
use skiff_objects::Conditions as _;

use super::{Case, Report, Subject, Text, scope};
use crate::{
    api::SERVICES,
    cache::Lookup,
    object::{Object as _, Tone, is_asleep},
};

pub fn check(case: &Case, report: &mut Report) {
    for subject in &case.subjects {
        let object = &*subject.object;
        report.notes.extend(hold_back_note(case, subject).map(Into::into));
        let (tone, conditions): (_, &[_]) = match (&*subject.resource.group, &*subject.kind) {
            _ if is_asleep(object) => {
                if case.is_root(object) {
                    report.note("It is asleep. The next connection to its Service wakes it.");
                }
                continue;
            }
            ("apps", _) | ("", "ReplicationController") => {
                (Tone::Bad, &[("ReplicaFailure", "True"), ("Progressing", "False")])
            }
            scope::API_SERVICE => {
                if let Some(found) = object.condition_if("Available", "False") {
                    report.add(subject, Tone::Bad, "APIUnavailable", found.text("message"));
                }
                continue;
            }
            ("batch", "Job") => (Tone::Bad, &[("Failed", "True")]),
            ("autoscaling", _) => (
                Tone::Warn,
                &[("AbleToScale", "False"), ("ScalingActive", "False")],
            ),
            _ => continue,
        };
        for found in conditions
            .iter()
            .filter_map(|(kind, status)| object.condition_if(kind, status))
        {
            // An autoscaler is paused on purpose while its target is scaled to zero.
            if found["reason"] != "ScalingDisabled" && !target_sleeps(case, object) {
                report.add(subject, tone, found.text("reason"), found.text("message"));
            }
        }
        // These kinds have no condition for a pod that was refused.
        if matches!(&*subject.kind, "StatefulSet" | "DaemonSet" | "Job")
            && lacks_pods(subject)
            && let Some(event) = case
                .evidence
                .warning_that(object, |event| event["reason"] == "FailedCreate")
        {
            report.add_reported(subject, Tone::Bad, "FailedCreate", &event);
        }
    }
}

/// Whether a workload has created fewer pods than it should.
pub fn lacks_pods(subject: &Subject) -> bool {
    let object = &*subject.object;
    match (&*subject.resource.group, &*subject.kind) {
        ("apps", "Deployment" | "StatefulSet") => object.int("status.replicas") < object.int("spec.replicas"),
        ("apps", "DaemonSet") => {
            object.int("status.currentNumberScheduled") < object.int("status.desiredNumberScheduled")
        }
        ("batch", "Job") => object.int("status.active") == 0 && object.items("status.conditions").is_empty(),
        _ => false,
    }
}

/// Returns a note if a workload's own settings hold it back. They may be meant.
fn hold_back_note(case: &Case, subject: &Subject) -> Option<Text> {
    let object = &*subject.object;
    let title = subject.title(0);
    match (&*subject.resource.group, &*subject.kind) {
        ("apps", "Deployment") if object.is("spec.paused") => Some(subject.fill(
            "{title} is paused, so changes do not roll out. Run `kubectl rollout resume {object} -n {namespace}`.",
            &[("title", &title)],
        )),
        ("batch", _) if object.is("spec.suspend") => Some(format!(
            "{title} is suspended, so it starts no pods. Set suspend to false."
        ).into()),
        ("policy", "PodDisruptionBudget") => {
            let expected = object.int("status.expectedPods");
            (expected > 0 && object.int("status.desiredHealthy") >= expected).then(|| {
                format!("{title} needs all of its pods, so it blocks every drain. Lower minAvailable, or add a replica.").into()
            })
        }
        ("apps", "StatefulSet") => {
            let name = object
                .at("spec.serviceName")
                .as_str()
                .filter(|name| !name.is_empty())?;
            let services = case.evidence.list(&SERVICES, object.namespace())?;
            let is_missing = services.get(object.namespace(), name).is_none();
            is_missing.then(|| {
                format!(
                    "{title} names the Service {name}, which does not exist, so its pods have no DNS names."
                ).into()
            })
        }
        _ => None,
    }
}

fn target_sleeps(case: &Case, autoscaler: &Value) -> bool {
    let (kind, name) = scope::scale_target(autoscaler);
    if kind.0 != "apps" {
        return false;
    }
    let targets = case
        .evidence
        .find(kind, autoscaler.namespace(), Lookup::Named(name));
    targets.iter().any(|target| is_asleep(&target.object))
}
