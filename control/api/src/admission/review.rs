//! A request as webhooks and policies see it: the `AdmissionRequest`, in the version that their rule has
//! matched.

use serde_json::{Value, json};
use skiff_resources::Resource;

use super::attributes::{Attributes, Operation};
use crate::{request::body, status::Status, storage::meta};

/// Why the mutation of a webhook or policy is not acceptable.
#[derive(Debug, thiserror::Error)]
pub(super) enum MutationError {
    #[error("the object cannot be modified in this operation")]
    NoObject,
    #[error(transparent)]
    Patch(#[from] skiff_schema::PatchError),
    #[error("the object would be larger than {} bytes", body::LIMIT)]
    TooLarge,
    #[error("the kind of the object cannot be changed")]
    KindChanged,
    #[error("the apiVersion, namespace and name of the object cannot be changed")]
    IdentityChanged,
    #[error(transparent)]
    Convert(#[from] Status),
    #[error(transparent)]
    Defaults(#[from] skiff_resources::DefaultsTooLarge),
}

/// Builds the `AdmissionRequest`. `object` is the new object, or the stored one for a delete.
pub(super) async fn request(
    attributes: &Attributes<'_>,
    matched: &Resource,
    object: &Value,
) -> Result<Value, Status> {
    let Attributes {
        storage,
        ctx,
        resource,
        operation,
        ..
    } = *attributes;
    let kind = |resource: &Resource| {
        let (group, version, kind) = attributes.payload.map_or(
            (&*resource.group, &*resource.version, &*resource.kind),
            |payload| payload.kind,
        );
        json!({"group": group, "version": version, "kind": kind})
    };
    let plural = |resource: &Resource| json!({"group": resource.group, "version": resource.version, "resource": resource.plural});
    let mut objects =
        [(operation != Operation::Delete).then_some(object), attributes.old].map(|object| object.cloned());
    if attributes.payload.is_none() {
        for object in objects.iter_mut().flatten() {
            *object = storage.in_version(matched, object.take()).await?;
        }
    }
    let [new, old] = objects;
    let mut request = json!({
        "uid": meta::new_uid(),
        "kind": kind(matched),
        "resource": plural(matched),
        "requestKind": kind(resource),
        "requestResource": plural(resource),
        "operation": operation.name(),
        "userInfo": *ctx.user,
        "dryRun": ctx.dry_run,
        "options": options(attributes),
    });
    request["object"] = new.unwrap_or_default();
    request["oldObject"] = old.unwrap_or_default();
    let name = attributes
        .payload
        .map_or_else(|| meta::name(object), |payload| payload.name);
    let namespace = if resource.is("", "namespaces") {
        name
    } else {
        attributes.namespace
    };
    let subresource = attributes.subresource();
    for (field, text) in [
        ("name", name),
        ("namespace", namespace),
        ("subResource", subresource),
        ("requestSubResource", subresource),
    ] {
        if !text.is_empty() {
            request[field] = text.into();
        }
    }
    Ok(request)
}

/// Builds the `AdmissionRequest` of the mutating phase. Kubernetes gives a new object its uid and creation
/// time only after it, and webhooks recognize a new object by their absence.
pub(super) async fn mutating_request(
    attributes: &Attributes<'_>,
    matched: &Resource,
    object: &Value,
) -> Result<Value, Status> {
    let mut request = request(attributes, matched, object).await?;
    let shown = &mut request["object"];
    if attributes.payload.is_none() && shown.is_object() {
        let metadata = meta::metadata(shown);
        for (field, value) in attributes.sent_metadata {
            metadata.insert((*field).to_owned(), value.clone());
        }
        meta::omit_empty(metadata);
        if let Some(ty) = matched.schema.ty() {
            skiff_schema::canonicalize(shown, ty);
        }
    }
    Ok(request)
}

fn options(attributes: &Attributes<'_>) -> Value {
    let kind = match attributes.operation {
        Operation::Create => "CreateOptions",
        Operation::Update(_) => "UpdateOptions",
        Operation::Delete => "DeleteOptions",
        Operation::Connect => return Value::Null,
    };
    let mut options = attributes.options.cloned().unwrap_or_else(|| json!({}));
    options["apiVersion"] = json!("meta.k8s.io/v1");
    options["kind"] = json!(kind);
    if attributes.ctx.dry_run {
        options["dryRun"] = json!(["All"]);
    }
    if !attributes.ctx.field_manager.is_empty() && attributes.operation != Operation::Delete {
        options["fieldManager"] = json!(attributes.ctx.field_manager);
    }
    if attributes.ctx.has_field_validation && attributes.operation != Operation::Delete {
        options["fieldValidation"] = format!("{:?}", attributes.ctx.field_validation).into();
    }
    options
}

/// The schema of the object of an `AdmissionRequest`.
pub(super) fn layout<'a>(
    attributes: &Attributes<'_>,
    matched: &'a Resource,
    object: &Value,
) -> Option<skiff_schema::Layout<'a>> {
    match attributes.payload {
        Some(_) => {
            skiff_schema::lookup(meta::text(object, "apiVersion"), meta::text(object, "kind")).map(Into::into)
        }
        None => matched.schema.layout(),
    }
}

/// Turns the mutated `object` of an `AdmissionRequest` into the next state of `before`: pruned, in the shape
/// of the request, and defaulted.
pub(super) async fn accept_mutation(
    attributes: &Attributes<'_>,
    matched: &Resource,
    before: &Value,
    mut mutated: Value,
) -> Result<Value, MutationError> {
    if let Some(layout) = layout(attributes, matched, before) {
        layout.prune(&mut mutated)?;
    }
    if !mutated.is_object() || mutated["kind"] != before["kind"] {
        return Err(MutationError::KindChanged);
    }
    if attributes.payload.is_some() {
        return Ok(mutated);
    }
    let is_renamed = attributes.operation != Operation::Create && meta::name(&mutated) != meta::name(before);
    if is_renamed
        || meta::namespace(&mutated) != meta::namespace(before)
        || mutated["apiVersion"] != *crate::storage::api_version_of(matched)
    {
        return Err(MutationError::IdentityChanged);
    }
    meta::restore_server_fields(before, &mut mutated);
    matched.strategy.to_storage(&mut mutated);
    let resource = attributes.resource;
    if resource.custom.is_some() {
        mutated = attributes.storage.in_version(resource, mutated).await?;
    } else if let Some(ty) = skiff_schema::lookup(meta::text(&mutated, "apiVersion"), &resource.kind) {
        skiff_schema::canonicalize(&mut mutated, ty);
    }
    resource.strategy.default_within_limit(&mut mutated)?;
    Ok(mutated)
}
