//! Reports and deletes stored objects that cannot be read.

use serde_json::{Value, json};
use skiff_formats::decode::Undecodable;
use skiff_store::{Entry, Op, Txn};

use super::{
    DeleteOptions, Propagation, Registry, RequestContext, Target, allocate::Allocation, bootstrap, meta,
};
use crate::{
    admission, keyspace,
    status::{Status, invalid_value},
    storage::unreadable::{Location, placeholder},
};

impl Registry {
    /// Counts each unreadable object that a read meets, and writes an Event about it. Never returns.
    pub(crate) async fn report_unreadable(&self) {
        while let Some((entry, why)) = self.codec().findings.next().await {
            let catalog = self.catalog();
            let at = Location::parse(&entry.key);
            let resource = at.and_then(|at| catalog.stored().find(|row| row.is(at.group, at.plural)));
            let Some(object) = resource.and_then(|resource| placeholder(resource, &entry)) else {
                continue;
            };
            let version = meta::text(&object, "apiVersion");
            let kind = meta::text(&object, "kind");
            let registry = self.clone();
            Undecodable::new(version, kind, &object["metadata"], why).report(
                "apiserver",
                |event| async move {
                    if let Err(error) = bootstrap::ensure(&registry, event).await {
                        tracing::debug!(%error, "event not written");
                    }
                },
            );
        }
    }

    /// Plans the deletion of an unreadable object. Its finalizers and grace period are unknown, so it goes at
    /// once. Returns the transaction and the object to answer with.
    pub(super) fn plan_unreadable_delete(
        &self,
        ctx: &RequestContext,
        target: &Target<'_>,
        options: &DeleteOptions,
        entry: &Entry,
    ) -> Result<(Txn, Value), Status> {
        let resource = target.resource;
        let mut object =
            placeholder(resource, entry).ok_or_else(|| Status::not_found(resource, target.name))?;
        options.preconditions.check(target, &object)?;
        // Only the check of nodes applies. Even a built-in namespace may go, because it cannot be repaired
        // otherwise.
        admission::node::check_delete(ctx, resource, &object)?;
        if options.propagation == Some(Propagation::Orphan) {
            let why = "it cannot be read, so it cannot wait for its dependents to be orphaned: remove the ownerReferences \
                       of those that are to stay, then delete it without the Orphan policy";
            return Err(Status::conflict(resource, target.name, why));
        }
        let codec = self.codec();
        let key = entry.key.clone();
        let mut txn = keyspace::if_unchanged(entry);
        // The built-in namespaces keep their content, and are created again.
        if resource.is("", "namespaces") && admission::namespace::check_delete(resource, &object).is_ok() {
            terminate_namespace(&mut object);
            txn.ops
                .push(Op::Put(key.clone(), codec.encode(resource, &key, &object)?));
            return Ok((txn, object));
        }
        // Sealing fails when the key is lost, which must not stop the deletion.
        let last = codec.encode(resource, &key, &object).ok();
        txn.ops.push(Op::Delete(key, last));
        let mut allocation = Allocation::default();
        self.release_by_owner(target, &mut allocation)?;
        allocation.into_txn(&mut txn);
        Ok((txn, object))
    }
}

/// Refuses the options that an unsafe delete could not obey without reading the object. Source:
/// `ValidateIgnoreStoreReadError` in Kubernetes.
pub(super) fn check_unsafe_options(options: &Value) -> Result<(), Status> {
    let excluded = [
        "propagationPolicy",
        "orphanDependents",
        "gracePeriodSeconds",
        "preconditions",
    ];
    let reasons: Vec<_> = excluded
        .into_iter()
        .filter(|field| !options[field].is_null())
        .map(|field| format!("cannot be set together with .{field}"))
        .collect();
    if reasons.is_empty() {
        Ok(())
    } else {
        Err(invalid_unsafe_option(reasons))
    }
}

/// Returns the 422 for a request that cannot be an unsafe delete.
pub(super) fn invalid_unsafe_option(reasons: impl IntoIterator<Item = String>) -> Status {
    let error = |why| invalid_value(DeleteOptions::UNSAFE, format!("true: {why}"));
    let errors: Vec<_> = reasons.into_iter().map(error).collect();
    Status::invalid_kind("meta.k8s.io", "DeleteOptions", "", &errors)
}

/// Turns a placeholder into a terminating namespace, which its controller empties and removes.
fn terminate_namespace(namespace: &mut Value) {
    let now = meta::rfc3339(meta::now());
    let metadata = meta::metadata(namespace);
    metadata.entry("uid").or_insert_with(|| meta::new_uid().into());
    metadata.insert("creationTimestamp".into(), json!(now));
    metadata.insert("deletionTimestamp".into(), json!(now));
    // Its own Pod Security level is unknown, and its pods can still be updated.
    let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
    metadata.insert("labels".into(), labels);
    namespace["spec"] = json!({"finalizers": ["kubernetes"]});
    namespace["status"] = json!({"phase": "Terminating"});
}
