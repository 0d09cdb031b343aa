//! Update: turns a stored object and a change into a transaction.

use std::{borrow::Cow, collections::HashSet, sync::Arc};

use serde_json::{Value, json};
use skiff_resources::Part;
use skiff_store::{Entry, Op, Txn};

use super::{
    Registry, RequestContext, Target, Written,
    allocate::Allocation,
    canonical,
    commit::{Attempts, Effect, Outcome, Plan, is_to_be_removed},
    identity::{check_identity, check_uid, fill_namespace, to_storage},
    managed::{Tracking, is_same, track},
    meta,
    owners::{self, Stage},
};
use crate::{
    admission::Attributes,
    earlier_releases, keyspace,
    status::{Status, forbidden_field, invalid_value},
};

/// The fixed parameters of one update, across its attempts.
struct Update<'a> {
    ctx: &'a RequestContext,
    target: &'a Target<'a>,
    part: Part,
    tracking: Tracking,
}

/// An admitted update that is ready to be committed.
struct PlannedUpdate {
    old: Arc<Value>,
    new: Value,
    warnings: Vec<String>,
}

impl Registry {
    /// Replaces an object (or one part of it). `object.metadata.resourceVersion`, where given, is a
    /// precondition.
    ///
    /// # Errors
    /// 404, 409 `Conflict`, 422, 403.
    pub async fn update(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        part: Part,
        object: Value,
    ) -> Result<Written, Status> {
        let resource = target.resource;
        check_identity(target, &object)?;
        let version = meta::text(&object, "metadata.resourceVersion");
        let uid = meta::uid(&object).to_owned();
        let is_to_be_made = || {
            part == Part::Main && resource.rules.create_on_update && self.store().get(&target.key()).is_none()
        };
        if is_to_be_made() {
            self.fresh(None).await?;
        }
        if is_to_be_made() {
            self.check_may_create(&ctx.user, target)?;
            check_uid(target, &uid, None)?;
            if !version.is_empty() && version != "0" {
                return Err(Status::conflict(
                    resource,
                    target.name,
                    "StorageError: invalid object, Code: 4, AdditionalErrorMsg: Precondition failed: the object does not exist",
                ));
            }
            let mut object = object;
            meta::metadata(&mut object).insert("name".into(), json!(target.name));
            meta::metadata(&mut object).remove("resourceVersion");
            return self.create(ctx, resource, target.namespace, object).await;
        }

        let again = version.is_empty() || !self.store().is_alone();
        let mut object = object;
        to_storage(resource, &mut object)?;
        owners::deduplicate(ctx, &mut object, Stage::Request);
        let mut object = Some(object);
        self.modify(ctx, target, part, Tracking::Needed, |old| {
            check_uid(target, &uid, Some(old))?;

            // A second try, which needs its own copy, happens only for updates without a revision and
            // where others may have written.
            let next = if again { object.clone() } else { object.take() };
            next.ok_or_else(|| Status::modified(resource, target.name))
        })
        .await
    }

    /// Reads, changes and writes, and retries on a conflict.
    pub(super) async fn modify(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        part: Part,
        tracking: Tracking,
        mut change: impl FnMut(&Arc<Value>) -> Result<Value, Status>,
    ) -> Result<Written, Status> {
        let update = Update {
            ctx,
            target,
            part,
            tracking,
        };
        let mut attempts = Attempts::new(self, target);
        loop {
            let plan = self.plan_update(&update, attempts.entry(), &mut change).await;
            let outcome = match plan {
                Ok(Plan::Write(txn, planned)) => {
                    let quota = self.quota(target.resource, &planned.new, Some(&planned.old));
                    let committed = attempts.write(txn, Some(quota)).await?;
                    committed.map(|committed| Outcome::Written(committed, planned))
                }
                no_write => attempts.commit(no_write).await?,
            };
            match outcome {
                None => {}
                Some(Outcome::Nothing(written)) => return Ok(written),
                Some(Outcome::Written(committed, PlannedUpdate { new, warnings, .. })) => {
                    let entry = committed.entries.into_iter().next().flatten();
                    return Written::stored(self, target.resource, entry, new, Effect::Updated, warnings)
                        .await;
                }
            }
        }
    }

    /// Adds an update to a transaction over several objects. Tracks no fields and charges no quota.
    pub(super) async fn stage(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        part: Part,
        txn: &mut Txn,
        change: impl Fn(&mut Value),
    ) -> Result<(), Status> {
        let update = Update {
            ctx,
            target,
            part,
            tracking: Tracking::Done,
        };
        let entry = Attempts::new(self, target).entry()?;
        let unchanged = keyspace::unchanged(&entry);
        let mut change = |old: &Arc<Value>| {
            let mut new = Value::clone(old);
            change(&mut new);
            Ok(new)
        };
        match self.plan_update(&update, Ok(entry), &mut change).await? {
            Plan::Nothing(_) => txn.compare.push(unchanged),
            Plan::Write(own, _) => {
                txn.compare.extend(own.compare);
                txn.ops.extend(own.ops);
            }
        }
        Ok(())
    }

    /// Applies the change to the object as this member has it.
    async fn plan_update(
        &self,
        update: &Update<'_>,
        entry: Result<Entry, Status>,
        change: &mut impl FnMut(&Arc<Value>) -> Result<Value, Status>,
    ) -> Result<Plan<Written, PlannedUpdate>, Status> {
        let entry = entry?;
        let resource = update.target.resource;
        let stored = self.parse(&entry)?;
        let entry = self.presented(resource, entry).await?;
        let old = if resource.custom.is_some() {
            self.parse(&entry)?
        } else {
            resource.with_newer_defaults(earlier_releases::in_canonical_form(&stored))
        };
        let mut new = change(&old)?;
        let sent: Vec<_> = meta::SERVER_FIELDS
            .into_iter()
            .filter(|field| new["metadata"][field] != old["metadata"][field])
            .map(|field| (field, new["metadata"][field].clone()))
            .collect();
        check_metadata(update.target, update.part, &old, &entry, &mut new)?;
        let (warnings, mut allocation) = self.admit_update(update, &sent, &stored, &old, &mut new).await?;
        // Kubernetes clears `selfLink` only when it stores the object.
        if !update.ctx.dry_run {
            meta::metadata(&mut new).remove("selfLink");
        }

        let (is_unchanged, to_store) = if resource.custom.is_some() {
            // Compared as stored: writing a custom object back unchanged moves it to the storage version and
            // saves its defaults.
            let to_store = self.in_storage_version(resource, &new).await?;
            (is_same(&stored, &to_store), to_store)
        } else {
            let is_unchanged = is_same(&old, &new);
            self.emulation().add_nulls(resource, &mut new);
            (is_unchanged, Cow::Borrowed(&new))
        };
        if is_unchanged {
            return Ok(Plan::Nothing(Written {
                bytes: self.codec().bytes(resource, &entry, entry.mod_revision)?,
                value: old,
                created: false,
                warnings,
            }));
        }
        let value = self.codec().encode(resource, &entry.key, &to_store)?;
        if update.ctx.dry_run {
            self.quota(resource, &new, Some(&old)).check().await?;
            return Written::dry(self, resource, &to_store, Effect::Updated, warnings)
                .await
                .map(Plan::Nothing);
        }
        let mut txn = keyspace::if_unchanged(&entry);
        if is_to_be_removed(resource, &new) {
            self.release(resource, &new, &mut allocation);
            txn.ops.push(Op::Delete(entry.key, Some(value)));
        } else {
            txn.ops.push(Op::Put(entry.key, value));
        }
        allocation.into_txn(&mut txn);
        Ok(Plan::Write(txn, PlannedUpdate { old, new, warnings }))
    }

    /// Runs defaults, field tracking, admission and the strategy over a changed object. Returns the warnings,
    /// and a Service's allocation.
    async fn admit_update(
        &self,
        update: &Update<'_>,
        sent_metadata: &[(&str, Value)],
        stored: &Value,
        old: &Value,
        new: &mut Value,
    ) -> Result<(Vec<String>, Allocation), Status> {
        let Update {
            ctx, target, part, ..
        } = *update;
        let resource = target.resource;
        let strategy = &resource.strategy;
        let mut errors = canonical::empty_list_errors(ctx, resource, part, new, stored);
        canonical::normalize(new);
        resource.keep_former_defaults(new, old);
        let emulation = self.emulation();
        emulation.without_later_defaults(resource, new, |new| strategy.default_within_limit(new))?;
        // Before admission, as in Kubernetes: the client does not own what the server adds.
        if update.tracking == Tracking::Needed {
            track(ctx, resource, part.name(), Some(old), new);
        }
        let attributes = Attributes {
            sent_metadata,
            ..Attributes::update(self, ctx, resource, part, old)
        };
        self.admission.mutate(&attributes, new).await?;
        owners::deduplicate(ctx, new, Stage::Admitted);
        resource.keep_metadata(part, new, old);
        emulation.prepare_update(resource, part, new, old);
        canonical::normalize(new);
        errors.extend(resource.validate_update(part, new, old));
        errors.extend(emulation.errors(resource, part, new, Some(old)));
        if !errors.is_empty() {
            return Err(Status::invalid(resource, target.name, &errors));
        }
        let mut warnings = resource.update_warnings(part, new, old);
        let allocate = || {
            let mut allocation = Allocation::default();
            self.allocate(resource, Some(old), new, &mut allocation)?;
            Ok(allocation)
        };
        let allocation = self.retry_if_stale(allocate).await?;
        warnings.extend(self.admission.validate(&attributes, new).await?);
        Ok((warnings, allocation))
    }
}

/// Checks the name, resourceVersion, uid and finalizers of a changed object, and restores the metadata that
/// no update may change.
fn check_metadata(
    target: &Target<'_>,
    part: Part,
    old: &Value,
    entry: &Entry,
    new: &mut Value,
) -> Result<(), Status> {
    let resource = target.resource;
    fill_namespace(resource, target.namespace, new)?;
    check_identity(target, new)?;
    let version = meta::text(new, "metadata.resourceVersion");
    let is_unconditional = matches!(version, "" | "0");
    if is_unconditional && resource.rules.update_needs_version {
        return Err(invalid_metadata(
            target,
            "resourceVersion",
            &json!(0),
            "must be specified for an update",
        ));
    }
    if !is_unconditional && version != entry.mod_revision.to_string() {
        if version.parse::<u64>().is_err() {
            return Err(Status::unclassified(format!(
                "strconv.ParseUint: parsing {version:?}: invalid syntax"
            )));
        }
        return Err(Status::modified(resource, target.name));
    }
    let uid = meta::uid(new);
    if !uid.is_empty() && uid != meta::uid(old) {
        // Only a patch gets here: the uid of a PUT was checked earlier.
        return Err(invalid_metadata(target, "uid", &uid.into(), "field is immutable"));
    }
    // Only a delete may set the deletion fields. A subresource that resets metadata ignores the timestamp.
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds"] {
        let is_ignored = (field == "deletionTimestamp" || resource.custom.is_some())
            && resource.kept_metadata(part).contains(&"ownerReferences");
        if !meta::deleting(old)
            && !is_ignored
            && let Some(value) = skiff_formats::json::get(&new["metadata"], field)
        {
            return Err(invalid_metadata(target, field, value, "field is immutable"));
        }
    }
    // Both `[]` and `[{}]` reset the managed fields, but canonical form would drop the first.
    if new["metadata"]["managedFields"]
        .as_array()
        .is_some_and(Vec::is_empty)
    {
        new["metadata"]["managedFields"] = json!([{}]);
    }
    meta::restore_server_fields(old, new);
    meta::omit_empty(meta::metadata(new));
    refuse_new_finalizers(target, old, new)
}

fn invalid_metadata(target: &Target<'_>, field: &str, value: &Value, detail: &str) -> Status {
    let error = invalid_value(&format!("metadata.{field}"), format!("{value}: {detail}"));
    Status::invalid(target.resource, target.name, &[error])
}

fn refuse_new_finalizers(target: &Target<'_>, old: &Value, new: &Value) -> Result<(), Status> {
    if !meta::deleting(old) {
        return Ok(());
    }
    let known: HashSet<&str> = meta::finalizers(old).into_iter().collect();
    let added: Vec<String> = meta::finalizers(new)
        .into_iter()
        .filter(|f| !known.contains(f))
        .map(|f| format!("{f:?}"))
        .collect();
    if added.is_empty() {
        return Ok(());
    }
    let why = "no new finalizers can be added if the object is being deleted, found new finalizers";
    let error = forbidden_field(
        "metadata.finalizers",
        format!("{why} []string{{{}}}", added.join(", ")),
    );
    Err(Status::invalid(target.resource, target.name, &[error]))
}
