//! LimitRanges (Kubernetes, `LimitRanger`): defaults for the containers of new pods, bounds for pods and
//! claims.

use std::sync::Arc;

use serde_json::Value;
use skiff_resources::{Resource, limits};

use crate::{
    status::Status,
    storage::{Storage, meta},
};

/// The LimitRanges of a namespace.
fn ranges(storage: &Storage, namespace: &str) -> Result<Vec<Arc<Value>>, Status> {
    storage.all_or_error(storage.built_in("", "limitranges")?, namespace)
}

/// Gives a new pod's containers the defaults of its namespace.
pub(super) fn fill(storage: &Storage, pod: &mut Value) -> Result<(), Status> {
    let ranges = ranges(storage, meta::namespace(pod))?;
    limits::fill(pod, &ranges);
    Ok(())
}

/// Refuses a pod or claim outside the bounds of its namespace.
pub(super) fn check(storage: &Storage, resource: &Resource, object: &Value) -> Result<(), Status> {
    let check = if resource.is("", "pods") {
        limits::check_pod
    } else if resource.is("", "persistentvolumeclaims") {
        limits::check_claim
    } else {
        return Ok(());
    };
    let found = check(object, &ranges(storage, meta::namespace(object))?);
    let why = match found.as_slice() {
        [] => return Ok(()),
        [one] => one.clone(),
        many => format!("[{}]", many.join(", ")),
    };
    Err(Status::forbidden(resource, meta::name(object), &why))
}
