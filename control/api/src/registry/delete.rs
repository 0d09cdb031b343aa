//! Delete: grace periods, finalizers, propagation, preconditions. Source: apiserver
//! `registry/rest/delete.go`, `registry/generic/registry/store.go`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_objects::PodFacts as _;
use skiff_resources::Resource;
use skiff_store::{Entry, Op};

use super::{
    Preconditions, Registry, RequestContext, Target,
    allocate::Allocation,
    commit::{Attempts, Outcome, Plan, is_to_be_removed},
    meta,
};
use crate::{
    admission::Attributes,
    keyspace,
    request::query::ListOptions,
    selector::Selector,
    status::{self, Status},
    storage::{
        unreadable::{self, Location},
        wire,
    },
};

/// The propagation policy for the dependents of a deleted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// The dependents lose their owner and stay.
    Orphan,
    /// The dependents are deleted after their owner.
    Background,
    /// The dependents are deleted before their owner.
    Foreground,
}

/// `meta/v1 DeleteOptions`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeleteOptions {
    /// `gracePeriodSeconds`.
    pub grace_seconds: Option<i64>,
    /// `propagationPolicy` (or the older `orphanDependents`).
    pub propagation: Option<Propagation>,
    /// `orphanDependents`, the legacy way to choose the propagation.
    pub orphan_dependents: Option<bool>,
    /// `preconditions`.
    pub preconditions: Preconditions,
    /// Whether the client sent `preconditions`. Webhooks see even empty ones.
    pub has_preconditions: bool,
    /// `ignoreStoreReadErrorWithClusterBreakingPotential`.
    pub only_if_unreadable: Option<bool>,
}

impl DeleteOptions {
    /// The name of the option [`Self::only_if_unreadable`].
    pub(crate) const UNSAFE: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";

    /// Whether this is an unsafe delete, which removes only an unreadable object.
    pub(crate) fn is_unsafe(&self) -> bool {
        self.only_if_unreadable == Some(true)
    }

    /// The warning that Kubernetes gives for deleting Jobs without a propagation policy.
    pub(crate) fn warning(&self, resource: &Resource) -> Option<String> {
        let text = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove \
                    them or set propagationPolicy=Orphan to suppress this warning";
        (self.propagation.is_none() && resource.is("batch", "jobs")).then(|| text.to_owned())
    }

    /// The options as webhooks and policies see them.
    fn to_value(&self) -> Value {
        let mut value = json!({});
        if let Some(seconds) = self.grace_seconds {
            value["gracePeriodSeconds"] = json!(if seconds < 0 { 1 } else { seconds });
        }
        if let Some(orphan) = self.orphan_dependents {
            value["orphanDependents"] = json!(orphan);
        } else if let Some(policy) = self.propagation {
            value["propagationPolicy"] = json!(format!("{policy:?}"));
        }
        if let Some(choice) = self.only_if_unreadable {
            value[Self::UNSAFE] = json!(choice);
        }
        if self.has_preconditions {
            value["preconditions"] = json!({});
        }
        let Preconditions {
            uid,
            resource_version,
        } = &self.preconditions;
        for (field, wanted) in [("uid", uid), ("resourceVersion", resource_version)] {
            if let Some(wanted) = wanted {
                value["preconditions"][field] = json!(wanted);
            }
        }
        value
    }

    /// Parses the body of a request.
    ///
    /// # Errors
    /// 422 for unknown values, and for options that exclude each other.
    pub fn from_value(value: &Value) -> Result<Self, Status> {
        let only_if_unreadable = value[Self::UNSAFE].as_bool();
        if only_if_unreadable == Some(true) {
            super::unreadable::check_unsafe_options(value)?;
        }
        let invalid =
            |reason, field, message| Status::invalid_option("DeleteOptions", reason, field, message);
        let propagation = match (
            value.get("propagationPolicy").and_then(Value::as_str),
            &value["orphanDependents"],
        ) {
            (Some(policy), Value::Bool(_)) => {
                let message = format!(
                    "Invalid value: {policy:?}: orphanDependents and deletionPropagation cannot be both set"
                );
                return Err(invalid("FieldValueInvalid", "propagationPolicy", message));
            }
            (Some("Orphan"), _) => Some(Propagation::Orphan),
            (Some("Background"), _) => Some(Propagation::Background),
            (Some("Foreground"), _) => Some(Propagation::Foreground),
            (Some(other), _) => {
                let message = format!(
                    "Unsupported value: \"{other}\": supported values: \"Foreground\", \"Background\", \"Orphan\", \"nil\""
                );
                return Err(invalid("FieldValueNotSupported", "propagationPolicy", message));
            }
            (None, Value::Bool(true)) => Some(Propagation::Orphan),
            (None, Value::Bool(false)) => Some(Propagation::Background),
            (None, _) => None,
        };
        let text = |path: &str| skiff_formats::json::get(value, path)?.as_str().map(str::to_owned);
        Ok(Self {
            grace_seconds: value["gracePeriodSeconds"].as_i64(),
            propagation,
            orphan_dependents: value["orphanDependents"].as_bool(),
            has_preconditions: value["preconditions"].is_object(),
            only_if_unreadable,
            preconditions: Preconditions {
                uid: text("preconditions.uid"),
                resource_version: text("preconditions.resourceVersion"),
            },
        })
    }
}

/// The result of a delete.
#[derive(Clone, Debug)]
pub struct Deleted {
    /// The body of the answer: the object, or a `Status`.
    pub bytes: Bytes,
    /// Whether the object is gone.
    pub gone: bool,
}

/// The data for the response to a delete.
struct Change {
    old: Arc<Value>,
    /// The new state, which a dry run or a removal does not store.
    new: Value,
    gone: bool,
    /// Whether the object is only marked, although nothing holds it.
    is_staged: bool,
}

const ORPHAN: &str = "orphan";
const FOREGROUND: &str = "foregroundDeletion";
/// The number of objects of a collection that are deleted concurrently, sharing log writes.
const DELETE_CONCURRENCY: usize = 32;
/// The size above which the objects of a collection are deleted one at a time, because each is held in its
/// parsed form.
const LARGE_OBJECT: usize = 64 << 10;
/// Kubernetes marks and removes a pod without a grace period in two writes, and operators' tests need their
/// controller to read the pod in between. This pause stands for the second write's trip to etcd.
const TERMINATING_PAUSE: Duration = Duration::from_millis(20);

impl Registry {
    /// Deletes an object, or starts its deletion.
    ///
    /// # Errors
    /// 404, 403 from admission, and 409 when a precondition fails or an unsafe delete finds a readable
    /// object.
    pub async fn delete(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        options: &DeleteOptions,
    ) -> Result<Deleted, Status> {
        let (deleted, uid) = self.delete_step(ctx, target, options).await?;
        if uid.is_none() {
            return Ok(deleted);
        }
        tokio::time::sleep(TERMINATING_PAUSE).await;
        let ctx = RequestContext {
            is_nested: true,
            ..ctx.clone()
        };
        let mut options = DeleteOptions::default();
        options.preconditions.uid = uid;
        match self.delete_step(&ctx, target, &options).await {
            Ok((removed, _)) => Ok(removed),
            // Another request has removed the pod meanwhile.
            Err(status) if matches!(status.code, 404 | 409) => Ok(deleted),
            Err(status) => Err(status),
        }
    }

    /// Makes one write of a delete. Also returns the UID of a pod that is only marked, and that a second step
    /// must remove.
    async fn delete_step(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        options: &DeleteOptions,
    ) -> Result<(Deleted, Option<String>), Status> {
        let resource = target.resource;
        let mut attempts = Attempts::new(self, target);
        let (committed, change) = loop {
            let plan = self.plan_delete(ctx, target, options, attempts.entry()).await;
            match attempts.commit(plan).await? {
                None => {}
                Some(Outcome::Nothing(deleted)) => return Ok((deleted, None)),
                Some(Outcome::Written(committed, change)) => break (committed, change),
            }
        };
        // The delete has succeeded. If its result cannot be read or converted, the answer has the planned
        // state.
        let bytes = match committed.entries.into_iter().next().flatten() {
            Some(entry) => {
                let entry = self.presented(resource, entry).await;
                entry
                    .and_then(|entry| self.codec().bytes(resource, &entry, committed.revision))
                    .ok()
            }
            None => None,
        };
        let remaining = change.is_staged.then(|| meta::uid(&change.old).to_owned());
        let bytes = bytes.unwrap_or_else(|| wire(resource, change.new));
        Ok((answer(resource, &change.old, bytes, change.gone), remaining))
    }

    /// Plans a delete from this member's state.
    async fn plan_delete(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        options: &DeleteOptions,
        entry: Result<Entry, Status>,
    ) -> Result<Plan<Deleted, Change>, Status> {
        let resource = target.resource;
        let object_key = target.key();
        let entry = entry?;
        let Ok(old) = self.parse(&entry) else {
            let (txn, new) = self.plan_unreadable_delete(ctx, target, options, &entry)?;
            let old = Arc::new(new.clone());
            let gone = !meta::deleting(&new);
            if ctx.dry_run {
                return Ok(Plan::Nothing(answer(resource, &old, wire(resource, new), gone)));
            }
            return Ok(Plan::Write(
                txn,
                Change {
                    old,
                    new,
                    gone,
                    is_staged: false,
                },
            ));
        };
        if options.is_unsafe() {
            let why = "unsafe deletion is not allowed because the object is decodable from storage";
            return Err(Status::conflict(resource, target.name, why));
        }
        options.preconditions.check(target, &old)?;
        // A custom object is marked in the version in which it is stored, and shown in that of the request.
        let entry = self.presented(resource, entry).await?;
        let shown = if resource.custom.is_some() {
            self.parse(&entry)?
        } else {
            old.clone()
        };
        let mut effective = options.to_value();
        if !meta::deleting(&old) && resource.strategy.default_grace_seconds(&old).is_some() {
            effective["gracePeriodSeconds"] = grace(resource, &old, options.grace_seconds).into();
        }
        let attributes = Attributes::delete(self, ctx, resource, &shown, &effective);
        self.admission.delete(&attributes, &shown).await?;
        let mut new = (*old).clone();
        mark(resource, &mut new, options);
        let gone = is_to_be_removed(resource, &new);
        let codec = self.codec();
        if !gone && new == *old {
            let bytes = codec.bytes(resource, &entry, entry.mod_revision)?;
            return Ok(Plan::Nothing(Deleted { bytes, gone }));
        }
        // An object that is removed at once is seen as it was, unless its kind has a grace period.
        let is_marked =
            !gone || meta::deleting(&old) || resource.strategy.default_grace_seconds(&old).is_some();
        if ctx.dry_run {
            let mut shown = (*shown).clone();
            if is_marked {
                mark(resource, &mut shown, options);
            }
            let bytes = wire(resource, shown);
            return Ok(Plan::Nothing(answer(resource, &old, bytes, gone)));
        }
        let is_staged = gone && is_marked && !meta::deleting(&old) && self.profile().has_test_timing;
        let gone = gone && !is_staged;
        let mut txn = keyspace::if_unchanged(&entry);
        if gone {
            let last = if is_marked { &new } else { &old };
            let last = codec.encode(resource, &object_key, last)?;
            txn.ops.push(Op::Delete(object_key, Some(last)));
            let mut allocation = Allocation::default();
            self.release(resource, &old, &mut allocation);
            allocation.into_txn(&mut txn);
        } else {
            let value = codec.encode(resource, &object_key, &new)?;
            txn.ops.push(Op::Put(object_key, value));
        }
        Ok(Plan::Write(
            txn,
            Change {
                old,
                new,
                gone,
                is_staged,
            },
        ))
    }

    /// Deletes everything that is selected; returns it, as it was, in a list, and a warning about unreadable
    /// objects that were left because the selector needs their content.
    ///
    /// # Errors
    /// 422 for an unsafe delete, or else the first failure that is not "already gone".
    pub async fn delete_collection(
        &self,
        ctx: &RequestContext,
        resource: &Resource,
        namespace: &str,
        list: &ListOptions,
        options: &DeleteOptions,
    ) -> Result<(Bytes, Option<String>), Status> {
        if options.is_unsafe() {
            let why = "is not allowed with DELETECOLLECTION, try again after removing the option";
            return Err(super::unreadable::invalid_unsafe_option([why.to_owned()]));
        }
        let page = self.list(resource, namespace, list).await?;
        let mut selected: Vec<Entry> = page.items.iter().map(|item| item.entry.clone()).collect();
        let mut warning = None;
        if Selector::parse(&list.label_selector, &list.field_selector, resource)?.is_by_name() {
            selected.extend(page.unreadable.iter().cloned());
        } else {
            warning = unreadable::warning(&page.unreadable);
        }
        let has_large = selected.iter().any(|entry| entry.value.len() > LARGE_OBJECT);
        for some in selected.chunks(if has_large { 1 } else { DELETE_CONCURRENCY }) {
            let deletes = some
                .iter()
                .map(|entry| self.delete_listed(ctx, resource, entry, options));
            futures::future::try_join_all(deletes).await?;
        }
        Ok((
            page.in_wire_form(resource)
                .to_bytes(&super::api_version_of(resource), &resource.list_kind),
            warning,
        ))
    }
    async fn delete_listed(
        &self,
        ctx: &RequestContext,
        resource: &Resource,
        entry: &Entry,
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        let Some(at) = Location::parse(&entry.key) else {
            return Ok(());
        };
        let target = at.target(resource);
        match self.delete(ctx, &target, options).await {
            Err(status) if status.code != 404 => Err(status),
            _ => Ok(()),
        }
    }
}

fn answer(resource: &Resource, old: &Value, bytes: Bytes, gone: bool) -> Deleted {
    let bytes = if gone && !resource.rules.delete_returns_object {
        status::deleted(resource, meta::name(old), meta::uid(old))
    } else {
        bytes
    };
    Deleted { bytes, gone }
}

/// Marks an object as terminating: sets the finalizers of the propagation policy, the timestamp and the grace
/// period.
fn mark(resource: &Resource, object: &mut Value, options: &DeleteOptions) {
    let policy = options
        .propagation
        .or_else(|| default_propagation(resource, object));
    // The garbage collector ignores Events, so it would never remove its finalizer.
    if resource.storage() != ("", "events")
        && let Some(policy) = policy
    {
        propagate(object, policy);
    }
    let now = meta::now();
    let grace = grace(resource, object, options.grace_seconds);
    let held = !meta::finalizers(object).is_empty();
    let was_deleting = meta::deleting(object);
    let left = object["metadata"]["deletionGracePeriodSeconds"].as_i64();
    let generation = object["metadata"]["generation"].as_i64().unwrap_or(0);
    let metadata = meta::metadata(object);
    if was_deleting {
        // A second delete can only shorten the grace period, and only with an explicit one.
        let shortens = |left| options.grace_seconds.is_some() && grace < left;
        if left.is_some_and(shortens) || (left.is_none() && !held && !resource.is("", "namespaces")) {
            metadata.insert("deletionGracePeriodSeconds".into(), json!(grace));
            if let Some(left) = left {
                let begun = metadata
                    .get("deletionTimestamp")
                    .and_then(Value::as_str)
                    .and_then(|t| t.parse::<jiff::Timestamp>().ok())
                    .map_or(now, |t| t.as_second() - left);
                metadata.insert(
                    "deletionTimestamp".into(),
                    json!(meta::rfc3339(begun.saturating_add(grace))),
                );
            }
        }
        return;
    }
    metadata.insert(
        "deletionTimestamp".into(),
        json!(meta::rfc3339(now.saturating_add(grace))),
    );
    metadata.insert("deletionGracePeriodSeconds".into(), json!(grace));
    if generation > 0 && !resource.is("apiextensions.k8s.io", "customresourcedefinitions") {
        metadata.insert("generation".into(), json!(generation + 1));
    }
    resource.strategy.begin_deletion(object);
}

/// Returns the grace period. Only kinds with a default have one.
fn grace(resource: &Resource, object: &Value, asked: Option<i64>) -> i64 {
    let Some(default) = resource.strategy.default_grace_seconds(object) else {
        return 0;
    };
    if resource.is("", "pods") && (object.node_name().is_empty() || object.has_ended()) {
        return 0;
    }
    match asked.unwrap_or(default) {
        negative if negative < 0 => 1,
        seconds => seconds,
    }
}

/// The policy of a delete that names none. ReplicationControllers and Jobs orphan their pods, unless an
/// earlier delete or a finalizer has chosen already.
fn default_propagation(resource: &Resource, object: &Value) -> Option<Propagation> {
    let is_chosen = || meta::deleting(object) || meta::finalizers(object).contains(&FOREGROUND);
    (resource.rules.orphans_by_default && !is_chosen()).then_some(Propagation::Orphan)
}

fn propagate(object: &mut Value, policy: Propagation) {
    let mut finalizers: Vec<String> = meta::finalizers(object)
        .into_iter()
        .filter(|f| *f != ORPHAN && *f != FOREGROUND)
        .map(str::to_owned)
        .collect();
    match policy {
        Propagation::Orphan => finalizers.push(ORPHAN.into()),
        Propagation::Foreground => finalizers.push(FOREGROUND.into()),
        Propagation::Background => {}
    }
    let metadata = meta::metadata(object);
    if finalizers.is_empty() {
        metadata.remove("finalizers");
    } else {
        metadata.insert("finalizers".into(), json!(finalizers));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(kind: &str) -> &'static Resource {
        skiff_resources::table()
            .iter()
            .find(|r| r.kind == kind)
            .expect("a row")
    }

    #[test]
    fn a_foreground_delete_leaves_a_finalizer() {
        let mut object = json!({"metadata": {"name": "a", "generation": 1}});
        let options = DeleteOptions {
            propagation: Some(Propagation::Foreground),
            ..DeleteOptions::default()
        };
        mark(row("Deployment"), &mut object, &options);
        assert_eq!(object["metadata"]["finalizers"], json!(["foregroundDeletion"]));
        assert_eq!(object["metadata"]["generation"], 2);
        assert!(!is_to_be_removed(row("Deployment"), &object));
    }

    #[test]
    fn only_replication_controllers_and_jobs_orphan_by_default() {
        let finalizers = |kind, before: Value, propagation| {
            let mut object = json!({"metadata": {"name": "a", "finalizers": before}});
            let options = DeleteOptions {
                propagation,
                ..DeleteOptions::default()
            };
            mark(row(kind), &mut object, &options);
            meta::finalizers(&object).join(",")
        };
        for kind in ["ReplicationController", "Job"] {
            assert_eq!(finalizers(kind, json!([]), None), ORPHAN);
            assert_eq!(finalizers(kind, json!([FOREGROUND]), None), FOREGROUND);
            assert_eq!(finalizers(kind, json!([]), Some(Propagation::Background)), "");
        }
        for kind in ["ReplicaSet", "CronJob", "StatefulSet"] {
            assert_eq!(finalizers(kind, json!([]), None), "");
        }
    }

    #[test]
    fn an_unscheduled_pod_goes_at_once_and_a_running_one_gets_its_grace() {
        let mut pod = json!({"metadata": {"name": "a"}, "spec": {"terminationGracePeriodSeconds": 30}});
        mark(row("Pod"), &mut pod, &DeleteOptions::default());
        assert!(is_to_be_removed(row("Pod"), &pod));
        let mut pod = json!({"metadata": {"name": "a"},
            "spec": {"terminationGracePeriodSeconds": 30, "nodeName": "n"}});
        mark(row("Pod"), &mut pod, &DeleteOptions::default());
        assert_eq!(pod["metadata"]["deletionGracePeriodSeconds"], 30);
        assert!(!is_to_be_removed(row("Pod"), &pod));
        let now = DeleteOptions {
            grace_seconds: Some(0),
            ..DeleteOptions::default()
        };
        mark(row("Pod"), &mut pod, &now);
        assert!(is_to_be_removed(row("Pod"), &pod));
    }
}
