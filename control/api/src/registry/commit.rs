//! Commits a planned write, and decides when it must be planned again.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use skiff_resources::Resource;
use skiff_store::{Committed, Entry, Op, Revision, Txn};

use crate::{
    admission::quota,
    status::Status,
    storage::{Storage, Target, meta, wire},
};

/// Attempts of a write that keeps losing to other writers.
pub(super) const RETRIES: usize = 32;

/// A planned write: the response `A` if there is nothing to write, or a transaction and the data `W` for its
/// response.
pub(super) enum Plan<A, W> {
    Nothing(A),
    Write(Txn, W),
}

/// The result of a [`Plan`].
pub(super) enum Outcome<A, W> {
    Nothing(A),
    Written(Committed, W),
}

/// The retry loop of an update or delete: plan from [`Attempts::entry`], and pass the plan to
/// [`Attempts::commit`] until that returns an outcome.
pub(super) struct Attempts<'a> {
    storage: &'a Storage,
    target: &'a Target<'a>,
    left: usize,
    /// The object's revision in the last plan.
    seen: Option<Revision>,
    /// This member has applied everything that was acknowledged before the request.
    is_current: bool,
    is_too_large: bool,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(storage: &'a Storage, target: &'a Target<'a>) -> Self {
        Self {
            storage,
            target,
            left: RETRIES,
            seen: None,
            is_current: storage.store().is_alone(),
            is_too_large: false,
        }
    }

    /// The object as this member has it.
    pub(super) fn entry(&mut self) -> Result<Entry, Status> {
        let entry = self.storage.store().get(&self.target.key());
        self.seen = entry.as_ref().map(|entry| entry.mod_revision);
        entry.ok_or_else(|| Status::not_found(self.target.resource, self.target.name))
    }

    /// Carries out a plan. Returns `None` if it was made from a stale object and must be made again.
    pub(super) async fn commit<A, W>(
        &mut self,
        plan: Result<Plan<A, W>, Status>,
    ) -> Result<Option<Outcome<A, W>>, Status> {
        let answer = match plan {
            Ok(Plan::Write(txn, what)) => {
                let committed = self.write(txn, None).await?;
                return Ok(committed.map(|committed| Outcome::Written(committed, what)));
            }
            Ok(Plan::Nothing(answer)) => Ok(answer),
            Err(status) => Err(status),
        };
        // No transaction checks a refusal or a no-op, so a read barrier does.
        if !self.is_current {
            self.is_current = true;
            self.storage.fresh(None).await?;
            let entry = self.storage.store().get(&self.target.key());
            if entry.map(|entry| entry.mod_revision) != self.seen {
                return Ok(None);
            }
        }
        answer.map(|answer| Some(Outcome::Nothing(answer)))
    }

    /// Commits a transaction, with the quota charges of an update. Returns `None` if it must be planned
    /// again.
    pub(super) async fn write(
        &mut self,
        mut txn: Txn,
        quota: Option<quota::Write<'_>>,
    ) -> Result<Option<Committed>, Status> {
        // An object near the size limit leaves no room for its last state: watchers then get the stored one.
        if self.is_too_large
            && let Some(Op::Delete(_, last)) = txn.ops.first_mut()
        {
            *last = None;
        }
        let has_last_state = matches!(txn.ops.first(), Some(Op::Delete(_, Some(_))));
        let result = match quota {
            Some(quota) => quota.commit(txn).await?,
            None => self.storage.store().commit(txn).await,
        };
        match result {
            Ok(committed) => return Ok(Some(committed)),
            Err(skiff_store::Error::TooLarge { .. }) if has_last_state => self.is_too_large = true,
            Err(skiff_store::Error::Conflict { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        self.left -= 1;
        if self.left == 0 {
            return Err(Status::modified(self.target.resource, self.target.name));
        }
        Ok(None)
    }
}

/// The result of a write.
#[derive(Clone, Debug)]
pub struct Written {
    /// The object as it goes on the wire.
    pub bytes: Bytes,
    /// The object, parsed.
    pub value: Arc<Value>,
    /// Whether the object is new.
    pub created: bool,
    /// Warnings for the client.
    pub warnings: Vec<String>,
}

/// The effect of a write on the store.
#[derive(PartialEq)]
pub(super) enum Effect {
    Created,
    Updated,
}

impl Written {
    /// The result of a write that has stored `object`.
    pub(super) async fn stored(
        storage: &Storage,
        resource: &Resource,
        entry: Option<Entry>,
        object: Value,
        effect: Effect,
        warnings: Vec<String>,
    ) -> Result<Self, Status> {
        let created = effect == Effect::Created;
        let entry = entry.ok_or_else(|| Status::internal("the store returned no entry for a write"))?;
        let codec = storage.codec();
        // The entry of a removal may hold the bytes that were stored before.
        if !is_to_be_removed(resource, &object) {
            codec.trust(&entry);
        }
        if resource.custom.is_some() {
            let entry = storage.presented(resource, entry).await?;
            let value = storage.parse(&entry)?;
            return Ok(Self {
                bytes: entry.value,
                value,
                created,
                warnings,
            });
        }
        let bytes = codec.bytes(resource, &entry, entry.mod_revision)?;
        // A new object's status is usually written soon, and an object that has changed once often changes
        // again.
        let is_kept = !created || resource.subresources.iter().any(|part| part.name == "status");
        let value = codec.stored(&entry, object, is_kept);
        Ok(Self {
            bytes,
            value,
            created,
            warnings,
        })
    }

    /// The result of a dry run that would have stored `object`.
    pub(super) async fn dry(
        storage: &Storage,
        resource: &Resource,
        object: &Value,
        effect: Effect,
        warnings: Vec<String>,
    ) -> Result<Self, Status> {
        let created = effect == Effect::Created;
        let mut object = object.clone();
        if resource.custom.is_some() {
            object = storage.as_if_stored(resource, object).await?;
        }
        Ok(Self {
            bytes: wire(resource, object.clone()),
            value: Arc::new(object),
            created,
            warnings,
        })
    }
}

/// Whether a deleted object can be removed: it has no finalizer, no remaining grace period, and nothing that
/// its strategy waits for.
pub(super) fn is_to_be_removed(resource: &Resource, object: &Value) -> bool {
    let metadata = &object["metadata"];
    meta::deleting(object)
        && meta::finalizers(object).is_empty()
        && metadata["deletionGracePeriodSeconds"].as_i64().unwrap_or(0) == 0
        && !resource.strategy.blocks_removal(object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deleted_object_stays_while_something_holds_it() {
        let row = skiff_resources::table()
            .iter()
            .find(|r| r.kind == "Namespace")
            .expect("a row");
        let mut namespace =
            json!({"metadata": {"deletionTimestamp": "x"}, "spec": {"finalizers": ["kubernetes"]}});
        assert!(!is_to_be_removed(row, &namespace));
        namespace["spec"]["finalizers"] = json!([]);
        assert!(is_to_be_removed(row, &namespace));
        namespace["metadata"]["finalizers"] = json!(["a/b"]);
        assert!(!is_to_be_removed(row, &namespace));
    }
}
