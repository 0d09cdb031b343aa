//! Checks for objects and namespaces whose deletion does not end.

use std::collections::HashMap;

use serde_json::{Value, json};
use skiff_objects::{Conditions as _, PodFacts as _};

use super::{Case, Report, Subject, Text, is_recent};
use crate::{
    api::{CLAIMS, NAMESPACES, PODS},
    format,
    object::{Object as _, Tone, claim_users, plain},
};

/// The conditions with which a namespace says that its controller fails.
const FAILURES: [&str; 3] = [
    "NamespaceDeletionDiscoveryFailure",
    "NamespaceDeletionGroupVersionParsingFailure",
    "NamespaceDeletionContentFailure",
];
/// The conditions with which a namespace counts what is left in it.
const REMAINDERS: [&str; 2] = ["NamespaceContentRemaining", "NamespaceFinalizersRemaining"];

pub fn check(case: &Case, report: &mut Report) {
    let mut groups = HashMap::<_, usize>::new();
    let deleting = || {
        case.subjects
            .iter()
            .filter(|subject| subject.object.is_deleting())
    };
    let mut holders = HashMap::<_, Vec<_>>::new();
    for subject in deleting() {
        holders
            .entry(subject.object.namespace())
            .or_default()
            .push(subject);
    }
    for subject in deleting() {
        let object = &*subject.object;
        if subject.resource == NAMESPACES {
            let holders = holders.remove(object.name()).unwrap_or_default();
            namespace(case, subject, holders, report);
            continue;
        }
        if !is_overdue(object) {
            if case.is_root(object) {
                note(subject, report);
            }
            continue;
        }
        let finalizers = finalizers(object).join(", ");
        let cause = match &*finalizers {
            "" if subject.resource == PODS => "Its node has not confirmed that it stopped.".into(),
            "" => String::new(),
            _ => format!("Its finalizers: {finalizers}."),
        };
        let key = (&subject.kind, object.namespace(), object.node_name(), finalizers);
        if let Some(first) = groups.get(&key) {
            report.problems[*first].others += 1;
            continue;
        }
        groups.insert(key, report.problems.len());
        report
            .add(subject, Tone::Warn, "Terminating", explain(object, &cause))
            .remedy = release(case, subject);
    }
}

fn is_overdue(object: &Value) -> bool {
    !is_recent(object.time("metadata.deletionTimestamp"))
}

fn note(subject: &Subject, report: &mut Report) {
    report.note(format!("{} is being deleted.", subject.title(0)));
}

fn explain(object: &Value, cause: &str) -> String {
    let age = format::age(object.time("metadata.deletionTimestamp"));
    format!("Its deletion was due {age} ago. {cause}")
}

fn finalizers(object: &Value) -> Vec<String> {
    object.items("metadata.finalizers").iter().map(plain).collect()
}

/// Reports a namespace with the objects that hold it. If those cannot be read, its conditions still name
/// their kinds and finalizers.
fn namespace(case: &Case, subject: &Subject, mut holders: Vec<&Subject>, report: &mut Report) {
    let object = &*subject.object;
    let is_stopping = |holder: &&Subject| holder.resource == PODS && !is_overdue(&holder.object);
    // The rest of a namespace is deleted only after its pods, which may have a long grace period.
    if !is_overdue(object) || !holders.is_empty() && holders.iter().all(is_stopping) {
        note(subject, report);
        return;
    }
    // An object with only Kubernetes' own finalizers usually waits for one of the others.
    holders.sort_by_cached_key(|holder| {
        let is_secondary = finalizers(&holder.object).iter().all(|name| is_built_in(name));
        (is_stopping(holder), is_secondary)
    });
    let messages = |kinds: &[&str]| {
        let conditions = kinds.iter().filter_map(|kind| object.condition_if(kind, "True"));
        Vec::from_iter(conditions.map(|condition| format!("{}.", condition.text("message"))))
    };
    let failures = messages(&FAILURES);
    let mut causes = if holders.is_empty() {
        messages(&REMAINDERS)
    } else {
        let names = Vec::from_iter(holders.iter().map(|holder| describe(holder)));
        vec![format!("It is held by {}.", format::some_of(&names))]
    };
    causes.extend(failures.iter().cloned());
    let has_content = !causes.is_empty();
    let mut own = finalizers(object);
    own.extend(
        object
            .items("spec.finalizers")
            .iter()
            .map(plain)
            .filter(|name| name != "kubernetes"),
    );
    if !own.is_empty() {
        causes.push(format!("Its finalizers: {}.", own.join(", ")));
    }
    let problem = report.add(
        subject,
        Tone::Warn,
        "Terminating",
        explain(object, &causes.join(" ")),
    );
    if let Some(holder) = holders.first() {
        problem.remedy = release(case, holder);
    } else if !failures.is_empty() {
        problem.advise(
            "Start the webhook or API server of the kind that the message names.",
            &[],
        );
    } else if !has_content {
        problem.remedy = release(case, subject);
    }
}

fn describe(holder: &Subject) -> String {
    let title = format!("{} {}", holder.kind, holder.object.name());
    match &*finalizers(&holder.object) {
        [] => title,
        [one] => format!("{title} (finalizer {one})"),
        several => format!("{title} (finalizers {})", several.join(", ")),
    }
}

/// Whether Kubernetes or skiff removes a finalizer. These protect data, so no remedy removes them.
fn is_built_in(finalizer: &str) -> bool {
    let domain = finalizer.split('/').next().unwrap_or_default();
    let is_within = |parent: &&str| domain == *parent || domain.ends_with(&format!(".{parent}"));
    matches!(finalizer, "foregroundDeletion" | "orphan")
        || ["kubernetes.io", "k8s.io", "skiff.dev"].iter().any(is_within)
}

/// Returns the remedy that lets an object's deletion end.
fn release(case: &Case, subject: &Subject) -> Text {
    let object = &*subject.object;
    let (built_in, foreign): (Vec<_>, Vec<_>) =
        finalizers(object).into_iter().partition(|name| is_built_in(name));
    if !foreign.is_empty() {
        let patch = json!({"metadata": {"finalizers": built_in}}).to_string();
        return subject.fill(
            "Start the controller that removes {finalizers}. If it is gone for good, skip its cleanup with \
             `kubectl patch {object} -n {namespace} --type=merge -p {patch}`.",
            &[("finalizers", &format::some_of(&foreign)), ("patch", &patch)],
        );
    }
    if subject.resource == PODS {
        return subject.fill(
            "Check that node {node} runs, and read its agent's log. If the node is gone for good, run \
             `kubectl delete {object} -n {namespace} --force`.",
            &[],
        );
    }
    if subject.resource == CLAIMS {
        let pods = case.evidence.list(&PODS, object.namespace()).unwrap_or_default();
        let users = claim_users(object, pods.within(object.namespace()).map(AsRef::as_ref));
        let users = Vec::from_iter(users.map(|pod| pod.name().to_owned()));
        if !users.is_empty() {
            return format!(
                "Delete the pods that use claim {}: {}.",
                object.name(),
                format::some_of(&users)
            )
            .into();
        }
    }
    if !built_in.is_empty() {
        return subject.fill(
            "Delete the objects that use or belong to it. `kubectl describe {object} -n {namespace}` shows its events.",
            &[],
        );
    }
    subject.remedy("Terminating")
}
