//! Refuses a pod update that its node would ignore (Kubernetes' `NodeDeclaredFeatureValidator`).

use serde_json::Value;
use skiff_objects::PodFacts as _;
use skiff_protocol::names::node_feature::POD_LEVEL_RESIZE;
use skiff_resources::{
    Resource,
    value::{get, list, same},
};

use crate::{
    status::Status,
    storage::{Storage, meta},
};

/// Refuses to resize the pod-level resources of a bound pod unless its node declares the feature.
pub(super) fn check(storage: &Storage, resource: &Resource, new: &Value, old: &Value) -> Result<(), Status> {
    if !resource.is("", "pods") {
        return Ok(());
    }
    let name = old.node_name();
    if name.is_empty() || same(get(new, "spec.resources"), get(old, "spec.resources")) {
        return Ok(());
    }
    let why = match storage.try_peek("", "nodes", "", name)? {
        Some(node) if list(&node, "status.declaredFeatures").contains(&POD_LEVEL_RESIZE.into()) => {
            return Ok(());
        }
        Some(_) => format!(
            "pod update requires features {POD_LEVEL_RESIZE} which are not available on node {name:?}"
        ),
        None => format!("node {name:?} not found"),
    };
    Err(Status::forbidden(resource, meta::name(new), &why))
}
