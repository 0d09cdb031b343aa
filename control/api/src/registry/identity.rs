//! Checks that a request's object is the one that its URL and preconditions name.

use serde_json::{Value, json};
use skiff_resources::Resource;

use crate::{
    status::{Status, invalid_value},
    storage::{Target, api_version_of, meta},
};

/// The client's preconditions for a write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preconditions {
    /// The object's uid.
    pub uid: Option<String>,
    /// The object's resourceVersion.
    pub resource_version: Option<String>,
}

impl Preconditions {
    pub(super) fn check(&self, target: &Target<'_>, object: &Value) -> Result<(), Status> {
        let revision = meta::text(object, "metadata.resourceVersion");
        if let Some(wanted) = &self.uid
            && wanted != meta::uid(object)
        {
            let why = format!(
                "Precondition failed: UID in precondition: {wanted}, UID in object meta: {}",
                meta::uid(object)
            );
            return Err(Status::conflict(target.resource, target.name, &why));
        }
        if let Some(wanted) = &self.resource_version
            && wanted != revision
        {
            let why = format!(
                "Precondition failed: ResourceVersion in precondition: {wanted}, ResourceVersion in object meta: {revision}"
            );
            return Err(Status::conflict(target.resource, target.name, &why));
        }
        Ok(())
    }
}

/// Checks the uid that a PUT or a Binding gives, if any. `stored` is `None` if the object does not exist.
/// Source: `InterpretUpdateError` in Kubernetes turns the store's error into a conflict.
pub(super) fn check_uid(target: &Target<'_>, wanted: &str, stored: Option<&Value>) -> Result<(), Status> {
    let uid = stored.map_or("", meta::uid);
    if wanted.is_empty() || wanted == uid {
        return Ok(());
    }
    let why = format!(
        "StorageError: invalid object, Code: 4, AdditionalErrorMsg: Precondition failed: UID in precondition: {wanted}, \
         UID in object meta: {uid}"
    );
    Err(Status::conflict(target.resource, target.name, &why))
}

/// Turns a client's object into the stored shape: fills in apiVersion and kind, and refuses others than the
/// row's.
pub(crate) fn to_storage(resource: &Resource, object: &mut Value) -> Result<(), Status> {
    fill_type(resource, object)?;
    if !resource.strategy.is_storage_form() {
        resource.strategy.to_storage(object);
    }
    Ok(())
}

/// Fills in apiVersion and kind, and refuses others than the row's.
fn fill_type(resource: &Resource, object: &mut Value) -> Result<(), Status> {
    let expected = api_version_of(resource);
    let Some(map) = object.as_object_mut() else {
        return Err(Status::bad_request("the object is not a JSON object"));
    };
    let kind = map.get("kind").and_then(Value::as_str).unwrap_or_default();
    let version = map.get("apiVersion").and_then(Value::as_str).unwrap_or_default();
    if !kind.is_empty() && kind != resource.kind {
        return Err(Status::bad_request(format!(
            "{kind} in version \"{}\" cannot be handled as a {}",
            version.rsplit('/').next().unwrap_or_default(),
            resource.kind
        )));
    }
    if !version.is_empty() && version != expected {
        return Err(Status::bad_request(format!(
            "the API version in the data ({version}) does not match the expected API version ({expected})"
        )));
    }
    let no_kind = kind.is_empty();
    let no_version = version.is_empty();
    if no_kind {
        map.insert("kind".into(), json!(resource.kind));
    }
    if no_version {
        map.insert("apiVersion".into(), json!(expected));
    }
    Ok(())
}

pub(crate) fn fill_namespace(resource: &Resource, namespace: &str, object: &mut Value) -> Result<(), Status> {
    let metadata = meta::metadata(object);
    let given = metadata
        .get("namespace")
        .and_then(Value::as_str)
        .unwrap_or_default();
    if !resource.namespaced {
        metadata.remove("namespace");
        return Ok(());
    }
    if given.is_empty() {
        metadata.insert("namespace".into(), json!(namespace));
    } else if given != namespace {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    Ok(())
}

pub(super) fn check_identity(target: &Target<'_>, object: &Value) -> Result<(), Status> {
    let name = meta::name(object);
    if name.is_empty() {
        return Err(Status::bad_request(format!(
            "the name of the object ({} based on URL) was undeterminable: name must be provided",
            target.name
        )));
    }
    if name != target.name {
        return Err(Status::bad_request(format!(
            "the name of the object ({name}) does not match the name on the URL ({})",
            target.name
        )));
    }
    let namespace = meta::namespace(object);
    if target.resource.namespaced && !namespace.is_empty() && namespace != target.namespace {
        return Err(Status::bad_request(format!(
            "the namespace of the object ({namespace}) does not match the namespace on the URL ({})",
            target.namespace
        )));
    }
    Ok(())
}

/// Refuses a client's custom object without its `kind` and `apiVersion`. Only built-in kinds get them by
/// default.
pub(crate) fn check_custom_type(resource: &Resource, object: &Value) -> Result<(), Status> {
    match [meta::text(object, "kind"), meta::text(object, "apiVersion")] {
        _ if resource.custom.is_none() => Ok(()),
        ["", _] => Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {}): Object 'Kind' is missing",
            resource.kind
        ))),
        [_, ""] => Err(Status::bad_request(format!(
            "the API version in the data () does not match the expected API version ({})",
            api_version_of(resource)
        ))),
        [kind, _] if kind != resource.kind => {
            let error = invalid_value("kind", format!("{kind:?}: must be {}", resource.kind));
            Err(Status::invalid(resource, meta::name(object), &[error]))
        }
        _ => Ok(()),
    }
}
