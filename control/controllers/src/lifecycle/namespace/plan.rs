//! Decides which objects of a terminating namespace to delete, and computes its conditions.

use std::{collections::BTreeMap, sync::Arc};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition, NamespaceStatus};
use serde_json::Value;

use crate::{ResourceKind, machinery::seconds};

/// The condition that says why content cannot be listed or deleted.
const CONTENT_FAILURE: &str = "NamespaceDeletionContentFailure";
const FAILURE_REASON: &str = "ContentDeletionFailed";
/// The length at which the cause of a refused deletion is cut. A webhook chooses its text.
const MAX_CAUSE_BYTES: usize = 1024;

/// The objects of one kind.
pub struct Content {
    pub kind: Arc<ResourceKind>,
    pub objects: Vec<Arc<Value>>,
    /// Why an extension API server or a conversion webhook kept them from being listed. The other kinds are
    /// deleted, and the namespace waits for this one.
    pub failure: Option<String>,
}

impl Content {
    pub fn is_pods(&self) -> bool {
        self.kind.plural == "pods" && self.kind.group.is_empty()
    }
}

/// The next step.
pub struct Plan {
    pub delete: Vec<(Arc<ResourceKind>, Arc<Value>)>,
    pub status: NamespaceStatus,
    /// Nothing is left.
    pub done: bool,
}

/// Plans the next step. While there are pods, only pods are deleted, so that they keep their dependencies
/// during a graceful shutdown. Objects that are already terminating are waited for.
pub fn plan(namespace: &Namespace, content: &[Content], now: Timestamp) -> Plan {
    let pods_left = content.iter().any(|c| c.is_pods() && !c.objects.is_empty());
    let due = content.iter().filter(|c| !pods_left || c.is_pods());
    let fresh = |o: &&Arc<Value>| o["metadata"]["deletionTimestamp"].is_null();
    let delete = due.flat_map(|c| {
        c.objects
            .iter()
            .filter(fresh)
            .map(|o| (c.kind.clone(), o.clone()))
    });
    let delete: Vec<_> = delete.collect();

    let mut remaining = Vec::new();
    let mut finalizers: BTreeMap<String, usize> = BTreeMap::new();
    for kind in content.iter().filter(|c| !c.objects.is_empty()) {
        let group = &kind.kind.group;
        let count = kind.objects.len();
        remaining.push(format!(
            "{}.{group} has {count} resource instances",
            kind.kind.plural
        ));
        for object in &kind.objects {
            let of_object = object["metadata"]["finalizers"].as_array().into_iter().flatten();
            for finalizer in of_object.filter_map(Value::as_str) {
                *finalizers.entry(finalizer.to_owned()).or_default() += 1;
            }
        }
    }
    remaining.sort_unstable();
    let failure = |c: &Content| {
        Some(format!(
            "{}.{}: {}",
            c.kind.plural,
            c.kind.group,
            c.failure.as_ref()?
        ))
    };
    let failures: Vec<String> = content.iter().filter_map(failure).collect();
    let done = remaining.is_empty() && failures.is_empty();
    let waiting: Vec<String> = finalizers
        .iter()
        .map(|(f, n)| format!("{f} in {n} resource instances"))
        .collect();

    let before = namespace.status.clone().unwrap_or_default();
    let known = before.conditions.unwrap_or_default();
    let mut conditions = Vec::new();
    let mut say = |type_: &str, status: &str, reason: &str, message: String| {
        let same = known.iter().find(|c| c.type_ == type_ && c.status == status);
        let since = same.and_then(|c| c.last_transition_time.clone());
        conditions.push(NamespaceCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: Some(since.unwrap_or_else(|| seconds(now))),
        });
    };
    let text = "All resources successfully discovered".to_owned();
    say(
        "NamespaceDeletionDiscoveryFailure",
        "False",
        "ResourcesDiscovered",
        text,
    );
    let text = "All legacy kube types successfully parsed".to_owned();
    say(
        "NamespaceDeletionGroupVersionParsingFailure",
        "False",
        "ParsedGroupVersions",
        text,
    );
    if !delete.is_empty()
        && let Some(known) = content_failure(namespace)
    {
        // The deletions of this step will show whether the failure is over.
        let text = known.message.clone().unwrap_or_default();
        say(CONTENT_FAILURE, "True", FAILURE_REASON, text);
    } else if failures.is_empty() {
        let text = "All content successfully deleted, may be waiting on finalization".to_owned();
        say(CONTENT_FAILURE, "False", "ContentDeleted", text);
    } else {
        let text = format!("Some resources cannot be listed: {}", failures.join(", "));
        say(CONTENT_FAILURE, "True", FAILURE_REASON, text);
    }
    if remaining.is_empty() {
        let text = "All content successfully removed".to_owned();
        say("NamespaceContentRemaining", "False", "ContentRemoved", text);
    } else {
        let text = format!("Some resources are remaining: {}", remaining.join(", "));
        say("NamespaceContentRemaining", "True", "SomeResourcesRemain", text);
    }
    if waiting.is_empty() {
        let text = "All content-preserving finalizers finished".to_owned();
        say(
            "NamespaceFinalizersRemaining",
            "False",
            "ContentHasNoFinalizers",
            text,
        );
    } else {
        let text = format!(
            "Some content in the namespace has finalizers remaining: {}",
            waiting.join(", ")
        );
        say(
            "NamespaceFinalizersRemaining",
            "True",
            "SomeFinalizersRemain",
            text,
        );
    }

    let status = NamespaceStatus {
        phase: Some("Terminating".to_owned()),
        conditions: Some(conditions),
    };
    Plan { delete, status, done }
}

/// Returns the condition of a namespace whose content could not be listed or deleted.
pub fn content_failure(namespace: &Namespace) -> Option<&NamespaceCondition> {
    let conditions = namespace.status.as_ref()?.conditions.as_ref()?;
    conditions
        .iter()
        .find(|condition| condition.type_ == CONTENT_FAILURE && condition.status == "True")
}

/// Adds the cause of a refused deletion to a namespace that has the status of a [`Plan`].
pub fn report_refusal(namespace: &mut Namespace, cause: &str, now: Timestamp) {
    let conditions = namespace
        .status
        .get_or_insert_default()
        .conditions
        .get_or_insert_default();
    let Some(condition) = conditions.iter_mut().find(|known| known.type_ == CONTENT_FAILURE) else {
        return;
    };
    if condition.status != "True" {
        condition.status = "True".into();
        condition.last_transition_time = Some(seconds(now));
    }
    let cause = &cause[..cause.floor_char_boundary(MAX_CAUSE_BYTES)];
    condition.reason = Some(FAILURE_REASON.into());
    condition.message = Some(format!("Some resources cannot be deleted: {cause}"));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::kinds;

    #[test]
    fn pods_go_first_and_the_conditions_count_what_is_left() {
        let kind = |plural| kinds().into_iter().find(|k| k.plural == plural).unwrap();
        let object = |name: &str| Arc::new(json!({"metadata": {"name": name, "finalizers": ["x/y"]}}));
        let maps = Content {
            kind: kind("configmaps"),
            objects: vec![object("m")],
            failure: None,
        };
        let pods = Content {
            kind: kind("pods"),
            objects: vec![object("p")],
            failure: None,
        };
        let namespace = Namespace::default();
        let first = plan(&namespace, &[maps, pods], Timestamp::UNIX_EPOCH);
        assert_eq!(first.delete.len(), 1);
        assert_eq!(first.delete[0].0.kind, "Pod");
        let said = serde_json::to_value(&first.status).unwrap();
        assert_eq!(
            said["conditions"][3]["message"],
            "Some resources are remaining: configmaps. has 1 resource instances, pods. has 1 resource instances"
        );
        assert_eq!(
            said["conditions"][4]["message"],
            "Some content in the namespace has finalizers remaining: x/y in 2 resource instances"
        );

        let maps = Content {
            kind: kind("configmaps"),
            objects: vec![object("m")],
            failure: None,
        };
        assert_eq!(plan(&namespace, &[maps], Timestamp::UNIX_EPOCH).delete.len(), 1);
        assert!(plan(&namespace, &[], Timestamp::UNIX_EPOCH).done);
    }
}
