//! Examines the kinds that have no check of their own, such as custom resources.

use std::{sync::Arc, time::Duration};

use serde_json::{Value, json};
use skiff_objects::Conditions as _;

use super::{Case, Report, Subject, evidence::Evidence, is_recent, scope};
use crate::{
    api::Resource,
    cache::{Kind, SurveyPlan},
    format,
    object::{GATEWAY_GROUP, Object as _, Tone},
    remedies::{self, GENERAL},
};

const SURVEY_POLL: Duration = Duration::from_secs(30);
const SNAPSHOT_GROUP: &str = "snapshot.storage.k8s.io";
/// The conditions that by convention say whether an object works.
const CONDITIONS: [&str; 4] = ["Ready", "Available", "NamesAccepted", "Established"];

static SUSPECTS: SurveyPlan<Subject> = SurveyPlan {
    covers: |kind| !scope::is_listed((&kind.resource.group, &kind.name)),
    needs_content: |kind| kind.resource.is_custom() || kind.resource.group == SNAPSHOT_GROUP,
    keep: suspect,
    max_objects: 25_000,
    max_entries: 500,
};

/// Returns the objects of the kinds that are not watched, if they are being deleted or report a failure.
pub fn suspects(evidence: &Evidence, namespace: &str) -> Vec<Subject> {
    let cache = evidence.cache;
    let fetch = |api, namespace| SUSPECTS.fetch(api, namespace);
    let survey = cache.poll(&cache.suspects, namespace, "", SURVEY_POLL, fetch);
    let survey = evidence.read("other kinds", survey).unwrap_or_default();
    if !survey.incomplete.is_empty() {
        evidence.skip(&format::some_of(&survey.incomplete), "unavailable or too many");
    }
    // The roles `view` and `edit` lack built-in kinds such as Roles, which matter only if they hold a
    // namespace.
    let is_being_deleted = || {
        let own = evidence.fetch(scope::NAMESPACE, "", namespace);
        own.is_some_and(|own| own.object.is_deleting())
    };
    if survey.hides_custom_kind || !survey.forbidden.is_empty() && is_being_deleted() {
        evidence.skip(&format::some_of(&survey.forbidden), "forbidden");
    }
    survey.entries.clone()
}

/// Keeps only the fields that the checks read, because the annotations of a Secret may repeat its data.
fn suspect(kind: &Arc<Kind>, object: &Value) -> Option<Subject> {
    let fault = failed_condition(object);
    let error = object.at("status.error");
    let has_failed = fault.is_some() || kind.resource.group == SNAPSHOT_GROUP && error.is_object();
    if !object.is_deleting() && !has_failed {
        return None;
    }
    let fields = [
        "name",
        "namespace",
        "uid",
        "resourceVersion",
        "deletionTimestamp",
        "finalizers",
    ];
    let metadata = Value::from_iter(fields.map(|field| (field, object["metadata"][field].clone())));
    let status = json!({"conditions": Vec::from_iter(fault), "error": error});
    Some(Subject {
        resource: kind.resource.clone(),
        kind: kind.name.clone(),
        object: json!({"metadata": metadata, "status": status}).into(),
    })
}

fn failed_condition(object: &Value) -> Option<&Value> {
    CONDITIONS
        .iter()
        .find_map(|kind| object.condition_if(kind, "False"))
}

fn has_own_check(subject: &Subject) -> bool {
    let kind = (&*subject.resource.group, &*subject.kind);
    scope::is_listed(kind)
        || kind.0 == GATEWAY_GROUP
        || matches!(kind, ("apps", "ReplicaSet") | ("", "ReplicationController"))
}

pub fn check(case: &Case, report: &mut Report) {
    for subject in case.subjects.iter().filter(|subject| !has_own_check(subject)) {
        let object = &*subject.object;
        let is_root = case.is_root(object);
        if let Some(found) = failed_condition(object) {
            if is_root || !is_recent(found.time("lastTransitionTime")) {
                // The reason is another program's, so a remedy for a reason of the same name does not apply.
                let problem = report.add(subject, Tone::Warn, found.text("reason"), found.text("message"));
                problem.advise(GENERAL, &[]);
            }
        } else if subject.resource.group == SNAPSHOT_GROUP && object.at("status.error").is_object() {
            let why = remedies::message("SnapshotFailed", object.text("status.error.message"));
            report.add(subject, Tone::Warn, "SnapshotFailed", why);
        } else if is_volume(&subject.resource) && object.at("status.phase") == "Failed" {
            report.add(
                subject,
                Tone::Warn,
                "VolumeFailedDelete",
                object.text("status.message"),
            );
        } else if is_root && !is_known_to_work(subject) {
            let what = format!("the state of {}", subject.title(0));
            case.evidence
                .skip(&what, "it has no condition that says whether it works");
        }
    }
}

fn is_volume(resource: &Resource) -> bool {
    resource.group.is_empty() && resource.plural == "persistentvolumes"
}

/// Whether an object without a failure says that it works, or is mere data, as a ConfigMap is. A custom
/// resource without a status may lack its operator.
fn is_known_to_work(subject: &Subject) -> bool {
    let object = &*subject.object;
    let is_data = !subject.resource.is_custom()
        && subject.resource.group != SNAPSHOT_GROUP
        && object.entries("status").next().is_none();
    is_data
        || is_volume(&subject.resource)
        || object.is("status.readyToUse")
        || CONDITIONS.iter().any(|kind| object.has_condition(kind, "True"))
}
