//! Admission of Ingresses (Kubernetes' `DefaultIngressClass`).

use serde_json::Value;
use skiff_resources::{
    Resource,
    kinds::ingress::{BUILT_IN_CONTROLLER, class_name, is_default_class},
    value::set,
};

use super::default_class;
use crate::{status::Status, storage::Storage};

const GROUP: &str = "networking.k8s.io";

/// Gives a new Ingress that names no class the default class. A third-party default comes first, whatever its age.
pub(super) fn assign_class(storage: &Storage, resource: &Resource, object: &mut Value) -> Result<(), Status> {
    if !resource.is(GROUP, "ingresses") || class_name(object).is_some() {
        return Ok(());
    }
    let newest =
        |is_default: fn(&Value) -> bool| default_class::newest(storage, GROUP, "ingressclasses", is_default);
    let third_party =
        newest(|class| is_default_class(class) && class["spec"]["controller"] != BUILT_IN_CONTROLLER)?;
    if let Some(class) = third_party.or(newest(is_default_class)?) {
        set(object, "spec.ingressClassName", class);
    }
    Ok(())
}

/// Warns about an Ingress in a cluster without an IngressClass, which is the only sign of an ingress controller.
pub(super) fn warning(storage: &Storage, resource: &Resource) -> Result<Option<String>, Status> {
    if resource.is(GROUP, "ingresses")
        && let Some(classes) = storage.any_version(GROUP, "ingressclasses")
        && storage.all(classes, "")?.1.is_empty()
    {
        let warning = "no IngressClass exists: an Ingress has no effect until a controller is installed, or the servers run without `--disable ingress`";
        return Ok(Some(warning.to_owned()));
    }
    Ok(None)
}
