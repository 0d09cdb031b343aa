//! Finds what the deletion of an object of any kind waits for.

use skiff_resources::kinds::{custom_resource_definition, persistent_volume, persistent_volume_claim};

use super::graph::{Entry, Graph, Subgraph};
use crate::{
    machinery::{About, Outcome, Wait},
    workloads::job,
};

/// The finalizers whose controllers say themselves what they wait for, or wait only for a pod to end.
const REPORTED_ELSEWHERE: [&str; 7] = [
    "foregroundDeletion",
    "orphan",
    custom_resource_definition::CLEANUP_FINALIZER,
    job::TRACKING_FINALIZER,
    persistent_volume::ATTRIBUTES_CLASS_FINALIZER,
    persistent_volume::PROTECTION_FINALIZER,
    persistent_volume_claim::PROTECTION_FINALIZER,
];

/// Returns the first of `finalizers` about which only the garbage collector can report.
pub fn unreported(finalizers: &[String]) -> Option<&str> {
    let mut names = finalizers.iter().map(String::as_str);
    names.find(|name| !REPORTED_ELSEWHERE.contains(name))
}

/// Returns the wait of an object after a reconcile with this outcome.
pub fn wait_of(graph: &Graph, subgraph: &Subgraph, outcome: &Outcome) -> Option<Wait> {
    if let Some(wait) = Wait::from_failure("GarbageCollectionFailed", "collect the object", outcome) {
        return Some(wait);
    }
    let entry = &subgraph.entry;
    if entry.deleting && entry.foreground {
        let blocking = subgraph.dependents.iter().filter(|dependent| dependent.blocks);
        let blocking = blocking.filter_map(|dependent| graph.entry(&dependent.uid));
        if let Some(first) = blocking.min_by(|a, b| a.name.cmp(&b.name)) {
            return Some(Wait::for_deletion(&format!(
                "its dependent {} {}",
                first.kind.kind, first.name
            )));
        }
    }
    let finalizer = entry.held_by.as_ref()?;
    Some(Wait::for_deletion(&format!(
        "the finalizer {finalizer}, which its controller must remove"
    )))
}

impl<'a> From<&'a Entry> for About<'a> {
    fn from(entry: &'a Entry) -> Self {
        let api_version = match entry.kind.group.as_str() {
            "" => entry.kind.version.as_str().into(),
            group => format!("{group}/{}", entry.kind.version).into(),
        };
        Self {
            api_version,
            kind: &entry.kind.kind,
            namespace: &entry.namespace,
            name: &entry.name,
            uid: entry.uid.as_str(),
            resource_version: "",
        }
    }
}
