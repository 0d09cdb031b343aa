//! Finds the pods whose placement can make a pending pod fit: those that its required affinity selects, and
//! those that its spread constraints count, because filling one domain lets the next take more.

use k8s_openapi::{api::core::v1::Pod, apimachinery::pkg::apis::meta::v1::LabelSelector};

use super::topology::{is_required, required_affinity};
use crate::machinery::{Object, selector};

/// Returns the selectors of a pod's prerequisites, each with whether it may match in other namespaces.
fn selectors(pod: &Pod) -> impl Iterator<Item = (&LabelSelector, bool)> {
    let spec = pod.spec.as_ref();
    let terms = required_affinity(pod).iter().filter_map(|term| {
        let elsewhere = term.namespaces.is_some() || term.namespace_selector.is_some();
        Some((term.label_selector.as_ref()?, elsewhere))
    });
    let constraints = spec.and_then(|s| s.topology_spread_constraints.as_ref());
    let constraints = constraints.into_iter().flatten();
    let strict = constraints.filter(|c| is_required(c));
    terms.chain(strict.filter_map(|c| Some((c.label_selector.as_ref()?, false))))
}

/// Returns a key that is equal for all pods with the same prerequisites, or `None` if the pod has none.
pub fn key(pod: &Pod) -> Option<String> {
    let selectors: Vec<_> = selectors(pod).collect();
    if selectors.is_empty() {
        return None;
    }
    // Selectors always serialise.
    serde_json::to_string(&(pod.namespace(), &selectors)).ok()
}

/// Whether `other` may be a prerequisite of `pod`. The next scheduling attempt checks the remaining rules.
pub fn includes(pod: &Pod, other: &Pod) -> bool {
    selectors(pod).any(|(selector, elsewhere)| {
        (elsewhere || pod.namespace() == other.namespace()) && selector::matches(selector, other.labels())
    })
}
