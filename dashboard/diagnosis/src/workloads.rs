//! Checks for the failures that controllers report about their objects.

use serde_json::Value;

use super::{Case, Report, Subject, scope};
use crate::{
    api::SERVICES,
    object::{GATEWAY_GROUP, Object as _, Tone, is_asleep},
};

pub fn check(case: &Case, report: &mut Report) {
    for subject in &case.subjects {
        let object = &*subject.object;
        report.notes.extend(hold_back_note(case, subject));
        let (tone, conditions): (_, &[_]) = match (&*subject.resource.group, &*subject.kind) {
            _ if is_asleep(object) => {
                if case.root.is_some_and(|root| root.object.uid() == object.uid()) {
                    report
                        .notes
                        .push("It is asleep. The next connection to its Service wakes it.".into());
                }
                continue;
            }
            ("apps", _) | ("", "ReplicationController") => {
                (Tone::Bad, &[("ReplicaFailure", "True"), ("Progressing", "False")])
            }
            scope::API_SERVICE => {
                if let Some(found) = object.condition("Available", "False") {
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
            .filter_map(|(kind, status)| object.condition(kind, status))
        {
            // An autoscaler is paused on purpose while its target is scaled to zero.
            if found["reason"] != "ScalingDisabled" && !target_sleeps(case, object) {
                report.add(subject, tone, found.text("reason"), found.text("message"));
            }
        }
        // These kinds have no condition for a pod that was refused.
        let lacks_pods = match &*subject.kind {
            "StatefulSet" => object.int("status.replicas") < object.int("spec.replicas"),
            "DaemonSet" => {
                object.int("status.currentNumberScheduled") < object.int("status.desiredNumberScheduled")
            }
            "Job" => object.int("status.active") == 0 && object.items("status.conditions").is_empty(),
            _ => false,
        };
        if lacks_pods
            && let Some(event) = case.evidence.warning(object)
            && event["reason"] == "FailedCreate"
        {
            report.add(subject, Tone::Bad, "FailedCreate", event.text("message"));
        }
    }
}

/// Returns a note if a workload's own settings hold it back. They may be meant.
fn hold_back_note(case: &Case, subject: &Subject) -> Option<String> {
    let object = &*subject.object;
    let title = subject.title(0);
    match (&*subject.resource.group, &*subject.kind) {
        ("apps", "Deployment") if object.is("spec.paused") => Some(format!(
            "{title} is paused, so changes do not roll out. Run `kubectl rollout resume`."
        )),
        ("batch", _) if object.is("spec.suspend") => Some(format!(
            "{title} is suspended, so it starts no pods. Set suspend to false."
        )),
        ("policy", "PodDisruptionBudget") => {
            let expected = object.int("status.expectedPods");
            (expected > 0 && object.int("status.desiredHealthy") >= expected).then(|| {
                format!("{title} needs all of its pods, so it blocks every drain. Lower minAvailable, or add a replica.")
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
                )
            })
        }
        _ => None,
    }
}

fn target_sleeps(case: &Case, autoscaler: &Value) -> bool {
    let (kind, name) = scope::scale_target(autoscaler);
    let sleeps = |target: &Value| target.name() == name && is_asleep(target);
    kind.0 == "apps"
        && !case
            .evidence
            .find(kind, autoscaler.namespace(), sleeps)
            .is_empty()
}

/// Checks the conventional conditions of the kinds that have no check of their own.
pub fn custom(case: &Case, report: &mut Report) {
    if let Some(root) = case.root.filter(|root| {
        root.resource.group.contains('.')
            && ![GATEWAY_GROUP, scope::API_SERVICE.0].contains(&&*root.resource.group)
    }) && let Some(found) = ["Ready", "Available", "NamesAccepted", "Established"]
        .iter()
        .find_map(|kind| root.object.condition(kind, "False"))
    {
        report.add(root, Tone::Warn, found.text("reason"), found.text("message"));
    }
}
