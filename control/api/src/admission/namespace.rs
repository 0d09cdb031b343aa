//! Refuses creates in a missing or terminating namespace (Kubernetes, `NamespaceLifecycle`).

use serde_json::Value;
use skiff_resources::Resource;
use skiff_store::Compare;

use crate::{
    profile::Plugin,
    status::Status,
    storage::{Storage, key, meta},
};

/// Namespaces that always exist.
const IMMORTAL: [&str; 3] = ["default", "kube-system", "kube-public"];

/// Checks the namespace of an object to be created; returns the condition under which that stays true.
pub(crate) fn guard(
    storage: &Storage,
    resource: &Resource,
    namespace: &str,
    name: &str,
) -> Result<Option<Compare>, Status> {
    if !resource.namespaced || !storage.runs(Plugin::NamespaceLifecycle) {
        return Ok(None);
    }
    let row = storage.built_in("", "namespaces")?;
    let key = key(row, "", namespace);
    let entry = storage
        .store()
        .get(&key)
        .ok_or_else(|| Status::not_found(row, namespace))?;
    let object = storage.parse(&entry)?;
    if meta::deleting(&object) || object["status"]["phase"] == "Terminating" {
        let why =
            format!("unable to create new content in namespace {namespace} because it is being terminated");
        let cause = format!("namespace {namespace} is being terminated");
        let status = Status::forbidden(resource, name, &why);
        return Err(status.with_cause(Status::NAMESPACE_TERMINATING, &cause, "metadata.namespace"));
    }
    Ok(Some(Compare::At(key, entry.mod_revision)))
}

/// Refuses to delete the namespaces that the cluster depends on.
pub(crate) fn check_delete(resource: &Resource, object: &Value) -> Result<(), Status> {
    let name = meta::name(object);
    if resource.is("", "namespaces") && IMMORTAL.contains(&name) {
        return Err(Status::forbidden(
            resource,
            name,
            "this namespace may not be deleted",
        ));
    }
    Ok(())
}
