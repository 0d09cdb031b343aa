//! Create: turns a client's object into a transaction.

use std::borrow::Cow;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_formats::json::{flag, list, text};
use skiff_resources::{FieldError, Part, Resource, names};
use skiff_store::{Compare, Op, Txn};

use super::{
    Registry, RequestContext, Written,
    allocate::{Allocation, is_service},
    canonical,
    commit::{Effect, RETRIES},
    identity::{fill_namespace, to_storage},
    key,
    managed::{Tracking, track},
    meta,
    owners::{self, Stage},
};
use crate::{
    admission::{self, Attributes},
    status::{Status, field_error},
};

/// Generated names that are tried before giving up.
const NAME_TRIES: usize = 8;

impl Registry {
    /// Creates an object in a namespace (empty for cluster scope).
    ///
    /// # Errors
    /// 409 `AlreadyExists`, 422 with field errors, 403 from admission, 404 when the namespace is missing.
    pub async fn create(
        &self,
        ctx: &RequestContext,
        resource: &Resource,
        namespace: &str,
        object: Value,
    ) -> Result<Written, Status> {
        self.create_tracked(ctx, resource, namespace, object, Tracking::Needed)
            .await
    }

    pub(super) async fn create_tracked(
        &self,
        ctx: &RequestContext,
        resource: &Resource,
        namespace: &str,
        mut object: Value,
        tracking: Tracking,
    ) -> Result<Written, Status> {
        stamp(resource, namespace, &mut object)?;
        owners::deduplicate(ctx, &mut object, Stage::Request);
        let strategy = &resource.strategy;
        let empty_lists = canonical::empty_list_errors(ctx, resource, Part::Main, &object, &Value::Null);
        canonical::normalize(&mut object);
        let emulation = self.emulation();
        emulation.without_later_defaults(resource, &mut object, |new| strategy.default_within_limit(new))?;
        // Before admission, as in Kubernetes: the client does not own what the server adds.
        if tracking == Tracking::Needed {
            track(ctx, resource, "", None, &mut object);
        }
        let attributes = Attributes::create(self, ctx, resource, namespace);
        if let Some(shown) = strategy.mutating_form(&object) {
            let mut mutated = shown.clone();
            self.admission.mutate(&attributes, &mut mutated).await?;
            if mutated != shown {
                object = mutated;
            }
        } else {
            self.admission.mutate(&attributes, &mut object).await?;
        }
        emulation.drop_disabled(resource, &mut object);
        owners::deduplicate(ctx, &mut object, Stage::Admitted);
        admission::certificate::fill_requester(resource, &ctx.user, &mut object);
        let early_warnings = strategy.warnings_before_create(&object);
        // The name is generated only now, as in Kubernetes: mutating admission sees the prefix alone.
        let prefix = meta::name(&object)
            .is_empty()
            .then(|| meta::text(&object, "metadata.generateName").to_owned());
        if prefix.as_deref() == Some("") {
            let why = "Required value: name or generateName is required";
            let error = field_error("FieldValueRequired", "metadata.name", why);
            return Err(Status::invalid(resource, "", &[error]));
        }
        for _ in 0..prefix.as_ref().map_or(1, |_| NAME_TRIES) {
            if let Some(prefix) = &prefix {
                meta::metadata(&mut object).insert("name".into(), json!(names::generate(prefix)));
            }
            emulation.without_later_defaults(resource, &mut object, |new| strategy.prepare_create(new));
            canonical::normalize(&mut object);
            let mut errors = strategy.validate(&object);
            errors.extend_from_slice(&empty_lists);
            errors.extend(emulation.errors(resource, Part::Main, &object, None));
            if !errors.is_empty() && !self.inherits_errors(ctx, resource, &object, &errors) {
                return Err(Status::invalid(resource, meta::name(&object), &errors));
            }
            emulation.add_nulls(resource, &mut object);
            let mut warnings = strategy.warnings(&object);
            warnings.extend_from_slice(&early_warnings);
            let written = if is_service(resource) {
                Box::pin(self.insert_service(&attributes, &object, &warnings)).await?
            } else {
                warnings.extend(self.admission.validate(&attributes, &object).await?);
                self.insert(&attributes, &mut object, warnings).await?
            };
            if let Some(written) = written {
                return Ok(written);
            }
        }
        Err(Status::already_exists(resource, meta::name(&object)))
    }

    /// Whether a built-in controller has copied an object's errors from the stored template of its owner.
    fn inherits_errors(
        &self,
        ctx: &RequestContext,
        resource: &Resource,
        object: &Value,
        errors: &[FieldError],
    ) -> bool {
        let controller = || {
            let reference = list(object, "metadata.ownerReferences")
                .iter()
                .find(|reference| flag(reference, "controller"))?;
            let row = self.kind(text(reference, "apiVersion"), text(reference, "kind"))?;
            // An unreadable owner excuses no error.
            let owner = self.peek(
                &row.group,
                &row.plural,
                meta::namespace(object),
                text(reference, "name"),
            )?;
            (meta::uid(&owner) == text(reference, "uid")).then_some((row, owner))
        };
        ctx.is_controller()
            && controller().is_some_and(|(row, owner)| resource.inherits_errors(errors, row, &owner))
    }

    /// Chooses a Service's addresses and ports, shows them to validating admission, and stores it.
    async fn insert_service(
        &self,
        attributes: &Attributes<'_>,
        object: &Value,
        warnings: &[String],
    ) -> Result<Option<Written>, Status> {
        let allocate = |service: &Value| {
            let mut service = service.clone();
            self.allocate(
                attributes.resource,
                None,
                &mut service,
                &mut Allocation::default(),
            )?;
            Ok(service)
        };
        let mut retries = RETRIES;
        loop {
            let mut service = self.retry_if_stale(|| allocate(object)).await?;
            // A shared node port may be one that the Service uses for another port.
            let errors = attributes.resource.strategy.validate(&service);
            if !errors.is_empty() {
                return Err(Status::invalid(attributes.resource, meta::name(object), &errors));
            }
            let warnings = [warnings, &self.admission.validate(attributes, &service).await?].concat();
            match self.insert(attributes, &mut service, warnings).await {
                // Another Service has taken one of the addresses or ports meanwhile.
                Err(status) if status.code == 422 && retries > 0 && allocate(&service).is_err() => {
                    retries -= 1
                }
                done => return done,
            }
        }
    }

    /// Stores an admitted object, and takes it out of `object`. Returns `None` if its name is in use.
    async fn insert(
        &self,
        attributes: &Attributes<'_>,
        object: &mut Value,
        warnings: Vec<String>,
    ) -> Result<Option<Written>, Status> {
        // Kubernetes checks this in its storage, so admission has had its say.
        let version = meta::text(object, "metadata.resourceVersion").parse::<u64>();
        if version.is_ok_and(|version| version > 0) && !attributes.ctx.dry_run {
            return Err(Status::unclassified(
                "resourceVersion should not be set on objects to be created",
            ));
        }
        let resource = attributes.resource;
        let object_key = key(resource, meta::namespace(object), meta::name(object));
        let converted = match self.in_storage_version(resource, object).await? {
            Cow::Owned(converted) => Some(converted),
            Cow::Borrowed(_) => None,
        };
        let mut retries = RETRIES;
        loop {
            let planned = self.retry_if_stale(|| {
                self.plan_create(attributes, &object_key, converted.as_ref().unwrap_or(object))
            });
            let (txn, allocated) = planned.await?;
            let new = allocated.as_ref().unwrap_or(object);
            let quota = self.quota(resource, new, None);
            if attributes.ctx.dry_run {
                quota.check().await?;
                let stored = converted.as_ref().unwrap_or(new);
                return Written::dry(self, resource, stored, Effect::Created, warnings)
                    .await
                    .map(Some);
            }
            match quota.commit(txn).await? {
                Ok(committed) => {
                    let entry = committed.entries.into_iter().next().flatten();
                    let stored = allocated.unwrap_or_else(|| object.take());
                    return Written::stored(self, resource, entry, stored, Effect::Created, warnings)
                        .await
                        .map(Some);
                }
                Err(skiff_store::Error::Conflict { key, .. }) if key == object_key => return Ok(None),
                // The namespace changed, or an address was taken in between.
                Err(skiff_store::Error::Conflict { .. }) if retries > 0 => retries -= 1,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// The transaction of a create and, for a Service, the object with its addresses and ports.
    fn plan_create(
        &self,
        attributes: &Attributes<'_>,
        object_key: &Bytes,
        object: &Value,
    ) -> Result<(Txn, Option<Value>), Status> {
        let resource = attributes.resource;
        let name = meta::name(object);
        let guard = admission::namespace::guard(self, resource, meta::namespace(object), name)?;
        let mut allocation = Allocation::default();
        let mut allocated = is_service(resource).then(|| object.clone());
        if let Some(service) = &mut allocated {
            self.allocate(resource, None, service, &mut allocation)?;
        }
        let value = self
            .codec()
            .encode(resource, object_key, allocated.as_ref().unwrap_or(object))?;
        if attributes.ctx.dry_run && self.store().get(object_key).is_some() {
            return Err(Status::already_exists(resource, name));
        }
        let mut txn = Txn {
            compare: vec![Compare::Absent(object_key.clone())],
            ops: vec![Op::Put(object_key.clone(), value)],
        };
        txn.compare.extend(guard);
        txn.compare.extend(self.definition_guard(resource)?);
        allocation.into_txn(&mut txn);
        Ok((txn, allocated))
    }
}

/// Gives a new object its namespace, uid and creation time, and drops the metadata that only the server sets.
fn stamp(resource: &Resource, namespace: &str, object: &mut Value) -> Result<(), Status> {
    to_storage(resource, object)?;
    fill_namespace(resource, namespace, object)?;
    meta::remove_system_fields(object);
    let now = meta::now();
    let metadata = meta::metadata(object);

    meta::omit_empty(metadata);
    metadata.insert("uid".into(), json!(meta::new_uid()));
    metadata.insert("creationTimestamp".into(), json!(meta::rfc3339(now)));
    if resource.is("", "limitranges") && !metadata.contains_key("generateName") {
        metadata.entry("name").or_insert_with(|| meta::new_uid().into());
    }

    Ok(())
}
