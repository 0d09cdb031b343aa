//! `/scale`: maps the replica fields of a kind to an `autoscaling/v1 Scale`.

mod managers;

use serde_json::{Value, json};
use skiff_formats::json::{carry, int, remove};
use skiff_protocol::sleep::SAVED_REPLICAS;
use skiff_resources::{Part, ScalePaths, selector::LabelSelector};
use skiff_schema::Writer;

use super::{
    Patch, PatchFormat, Registry, RequestContext, Target,
    commit::RETRIES,
    managed::{Tracking, track_payload},
    meta,
    patch::check_fields,
};
use crate::{
    admission::Operation,
    request::body,
    status::{Status, invalid_value},
    storage::sleep,
};

const API_VERSION: &str = "autoscaling/v1";
/// The pointer to the desired replicas in a Scale.
const REPLICAS: &str = "/spec/replicas";
/// The sub-resource's name in managed fields.
const SCALE: &str = "scale";
/// The admission operation of a change to a Scale.
const UPDATE: (Operation, &str) = (Operation::Update(Part::Other(SCALE)), SCALE);

/// Whether a request says how many replicas there should be.
#[derive(Clone, Copy, PartialEq)]
enum Replicas {
    Stated,
    /// An apply leaves them to other managers.
    Omitted,
}

/// The Scale of an object.
pub(crate) fn from_object(object: &Value, paths: &ScalePaths) -> Value {
    let number = |pointer: &str| object.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    let metadata = &object["metadata"];
    let mut scale = json!({
        "kind": "Scale",
        "apiVersion": API_VERSION,
        "metadata": {
            "name": metadata["name"],
            "namespace": metadata["namespace"],
            "uid": metadata["uid"],
            "resourceVersion": metadata["resourceVersion"],
            "creationTimestamp": metadata["creationTimestamp"],
        },
        "spec": {},
        "status": {"replicas": number(paths.status_replicas)},
    });
    let replicas = number(paths.spec_replicas);
    if replicas != 0 {
        scale["spec"]["replicas"] = json!(replicas);
    }
    if let Some(selector) = object.pointer(paths.selector).and_then(selector_of) {
        scale["status"]["selector"] = json!(selector.to_string());
    }
    // A custom resource keeps its selector as a string, and may have neither a selector nor a namespace.
    match object.pointer(paths.selector) {
        _ if paths.selector.is_empty() => {
            meta::child(&mut scale, "status").remove("selector");
        }
        Some(Value::String(selector)) => scale["status"]["selector"] = json!(selector),
        _ => {}
    }
    meta::omit_empty(meta::metadata(&mut scale));
    scale
}

/// Parses a LabelSelector object, or the label map of a ReplicationController: only a map has string values.
fn selector_of(value: &Value) -> Option<LabelSelector> {
    if value.as_object()?.values().any(Value::is_string) {
        return Some(LabelSelector::from_map(value));
    }
    LabelSelector::from_object(Some(value)).ok()
}

impl Registry {
    fn scale_paths<'a>(target: &Target<'a>) -> Result<ScalePaths<'a>, Status> {
        target.resource.strategy.scale().ok_or_else(Status::no_such_path)
    }

    /// Reads the Scale of an object.
    ///
    /// # Errors
    /// 404.
    pub async fn get_scale(&self, target: &Target<'_>) -> Result<Value, Status> {
        let paths = Self::scale_paths(target)?;
        Ok(from_object(&*self.get_value(target).await?, &paths))
    }

    /// Replaces the Scale of an object.
    ///
    /// # Errors
    /// The errors of an update.
    pub async fn update_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        scale: &Value,
    ) -> Result<Value, Status> {
        self.change_scale(ctx, target, Replicas::Stated, |_, old| {
            Ok(tracked(ctx, old, scale.clone()))
        })
        .await
    }

    /// Patches the Scale of an object.
    ///
    /// # Errors
    /// The errors of a patch.
    pub async fn patch_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        patch: &Patch,
    ) -> Result<Value, Status> {
        if patch.format == PatchFormat::Apply {
            return self.apply_scale(ctx, target, patch).await;
        }
        let parsed = body::json(&patch.body)?;
        self.change_scale(ctx, target, Replicas::Stated, |_, scale| {
            let mut new = match patch.format {
                PatchFormat::Json => skiff_schema::json_patch(scale, &parsed).map_err(Status::patch)?,
                // Scale has no lists: the strategic patch means the same as the merge patch.
                _ => skiff_schema::merge_patch(scale, &parsed),
            };
            let warnings = check_fields(
                ctx,
                skiff_schema::lookup(API_VERSION, "Scale").map(Into::into),
                &mut new,
            )?;
            ctx.warnings.extend(warnings.iter().map(String::as_str));
            super::patch::check_type(patch.format, scale, &mut new)?;
            Ok(tracked(ctx, scale, new))
        })
        .await
    }

    async fn apply_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        patch: &Patch,
    ) -> Result<Value, Status> {
        let (mut applied, warnings) = body::yaml(&patch.body, ctx.field_validation)?;
        ctx.warnings.extend(warnings.iter().map(String::as_str));
        if applied["apiVersion"] != API_VERSION || applied["kind"] != "Scale" {
            return Err(Status::bad_request(
                "the apply patch must be a Scale of autoscaling/v1",
            ));
        }
        let ty = skiff_schema::lookup(API_VERSION, "Scale").ok_or_else(Status::no_such_path)?;
        let writer = Writer {
            manager: super::patch::applier(ctx)?,
            subresource: SCALE,
            api_version: API_VERSION,
            time: &meta::rfc3339(meta::now()),
            ignored: &[],
        };
        if applied["spec"]["replicas"].is_null() {
            remove(&mut applied, "spec.replicas");
        }
        let replicas = applied
            .pointer(REPLICAS)
            .map_or(Replicas::Omitted, |_| Replicas::Stated);
        self.change_scale(ctx, target, replicas, |live, old| {
            let mut base = old.clone();
            // The managers of a sleeping workload have set the saved replicas, so only another number is a
            // conflict.
            if replicas == Replicas::Stated
                && let Some(saved) = sleep::replicas_to_restore(target.resource, live)
            {
                set(&mut base, REPLICAS, saved.into());
            }
            skiff_schema::apply(Some(&base), &applied, ty, &writer, patch.force).map_err(Status::patch)
        })
        .await
    }

    /// Changes the Scale and passes it through admission, again if the object changes meanwhile. `change`
    /// gets the object and its Scale, and updates the Scale's managed fields.
    async fn change_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        replicas: Replicas,
        change: impl Fn(&Value, &Value) -> Result<Value, Status>,
    ) -> Result<Value, Status> {
        let paths = Self::scale_paths(target)?;
        for _ in 0..RETRIES {
            let live = self.get_value(target).await?;
            let mut old = from_object(&live, &paths);
            managers::to_scale(&live, paths.spec_replicas, &mut old);
            let requested = change(&live, &old)?;
            super::identity::check_identity(target, &requested)?;
            super::identity::check_uid(target, meta::uid(&requested), Some(&old))?;
            let seen = meta::text(&old, "metadata.resourceVersion");
            if ![seen, "", "0"].contains(&meta::text(&requested, "metadata.resourceVersion")) {
                break;
            }
            let mut new = requested.clone();
            let mutated = self
                .mutate_payload(ctx, target, UPDATE, &mut new, Some(&old))
                .await?;
            let count = checked_replicas(target, &new)?;
            let scaled = |object: &Value| {
                let mut object = object.clone();
                let is_changed = count != int(&old, "spec.replicas").unwrap_or(0);
                if replicas == Replicas::Omitted && is_changed && count == 0 {
                    // Replicas that their last manager gives up get their default. Kubernetes would stop the
                    // workload.
                    remove(&mut object, &paths.spec_replicas[1..].replace('/', "."));
                } else if replicas == Replicas::Stated || is_changed {
                    set(&mut object, paths.spec_replicas, count.into());
                    // Setting the replicas drops the saved ones, so that zero stops a sleeping workload.
                    sleep::set_annotation(&mut object, SAVED_REPLICAS, None);
                }
                managers::to_object(&requested, paths.spec_replicas, &mut object);
                carry("metadata.resourceVersion", &old, &mut object);
                object
            };
            // The validating phase sees both Scales as a client would read them.
            let before = from_object(&live, &paths);
            let after = from_object(&scaled(&live), &paths);
            let ctx = mutated.validate(&after, Some(&before)).await?;
            let write = self.modify(&ctx, target, Part::Main, Tracking::Done, |object| {
                Ok(scaled(object))
            });
            match write.await {
                Err(status) if status.reason == "Conflict" => {}
                Err(status) => return Err(status),
                Ok(written) => {
                    ctx.warnings.extend(written.warnings.iter().map(String::as_str));
                    return Ok(from_object(&written.value, &paths));
                }
            }
        }
        Err(Status::modified(target.resource, target.name))
    }

    /// Asks webhooks and policies whether an object may be scaled to `replicas`, and returns the number that
    /// they admit. They may change it, but not from or to zero.
    pub(super) async fn admit_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        object: &Value,
        replicas: i32,
    ) -> Result<i32, Status> {
        let old = from_object(object, &Self::scale_paths(target)?);
        let mut new = old.clone();
        new["spec"] = if replicas == 0 {
            json!({})
        } else {
            json!({"replicas": replicas})
        };
        self.admit_payload(ctx, target, UPDATE, &mut new, Some(&old))
            .await?;
        match i32::try_from(new["spec"]["replicas"].as_i64().unwrap_or(0)) {
            Ok(admitted) if admitted.signum() == replicas.signum() => Ok(admitted),
            _ => Err(Status::forbidden(
                target.resource,
                target.name,
                "admission changed the replicas",
            )),
        }
    }
}

/// Returns a replaced or patched Scale with its managed fields updated.
fn tracked(ctx: &RequestContext, old: &Value, mut new: Value) -> Value {
    for field in ["apiVersion", "kind"] {
        carry(field, old, &mut new);
    }
    super::canonical::normalize(&mut new);
    track_payload(ctx, SCALE, Some(old), &mut new);
    new
}

/// Returns the desired replicas of a Scale, and refuses an invalid number.
fn checked_replicas(target: &Target<'_>, scale: &Value) -> Result<i64, Status> {
    let replicas = int(scale, "spec.replicas").unwrap_or(0);
    if replicas >= 0 && i32::try_from(replicas).is_ok() {
        return Ok(replicas);
    }
    let error = invalid_value(
        "spec.replicas",
        format!("{replicas}: must be greater than or equal to 0"),
    );
    Err(Status::invalid_kind(
        "autoscaling",
        "Scale",
        target.name,
        &[error],
    ))
}

/// Sets a value at a JSON pointer of plain keys, making objects on the way.
fn set(object: &mut Value, pointer: &str, value: Value) {
    let mut keys: Vec<&str> = pointer.split('/').skip(1).collect();
    let Some(last) = keys.pop() else { return };
    let mut at = object;
    for key in keys {
        meta::child(at, key);
        at = &mut at[key];
    }
    at[last] = value;
}
