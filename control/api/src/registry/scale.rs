//! `/scale`: maps the replica fields of a kind to an `autoscaling/v1 Scale`.

use serde_json::{Value, json};
use skiff_resources::{Part, ScalePaths, selector::LabelSelector};
use skiff_schema::{FieldConflict, PatchError};

use super::{
    Patch, PatchFormat, Preconditions, Registry, RequestContext, Target, Written, commit::RETRIES,
    managed::Tracking, meta, patch::check_fields,
};
use crate::{
    admission::Operation,
    request::body,
    status::{Status, invalid_value},
};

/// The sub-resource's name in managed fields.
const SCALE: &str = "scale";
/// The admission operation of a change to a Scale.
const UPDATE: (Operation, &str) = (Operation::Update(Part::Other(SCALE)), SCALE);

/// The Scale of an object.
pub(crate) fn of(object: &Value, paths: &ScalePaths) -> Value {
    let number = |pointer: &str| object.pointer(pointer).and_then(Value::as_i64).unwrap_or(0);
    let metadata = &object["metadata"];
    let mut scale = json!({
        "kind": "Scale",
        "apiVersion": "autoscaling/v1",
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
        Ok(of(&*self.get_value(target).await?, &paths))
    }

    /// Replaces the Scale of an object.
    ///
    /// # Errors
    /// Those of an update.
    pub async fn update_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        scale: &Value,
    ) -> Result<Value, Status> {
        self.change_scale(ctx, target, |_| Ok(scale.clone())).await
    }

    /// Patches the Scale of an object.
    ///
    /// # Errors
    /// Those of a patch.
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
        self.change_scale(ctx, target, |scale| {
            let mut new = match patch.format {
                PatchFormat::Json => skiff_schema::json_patch(scale, &parsed).map_err(Status::patch)?,
                // Scale has no lists: the strategic patch means the same as the merge patch.
                _ => skiff_schema::merge_patch(scale, &parsed),
            };
            let warnings = check_fields(
                ctx,
                skiff_schema::lookup("autoscaling/v1", "Scale").map(Into::into),
                &mut new,
            )?;
            ctx.warnings.extend(warnings.iter().map(String::as_str));
            super::patch::check_type(patch.format, scale, &mut new)?;
            Ok(new)
        })
        .await
    }

    /// Server-side apply of a Scale: the replicas are applied to the object itself, and its managed fields say so
    /// under the sub-resource (Kubernetes, `ScaleHandler`).
    async fn apply_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        patch: &Patch,
    ) -> Result<Value, Status> {
        let paths = Self::scale_paths(target)?;
        let (applied, warnings) = body::yaml(&patch.body, ctx.field_validation)?;
        ctx.warnings.extend(warnings.iter().map(String::as_str));
        if applied["apiVersion"] != "autoscaling/v1" || applied["kind"] != "Scale" {
            return Err(Status::bad_request(
                "the apply patch must be a Scale of autoscaling/v1",
            ));
        }
        let layout = skiff_schema::lookup("autoscaling/v1", "Scale")
            .ok_or_else(Status::no_such_path)?
            .into();
        let mut own = json!({
            "apiVersion": super::api_version_of(target.resource),
            "kind": target.resource.kind,
            "metadata": {"name": target.name, "namespace": target.namespace},
        });
        for path in ["metadata.resourceVersion", "metadata.uid"] {
            skiff_formats::json::carry(path, &applied, &mut own);
        }
        let live = self.get_value(target).await?;
        let old = of(&live, &paths);
        let mut merged = skiff_schema::merge_configuration(&old, &applied, layout).map_err(Status::patch)?;
        if !patch.force
            && old["spec"]
                .get("replicas")
                .is_some_and(|old| *old != merged["spec"]["replicas"])
        {
            refuse_unowned(&live, &paths)?;
        }
        super::identity::check_identity(target, &merged)?;
        let ctx = &self
            .admit_payload(ctx, target, UPDATE, &mut merged, Some(&old))
            .await?;
        if let Some(replicas) = applied
            .pointer("/spec/replicas")
            .and(merged.pointer("/spec/replicas"))
        {
            let replicas = if replicas.is_null() {
                Some(0)
            } else {
                replicas.as_i64()
            };
            check(target, replicas)?;
            set(&mut own, paths.spec_replicas, replicas.into());
        }
        let written = self
            .apply_value(ctx, target, Part::Main, SCALE, own, patch.force)
            .await?;
        ctx.warnings.extend(written.warnings.iter().map(String::as_str));
        Ok(of(&written.value, &paths))
    }

    /// Changes the Scale and passes it through admission, again if the object changes meanwhile.
    async fn change_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        change: impl Fn(&Value) -> Result<Value, Status>,
    ) -> Result<Value, Status> {
        for _ in 0..RETRIES {
            let (live, paths) = (self.get_value(target).await?, Self::scale_paths(target)?);
            // A Scale without managed fields is not tracked.
            let tracking = if has_owner(&live, &paths) {
                Tracking::Under(SCALE)
            } else {
                Tracking::Done
            };
            let old = of(&live, &paths);
            let mut new = change(&old)?;
            super::identity::check_identity(target, &new)?;
            super::identity::check_uid(target, meta::uid(&new), Some(&old))?;
            let seen = meta::text(&old, "metadata.resourceVersion");
            if ![seen, "", "0"].contains(&meta::text(&new, "metadata.resourceVersion")) {
                break;
            }
            let ctx = self
                .admit_payload(ctx, target, UPDATE, &mut new, Some(&old))
                .await?;
            meta::metadata(&mut new).insert("resourceVersion".into(), seen.into());
            match self.write_scale(&ctx, target, tracking, &new).await {
                Err(status) if status.reason == "Conflict" => {}
                done => return done,
            }
        }
        Err(Status::modified(target.resource, target.name))
    }

    /// Asks webhooks and policies whether an object may be scaled to `replicas`, and returns the number that they admit. They may
    /// change it, but not from or to zero.
    pub(super) async fn admit_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        object: &Value,
        replicas: i32,
    ) -> Result<i32, Status> {
        let old = of(object, &Self::scale_paths(target)?);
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

    async fn write_scale(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        tracking: Tracking,
        scale: &Value,
    ) -> Result<Value, Status> {
        let paths = Self::scale_paths(target)?;
        let written: Written = self
            .modify(
                ctx,
                target,
                Part::Main,
                tracking,
                &Preconditions::default(),
                |old| {
                    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
                    check(target, Some(replicas))?;
                    let mut new = (**old).clone();
                    set(&mut new, paths.spec_replicas, json!(replicas));
                    // Setting the replicas drops the saved ones, so that zero stops a sleeping workload.
                    crate::storage::sleep::set_annotation(
                        &mut new,
                        skiff_protocol::sleep::SAVED_REPLICAS,
                        None,
                    );
                    let version = meta::text(scale, "metadata.resourceVersion");
                    if !version.is_empty() {
                        new["metadata"]["resourceVersion"] = json!(version);
                    }
                    let uid = meta::uid(scale);
                    if !uid.is_empty() {
                        new["metadata"]["uid"] = json!(uid);
                    }
                    Ok(new)
                },
            )
            .await?;
        ctx.warnings.extend(written.warnings.iter().map(String::as_str));
        Ok(of(&written.value, &paths))
    }
}

/// Whether a field manager owns the replicas.
fn has_owner(object: &Value, paths: &ScalePaths) -> bool {
    let field = paths.spec_replicas.replace('/', "/f:");
    let entries = skiff_formats::json::list(object, "metadata.managedFields");
    entries
        .iter()
        .any(|entry| entry["fieldsV1"].pointer(&field).is_some())
}

/// Refuses to change replicas that have no owner. Their Scale has no managed fields, so Kubernetes gives them to a placeholder.
fn refuse_unowned(object: &Value, paths: &ScalePaths) -> Result<(), Status> {
    if has_owner(object, paths) {
        return Ok(());
    }
    Err(Status::patch(PatchError::Conflicts(vec![FieldConflict {
        message: r#"conflict with "before-first-apply" with subresource "scale" using autoscaling/v1"#.into(),
        field: ".spec.replicas".into(),
    }])))
}

/// Refuses an invalid number of replicas.
fn check(target: &Target<'_>, replicas: Option<i64>) -> Result<(), Status> {
    if replicas.is_some_and(|r| r >= 0 && i32::try_from(r).is_ok()) {
        return Ok(());
    }
    let shown = replicas.map_or_else(|| "null".to_owned(), |r| r.to_string());
    let error = invalid_value(
        "spec.replicas",
        format!("{shown}: must be greater than or equal to 0"),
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
