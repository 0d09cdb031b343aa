//! Code that exists only for the objects that earlier releases stored.

use std::collections::HashSet;

use k8s_openapi::{
    api::core::v1::{PersistentVolume, Pod, PodSpec},
    apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta},
};
use serde_json::{Value, json};
use skiff_resources::validate::meta::NameRule;

use crate::{
    machinery::{Caches, selector::require_own_label},
    storage::record,
};

/// Returns a template as this release would store it. An earlier one may have kept zero values or lacked a
/// default, and neither may start a rollout.
pub fn comparable(metadata: Option<&ObjectMeta>, spec: Option<&PodSpec>) -> Value {
    let mut object = json!({"template": {"metadata": metadata, "spec": spec}});
    if let Some(ty) = skiff_schema::lookup("v1", "PodTemplate") {
        skiff_schema::canonicalize(&mut object, ty);
    }
    if let Some(resource) = skiff_resources::find_kind("v1", "PodTemplate") {
        resource.strategy.default(&mut object);
    }
    object
}

/// Returns a selector with the pod's values of its `matchLabelKeys`. The API server merges them into a new
/// pod, and that value holds even if the label changes. Only pods from releases up to 0.2.0 are merged here.
pub fn with_match_keys(
    stored: &Option<LabelSelector>,
    keys: &Option<Vec<String>>,
    pod: &Pod,
) -> Option<LabelSelector> {
    let mut selector = stored.clone();
    let Some(keys) = keys else { return selector };
    // The merged keys are a set, because a tenant chooses the lengths of both lists.
    let expressions = stored.iter().flat_map(|s| s.match_expressions.iter().flatten());
    let merged = expressions.filter(|e| e.operator == "In" && matches!(e.values.as_deref(), Some([_])));
    let merged: HashSet<&String> = merged.map(|e| &e.key).collect();
    for key in keys.iter().filter(|key| !merged.contains(key)) {
        require_own_label(&mut selector, key, "In", pod);
    }
    selector
}

/// Drops an invalid name that an earlier release stored, because the API server would refuse the whole slice
/// for it.
pub fn name_if_valid(name: &Option<String>, rule: NameRule) -> Option<String> {
    name.clone().filter(|name| rule(name).is_empty())
}

/// Returns the volume with the label of its real owner, if an earlier release let that be overwritten.
///
/// The node affinity and the path change only together with the owner, so they still show it. Only the Node
/// with the affinity's name is considered, because any node can set its own hostname label.
pub fn with_real_owner(volume: &PersistentVolume, caches: &Caches) -> Option<PersistentVolume> {
    let pinned_to = |name: &str| {
        let mut pinned = volume.clone();
        record::pin(&mut pinned, &*caches.nodes.get("", name)?)?;
        Some(pinned)
    };
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?;
    let term = affinity.required.as_ref()?.node_selector_terms.first()?;
    let name = term
        .match_expressions
        .as_ref()?
        .first()?
        .values
        .as_ref()?
        .first()?;
    let labelled = record::owner(volume);
    if labelled == name {
        return None;
    }
    // The labelled node may have a hostname label that differs from its name.
    let labelled_affinity = pinned_to(labelled).and_then(|pinned| pinned.spec?.node_affinity);
    if labelled_affinity.as_ref() == Some(affinity) {
        return None;
    }
    pinned_to(name).filter(|pinned| pinned.spec == volume.spec)
}
