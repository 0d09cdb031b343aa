//! Patches: JSON, merge, strategic merge and server-side apply.

use std::borrow::Cow;

use bytes::Bytes;
use serde_json::Value;
use skiff_resources::Part;
use skiff_schema::{Layout, Writer};

use super::{
    Registry, RequestContext, Target, Written, api_version_of,
    identity::{check_identity, to_storage},
    managed::Tracking,
    meta, sleep,
};
use crate::{
    request::body,
    status::{Status, invalid_value},
};

/// The format of a patch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchFormat {
    /// `application/json-patch+json` (RFC 6902).
    Json,
    /// `application/merge-patch+json` (RFC 7386).
    Merge,
    /// `application/strategic-merge-patch+json`.
    Strategic,
    /// `application/apply-patch+yaml`: server-side apply.
    Apply,
}

/// The media types of patches, as a 415 lists them.
const ACCEPTED: &str = "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml, \
                        application/strategic-merge-patch+json";

/// The patch formats of a custom resource, which has no patch strategies.
const ACCEPTED_BY_CUSTOM: &str =
    "application/json-patch+json, application/merge-patch+json, application/apply-patch+yaml";

impl PatchFormat {
    /// Parses the media type of the body.
    ///
    /// # Errors
    /// 415.
    pub fn from_media_type(media: &str) -> Result<Self, Status> {
        match media {
            "application/json-patch+json" => Ok(Self::Json),
            "application/merge-patch+json" => Ok(Self::Merge),
            "application/strategic-merge-patch+json" => Ok(Self::Strategic),
            "application/apply-patch+yaml" => Ok(Self::Apply),
            _ => Err(Status::unsupported_media_type(ACCEPTED)),
        }
    }
}

/// A patch as sent.
#[derive(Clone, Debug)]
pub struct Patch {
    /// The format of the patch.
    pub format: PatchFormat,
    /// The text of the patch.
    pub body: Bytes,
    /// `force`: take fields from other managers (server-side apply).
    pub force: bool,
}

impl Patch {
    /// Returns a JSON merge patch.
    pub fn merge(change: &Value) -> Self {
        Self {
            format: PatchFormat::Merge,
            body: change.to_string().into(),
            force: false,
        }
    }
}

/// A stored object in the shape of the request's version.
fn from_storage<'a>(target: &Target<'_>, object: &'a Value) -> Cow<'a, Value> {
    let strategy = &target.resource.strategy;
    if strategy.is_storage_form() {
        return Cow::Borrowed(object);
    }
    let mut object = object.clone();
    strategy.from_storage(&mut object);
    Cow::Owned(object)
}

/// Returns the error for a patch with a malformed result. Kubernetes puts the whole patched object before the
/// reason.
fn invalid(why: &str) -> Status {
    let error = invalid_value("patch", why);
    Status::invalid_kind("", "", "", &[error])
}

fn invalid_option(reason: &'static str, field: &str, message: &str) -> Status {
    Status::invalid_option("PatchOptions", reason, field, message.to_owned())
}

/// Returns the field manager of a server-side apply, which the client must name.
pub(super) fn applier(ctx: &RequestContext) -> Result<&str, Status> {
    if ctx.field_manager.is_empty() {
        let message = "Required value: is required for apply patch";
        return Err(invalid_option("FieldValueRequired", "fieldManager", message));
    }
    Ok(&ctx.field_manager)
}

/// Refuses a patch of the `apiVersion` or `kind` of a built-in object. A strategic merge patch ignores them.
pub(super) fn check_type(format: PatchFormat, old: &Value, new: &mut Value) -> Result<(), Status> {
    for field in ["apiVersion", "kind"] {
        match meta::text(new, field) {
            given if old[field] == given => {}
            given if format == PatchFormat::Strategic || (field, given) == ("kind", "") => {
                skiff_formats::json::carry(field, old, new)
            }
            "" => return Err(Status::bad_request(format!("a patch may not remove {field}"))),
            given => return Err(invalid(&format!("{field} {given:?} does not match the object"))),
        }
    }
    Ok(())
}

/// Checks a patched object against its type, and treats unknown fields as the client asked. Returns the
/// warnings.
///
/// # Errors
/// 422 for a value of the wrong type.
pub(super) fn check_fields(
    ctx: &RequestContext,
    ty: Option<Layout<'_>>,
    object: &mut Value,
) -> Result<Vec<String>, Status> {
    let Some(ty) = ty else {
        return Ok(Vec::new());
    };

    let problems = ty.prune(object).map_err(|error| invalid(&error.to_string()))?;
    let problems: Vec<String> = problems.into_iter().map(|p| p.0).collect();
    body::strict(problems, ctx.field_validation, &invalid)
}

/// Runs `check` on a patched object without its large unchanged parts, which were checked before they were
/// stored.
fn without_unchanged<T>(
    old: &Value,
    new: &mut Value,
    check: impl FnOnce(&mut Value) -> Result<T, Status>,
) -> Result<T, Status> {
    let parts = [("", "spec"), ("", "status"), ("/metadata", "managedFields")];
    let aside = parts.map(|(parent, name)| {
        let members = new.pointer_mut(parent)?.as_object_mut()?;
        if members.get(name) != old.pointer(parent)?.get(name) {
            return None;
        }
        Some((parent, members.remove_entry(name)?))
    });
    let checked = check(new)?;
    for (parent, (name, value)) in aside.into_iter().flatten() {
        if let Some(Value::Object(members)) = new.pointer_mut(parent) {
            members.insert(name, value);
        }
    }
    Ok(checked)
}

impl Registry {
    /// Patches an object, or with server-side apply creates it.
    ///
    /// # Errors
    /// 400 for a broken patch, 422 for one that can't be applied, 409 for conflicts, and those of an update.
    pub async fn patch(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        part: Part,
        patch: &Patch,
    ) -> Result<Written, Status> {
        if patch.format == PatchFormat::Apply {
            return self.apply(ctx, target, part, patch).await;
        }
        if patch.force {
            let message = "Forbidden: may not be specified for non-apply patch";
            return Err(invalid_option("FieldValueForbidden", "force", message));
        }
        let resource = target.resource;
        let parsed = body::json(&patch.body)?;
        if patch.format == PatchFormat::Merge && !parsed.is_object() {
            return Err(Status::bad_request("error decoding patch: it is not an object"));
        }
        let ty = resource.schema.ty();
        self.modify(ctx, target, part, Tracking::Needed, |old| {
            let failed = Status::patch;
            let old = sleep::patch_base(resource, from_storage(target, old), &parsed);
            let mut new = match (patch.format, ty) {
                (PatchFormat::Json, _) => skiff_schema::json_patch(&old, &parsed).map_err(failed)?,
                (PatchFormat::Strategic, Some(ty)) => {
                    skiff_schema::strategic_merge_patch(&old, &parsed, ty).map_err(failed)?
                }
                (PatchFormat::Strategic, None) => {
                    return Err(Status::unsupported_media_type(ACCEPTED_BY_CUSTOM));
                }
                (PatchFormat::Merge | PatchFormat::Apply, _) => skiff_schema::merge_patch(&old, &parsed),
            };
            let check = |new: &mut Value| check_fields(ctx, resource.schema.layout(), new);
            let warnings = without_unchanged(&old, &mut new, check)?;
            ctx.warnings.extend(warnings.iter().map(String::as_str));
            if ty.is_some() {
                check_type(patch.format, &old, &mut new)?;
            } else if let Some(field) = ["apiVersion", "kind"]
                .into_iter()
                .find(|field| new[field] != old[field])
            {
                return Err(invalid(&format!("{field} must be {}", old[field])));
            }
            sleep::keep_saved_replicas(resource, &old, &mut new);
            to_storage(resource, &mut new)?;
            Ok(new)
        })
        .await
    }

    async fn apply(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        part: Part,
        patch: &Patch,
    ) -> Result<Written, Status> {
        let resource = target.resource;
        let (mut applied, warnings) = body::yaml(&patch.body, ctx.field_validation)?;
        ctx.warnings.extend(warnings.iter().map(String::as_str));
        let api_version = api_version_of(resource);
        for (field, expected) in [("apiVersion", &*api_version), ("kind", &resource.kind)] {
            match applied.get(field).and_then(Value::as_str) {
                Some(given) if given == expected => {}
                Some(given) if field == "apiVersion" => {
                    return Err(Status::bad_request(format!(
                        "Incorrect version specified in apply patch. Specified patch version: {given}, expected: \
                         {expected}"
                    )));
                }
                _ => {
                    return Err(Status::bad_request(format!(
                        "the apply patch must be a {} of {api_version}",
                        resource.kind
                    )));
                }
            }
        }
        self.declared(target, &mut applied)?;

        self.apply_value(ctx, target, part, applied, patch.force).await
    }

    /// Refuses undeclared fields in an apply configuration, regardless of `fieldValidation`: an unknown field
    /// cannot be owned.
    fn declared(&self, target: &Target<'_>, applied: &mut Value) -> Result<(), Status> {
        let resource = target.resource;
        let api_version = api_version_of(resource);
        let Some(ty) = resource.schema.layout() else {
            return Ok(());
        };
        let problems = ty.prune_applied(applied).map_err(Status::patch)?;
        let unknown: Vec<String> = problems
            .iter()
            .filter_map(|problem| problem.0.strip_prefix("unknown field \"")?.strip_suffix('"'))
            .map(|field| format!(".{field}: field not declared in schema"))
            .collect();
        if unknown.is_empty() {
            return Ok(());
        }
        Err(Status::unclassified(format!(
            "failed to create typed patch object ({}/{}; {api_version}, Kind={}): {}",
            target.namespace,
            target.name,
            resource.kind,
            if let [one] = unknown.as_slice() {
                one.clone()
            } else {
                format!("errors:\n  {}", unknown.join("\n  "))
            }
        )))
    }

    /// Applies an object that was checked.
    async fn apply_value(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        part: Part,
        applied: Value,
        force: bool,
    ) -> Result<Written, Status> {
        let resource = target.resource;
        let manager = applier(ctx)?;
        let subresource = part.name();
        let api_version = api_version_of(resource);
        let Some(ty) = resource.schema.layout() else {
            return Err(Status::unsupported_media_type(ACCEPTED));
        };
        let metadata = &applied["metadata"];
        let creates = part == Part::Main;
        let uid = metadata
            .get("uid")
            .and_then(Value::as_str)
            .filter(|uid| !uid.is_empty())
            .map(str::to_owned);
        loop {
            let time = meta::rfc3339(meta::now());
            let writer = Writer {
                manager,
                subresource,
                api_version: &api_version,
                time: &time,
                ignored: resource.unowned_fields(subresource),
            };
            let failed = Status::patch;
            let exists = || self.store().get(&target.key()).is_some();
            if !exists() {
                // Another member may have created the object already.
                self.fresh(None).await?;
            }
            let result = if exists() {
                self.modify(ctx, target, part, Tracking::Done, |live| {
                    let live = sleep::patch_base(resource, from_storage(target, live), &applied);
                    let mut new =
                        skiff_schema::apply(Some(&live), &applied, ty, &writer, force).map_err(failed)?;
                    to_storage(resource, &mut new)?;
                    Ok(new)
                })
                .await
            } else if !creates {
                Err(Status::not_found(resource, target.name))
            } else if let Some(uid) = &uid {
                Err(Status::conflict(
                    resource,
                    target.name,
                    &format!(
                        "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
                    ),
                ))
            } else {
                check_identity(target, &applied)?;
                self.check_may_create(&ctx.user, target)?;
                let object = skiff_schema::apply(None, &applied, ty, &writer, force).map_err(failed)?;
                self.create_tracked(ctx, resource, target.namespace, object, Tracking::Done)
                    .await
            };
            match result {
                // A concurrent create or delete has changed which operation is needed.
                Err(status) if status.reason == "AlreadyExists" && exists() => continue,
                Err(status)
                    if status.code == 404
                        && creates
                        && status
                            .details
                            .as_ref()
                            .is_some_and(|d| d.name == target.name && d.kind == resource.plural) =>
                {
                    continue;
                }
                other => return other,
            }
        }
    }
}
