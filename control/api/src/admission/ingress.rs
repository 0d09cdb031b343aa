//! Admission of Ingresses (Kubernetes' `DefaultIngressClass`).

use serde_json::Value;
use skiff_resources::{
    Resource,
    kinds::ingress::{CLASS_ANNOTATION, is_default_class},
    value::{has, set},
};

use super::default_class;
use crate::{status::Status, storage::Storage};

const GROUP: &str = "networking.k8s.io";

/// Gives a new Ingress that names no class the default class.
pub(super) fn assign_class(storage: &Storage, resource: &Resource, object: &mut Value) -> Result<(), Status> {
    if resource.is(GROUP, "ingresses")
        && !has(object, "spec.ingressClassName")
        && object["metadata"]["annotations"].get(CLASS_ANNOTATION).is_none()
        && let Some(class) = default_class::newest(storage, GROUP, "ingressclasses", is_default_class)?
    {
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
        let warning = "no IngressClass exists and skiff has no built-in ingress controller: an Ingress has no effect until one is installed";
        return Ok(Some(warning.to_owned()));
    }
    Ok(None)
}
