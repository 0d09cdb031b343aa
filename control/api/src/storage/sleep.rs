//! The fields of Services and workloads that hold the state of scale to zero.

use std::sync::Arc;

use serde_json::Value;
use skiff_formats::json::{list, make_object, remove, set, text};
use skiff_protocol::sleep::{CONDITION, SAVED_REPLICAS};
use skiff_resources::Resource;
use skiff_sleep_plan::{Workload, WorkloadRef};

use super::{Storage, key, meta, prefix};
use crate::status::Status;

/// The annotation of a Service that lists, separated by commas, the resources that the user who opted in to
/// sleep may scale. Sleep scales no others. The annotation is absent if that user may scale all, or opted in
/// under an earlier release.
pub(crate) const SCALES: &str = "skiff.dev/sleep-scales";

/// Returns the name of a resource in [`SCALES`].
pub(crate) fn scales_entry(resource: &Resource) -> String {
    format!("{}.{}", resource.plural, resource.group)
        .trim_end_matches('.')
        .to_owned()
}

pub(crate) fn annotation<'a>(object: &'a Value, key: &str) -> Option<&'a str> {
    object["metadata"]["annotations"][key].as_str()
}

pub(crate) fn set_annotation(object: &mut Value, key: &str, value: Option<&str>) {
    if annotation(object, key) != value
        && let Some(annotations) = make_object(object, "metadata.annotations")
    {
        match value {
            Some(value) => annotations.insert(key.into(), value.into()),
            None => annotations.remove(key),
        };
        meta::omit_empty(meta::metadata(object));
    }
}

pub(crate) fn condition(service: &Value) -> Option<&Value> {
    list(service, "status.conditions")
        .iter()
        .find(|condition| condition["type"] == CONDITION)
}

pub(crate) fn set_condition(service: &mut Value, new: Option<&Value>) {
    if condition(service) == new {
        return;
    }
    let others = list(service, "status.conditions")
        .iter()
        .filter(|other| other["type"] != CONDITION);
    let conditions: Vec<_> = others.chain(new).cloned().collect();
    if conditions.is_empty() {
        remove(service, "status.conditions");
    } else {
        set(service, "status.conditions", conditions);
    }
}

/// Returns the replicas that an object, or a patch of one, states.
pub(crate) fn replicas(resource: &Resource, object: &Value) -> Option<i64> {
    object.pointer(resource.strategy.scale()?.spec_replicas)?.as_i64()
}

pub(crate) fn saved_replicas(object: &Value) -> Option<i32> {
    annotation(object, SAVED_REPLICAS)?
        .parse()
        .ok()
        .filter(|saved| *saved > 0)
}

fn set_replicas(resource: &Resource, object: &mut Value, replicas: i32) {
    if let Some(paths) = resource.strategy.scale() {
        set(
            object,
            &paths.spec_replicas.trim_start_matches('/').replace('/', "."),
            replicas,
        );
    }
}

/// Saves a workload's replicas, and sets them to zero.
pub(crate) fn suspend(resource: &Resource, object: &mut Value) {
    if let Some(count @ 1..) = replicas(resource, object) {
        set_annotation(object, SAVED_REPLICAS, Some(&count.to_string()));
        set_replicas(resource, object, 0);
    }
}

/// Undoes [`suspend`]. Replicas that were set since then stay.
pub(crate) fn restore(resource: &Resource, object: &mut Value) {
    restore_to(resource, object, replicas_to_restore(resource, object));
}

/// Returns the saved replicas of a workload that has none now.
pub(crate) fn replicas_to_restore(resource: &Resource, object: &Value) -> Option<i32> {
    match replicas(resource, object) {
        None | Some(0) => saved_replicas(object),
        Some(_) => None,
    }
}

/// Undoes [`suspend`] as [`restore`] does, with `count` in place of the saved replicas.
pub(crate) fn restore_to(resource: &Resource, object: &mut Value, count: Option<i32>) {
    if let Some(count) = replicas_to_restore(resource, object).and(count) {
        set_replicas(resource, object, count);
    }
    set_annotation(object, SAVED_REPLICAS, None);
}

impl Storage {
    /// Returns the stored, namespaced resource of a reference.
    pub(crate) fn resource_of(&self, reference: &WorkloadRef) -> Option<Arc<Resource>> {
        let find = || {
            let catalog = self.catalog();
            let mut rows = catalog.stored();
            rows.find(|row| row.namespaced && *row.group == *reference.group && *row.kind == *reference.kind)
                .cloned()
        };
        find().or_else(|| {
            self.load_definitions();
            find()
        })
    }

    /// Whether an object's controller is of a kind with replicas. Some such controllers copy their
    /// annotations to their dependents.
    pub(crate) fn has_scalable_owner(&self, object: &Value) -> bool {
        WorkloadRef::controller(&object["metadata"]["ownerReferences"])
            .and_then(|owner| self.resource_of(&owner))
            .is_some_and(|owner| owner.strategy.scale().is_some())
    }

    /// Reads an owner of pods as this member has it. `None` unless it is stored in this namespace with the
    /// reference's UID.
    pub fn workload(&self, namespace: &str, reference: &WorkloadRef) -> Option<Workload> {
        let resource = self.resource_of(reference)?;
        // An unreadable workload cannot be scaled, so it counts as absent.
        let object = self
            .parse(&self.store().get(&key(&resource, namespace, &reference.name))?)
            .ok()?;
        (text(&object, "metadata.uid") == reference.uid).then(|| Workload {
            replicas: resource
                .strategy
                .scale()
                .map(|_| replicas(&resource, &object).unwrap_or(0)),
            saved: saved_replicas(&object),
            object,
        })
    }

    /// Yields the readable objects whose JSON contains `needle`, and parses no others.
    pub(crate) fn containing<'a>(
        &'a self,
        resource: &Resource,
        namespace: &str,
        needle: &'a str,
    ) -> Result<impl Iterator<Item = Arc<Value>> + use<'a>, Status> {
        let page = self.scan(prefix(resource, namespace))?;
        let finder = memchr::memmem::Finder::new(needle);
        let found = page
            .entries
            .into_iter()
            .filter(move |entry| finder.find(&entry.value).is_some());
        Ok(found.filter_map(|entry| self.parse(&entry).ok()))
    }
}
