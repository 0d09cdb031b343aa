//! The parameter objects of policies, and who may refer to them.

use std::sync::Arc;

use serde_json::Value;
use skiff_resources::{
    Resource,
    selector::LabelSelector,
    value::{get, text},
};

use super::{ConfigError, GROUP};
use crate::{
    admission::Attributes,
    status::Status,
    storage::{Storage, api_version_of, key, meta},
};

/// The resource that a `paramKind` names.
pub(super) fn resource(storage: &Storage, param_kind: &Value) -> Result<Arc<Resource>, ConfigError> {
    let api_version = text(param_kind, "apiVersion");
    let kind = text(param_kind, "kind");
    let catalog = storage.catalog();
    let found = catalog
        .resources()
        .iter()
        .find(|resource| resource.kind == kind && api_version_of(resource) == api_version);
    found
        .cloned()
        .ok_or_else(|| ConfigError::UnknownParamKind(api_version.into(), kind.into()))
}

/// The objects that a `paramRef` selects for a request.
pub(super) async fn collect(
    attributes: &Attributes<'_>,
    resource: &Resource,
    reference: &Value,
) -> Result<Vec<Value>, ConfigError> {
    let storage = attributes.storage;
    let namespace = match (
        resource.namespaced,
        text(reference, "namespace"),
        attributes.namespace,
    ) {
        (false, "", _) => "",
        (false, ..) => return Err(ConfigError::UnexpectedNamespace),
        (true, "", "") => return Err(ConfigError::NoNamespace),
        (true, "", namespace) | (true, namespace, _) => namespace,
    };
    let find = || {
        let found = stored(storage, resource, namespace, reference)?;
        if found.is_empty() && reference["parameterNotFoundAction"] != "Allow" {
            return Err(Status::bad_request(
                "no params found for policy binding with `Deny` parameterNotFoundAction",
            ));
        }
        Ok(found)
    };
    let mut params = Vec::new();
    for object in storage.retry_if_stale(find).await? {
        params.push(storage.in_version(resource, Value::clone(&object)).await?);
    }
    Ok(params)
}

fn stored(
    storage: &Storage,
    resource: &Resource,
    namespace: &str,
    reference: &Value,
) -> Result<Vec<Arc<Value>>, Status> {
    match text(reference, "name") {
        "" => {
            let selector = LabelSelector::from_object(get(reference, "selector"));
            let selector = selector.map_err(|error| Status::bad_request(error.to_string()))?;
            let mut objects = storage.all_or_error(resource, namespace)?;
            objects.retain(|object| selector.matches(object));
            Ok(objects)
        }
        name => storage
            .store()
            .get(&key(resource, namespace, name))
            .iter()
            .map(|entry| storage.parse(entry))
            .collect(),
    }
}

/// Refuses a policy or binding whose author may not read its parameters, which its messages could disclose.
pub(in crate::admission) fn check_access(attributes: &Attributes<'_>, object: &Value) -> Result<(), Status> {
    let Attributes {
        storage,
        ctx,
        resource,
        old,
        ..
    } = *attributes;
    if resource.group != GROUP || resource.custom.is_some() {
        return Ok(());
    }
    let is_unchanged = |field| old.is_some_and(|old| get(old, field) == get(object, field));
    if ["spec.paramKind", "spec.paramRef", "spec.policyName"]
        .into_iter()
        .all(is_unchanged)
    {
        return Ok(());
    }
    let (param_kind, namespace, name) = match (get(object, "spec.paramKind"), get(object, "spec.paramRef")) {
        (Some(kind), _) => (Some(kind.clone()), "*", "*"),
        (None, Some(reference)) => {
            let plural = resource.plural.replace("policybindings", "policies");
            let policy = storage.try_peek(GROUP, &plural, "", text(object, "spec.policyName"))?;
            let kind = policy.and_then(|policy| get(&policy, "spec.paramKind").cloned());
            (kind, text(reference, "namespace"), text(reference, "name"))
        }
        (None, None) => return Ok(()),
    };
    // A kind that is not known yet may turn out to be any.
    let params = param_kind.and_then(|kind| self::resource(storage, &kind).ok());
    let (group, plural) = params
        .as_ref()
        .map_or(("*", "*"), |params| (&*params.group, &*params.plural));
    let verb = if name.is_empty() { "list" } else { "get" };
    let what = skiff_auth::Attributes {
        verb,
        group,
        resource: plural,
        namespace,
        name,
        ..Default::default()
    };
    if attributes.may(&what) {
        return Ok(());
    }
    let why = format!(
        "user {:?} must have {verb:?} permission on the parameters: resource {plural:?} in API group {group:?}",
        ctx.user.name
    );
    Err(Status::forbidden(resource, meta::name(object), &why))
}
