//! Keeps the objects that earlier releases stored usable, although defaults, rounding and validation have
//! changed since.

mod inherit;
pub(crate) mod ratchet;
#[cfg(test)]
mod tests;

use std::{collections::HashSet, sync::Arc};

use serde_json::Value;

use crate::{
    FieldError, Resource,
    kinds::pod::{
        CONTAINER_LISTS,
        defaults::{self, FILE_KEY_REF},
        pull_policy::{is_latest, is_valid_latest},
    },
    quantity::Quantity,
    value::{get, get_mut, list, list_mut, set, text},
};

impl Resource {
    /// Keeps the stored values whose default or rounding has changed since an earlier release. Call it before
    /// the defaults of an update are set.
    pub fn keep_former_defaults(&self, new: &mut Value, old: &Value) {
        if let Some(ty) = skiff_schema::lookup(text(old, "apiVersion"), &self.kind) {
            skiff_schema::keep_rounded_quantities(new, old, ty);
        }
        if let Some(path) = self.pod_spec()
            && let (Some(new), Some(old)) = (get_mut(new, path), get(old, path))
        {
            keep_pull_policies(new, old);
        }
    }

    /// Adds the defaults that an earlier release did not store, so that an update does not count them as
    /// changes. Copies only an object that lacks one.
    pub fn with_newer_defaults(&self, mut stored: Arc<Value>) -> Arc<Value> {
        if let Some(path) = self.pod_spec()
            && get(&stored, path).is_some_and(lacks_file_key_defaults)
            && let Some(spec) = get_mut(Arc::make_mut(&mut stored), path)
        {
            defaults::file_key_refs(spec);
        }
        stored
    }

    /// Whether a new pod or workload has only faults that it inherits from `owner`, a stored object of the
    /// resource `of`.
    pub fn inherits_errors(&self, errors: &[FieldError], of: &Self, owner: &Value) -> bool {
        self.pod_spec().is_some()
            && of.pod_spec().is_some()
            && inherit::are_inherited(errors, &of.strategy.validate(owner))
    }
}

/// Keeps the `Always` that releases up to 0.2.0 gave to an invalid reference, if an update repeats the image
/// without a policy. Otherwise an unchanged manifest would start a rollout, or be refused for a pod or Job.
/// Takes two pod specs, before defaults.
fn keep_pull_policies(new: &mut Value, old: &Value) {
    let containers = CONTAINER_LISTS.map(|field| (field, "image", "imagePullPolicy"));
    for (field, image, policy) in
        containers
            .into_iter()
            .chain([("volumes", "image.reference", "image.pullPolicy")])
    {
        let stored: HashSet<(&str, &str)> = list(old, field)
            .iter()
            .filter(|item| text(item, policy) == "Always")
            .map(|item| (text(item, "name"), text(item, image)))
            .filter(|(_, image)| !image.is_empty() && is_latest(image) && !is_valid_latest(image))
            .collect();
        for item in list_mut(new, field) {
            if text(item, policy).is_empty() && stored.contains(&(text(item, "name"), text(item, image))) {
                set(item, policy, "Always");
            }
        }
    }
}

/// Whether a pod spec lacks the default of `fileKeyRef.optional`, which releases up to 0.2.0 did not store.
fn lacks_file_key_defaults(spec: &Value) -> bool {
    CONTAINER_LISTS
        .iter()
        .flat_map(|field| list(spec, field))
        .flat_map(|container| list(container, "env"))
        .filter_map(|env| get(env, FILE_KEY_REF))
        .any(|reference| reference["optional"].is_null())
}

/// Rounds memory and storage up to whole bytes, for a comparison. Releases up to 0.2.0 stored `1.1Gi` that
/// way, and it must still equal the exact `1.1Gi` of a manifest. They rounded nothing below 1Ki.
pub(crate) fn whole_bytes(name: &str, amount: Quantity) -> Quantity {
    if matches!(name, "memory" | "ephemeral-storage" | "storage")
        && !amount.is_whole()
        && amount.to_units() > 1024
    {
        Quantity::units(amount.to_units())
    } else {
        amount
    }
}
