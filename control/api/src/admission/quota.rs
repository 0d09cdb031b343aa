//! ResourceQuota admission. A write that raises usage also updates `status.used` of its quotas, in one
//! transaction and on condition of their revisions, so no two writers on any servers can take the same
//! headroom.
//!
//! A quota that a writer has not seen cannot be among its conditions. So creating a quota or changing its
//! spec also rewrites the Namespace unchanged, and every write that may raise usage is conditional on the
//! Namespace's revision.

use std::{
    collections::HashMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use serde_json::Value;
use skiff_auth::User;
use skiff_resources::{
    Part, Resource, class_alias,
    kinds::pod::resources::to_value,
    local_volume::is_local,
    quota::{self, Evaluator},
};
use skiff_store::{Committed, Compare, Entry, Error, Op, Txn};
use tokio::{sync::Mutex, time::Instant};

use super::{Attributes, Chain};
use crate::{
    keyspace,
    profile::Plugin,
    request::RequestContext,
    status::Status,
    storage::{Storage, key, meta, prefix},
};

const QUOTAS: &str = "resourcequotas";

/// Longest time that a write competes with others for its quotas.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(30);

/// One lock for each namespace with charged writes under way. Correctness does not need it: it keeps a burst
/// on one server from filling the log with transactions of which all but one would conflict.
#[derive(Default)]
pub(crate) struct Locks(parking_lot::Mutex<HashMap<String, Weak<Mutex<()>>>>);

impl Locks {
    fn for_namespace(&self, namespace: &str) -> Arc<Mutex<()>> {
        let mut locks = self.0.lock();
        locks.get(namespace).and_then(Weak::upgrade).unwrap_or_else(|| {
            locks.retain(|_, lock| lock.strong_count() > 0);
            let lock = Arc::default();
            locks.insert(namespace.to_owned(), Arc::downgrade(&lock));
            lock
        })
    }
}

/// A quota before and after a write.
struct Charge {
    entry: Entry,
    old: Arc<Value>,
    new: Value,
}

/// A create (no `old`) or an update, as quotas see it.
pub(crate) struct Write<'a> {
    pub(crate) storage: &'a Storage,
    pub(crate) locks: &'a Locks,
    pub(crate) admission: &'a Chain,
    pub(crate) resource: &'a Resource,
    pub(crate) new: &'a Value,
    pub(crate) old: Option<&'a Value>,
}

impl Write<'_> {
    /// Refuses a dry run that would exceed a quota. Charges nothing.
    pub(crate) async fn check(&self) -> Result<(), Status> {
        self.storage.retry_if_stale(|| self.charges()).await.map(drop)
    }

    /// Commits the write's transaction together with its charges. The transaction of a create must be
    /// conditional on the Namespace.
    ///
    /// # Errors
    /// The outer error is the refusal of a quota, or of a webhook or policy on its status. The inner error is
    /// the store's, and never a conflict on a charged quota.
    pub(crate) async fn commit(&self, mut txn: Txn) -> Result<Result<Committed, Error>, Status> {
        self.fence(&mut txn)?;
        let result = match self.storage.retry_if_stale(|| self.charges()).await {
            Ok(charges) if charges.is_empty() => return Ok(self.storage.store().commit(txn).await),
            Ok(_) => self.commit_charged(&txn).await,
            Err(refusal) => Err(refusal),
        };
        // An object that exists already, or has changed since `old`, is not the quota's to refuse.
        result.or_else(|refusal| self.conflict().map(Err).ok_or(refusal))
    }

    async fn commit_charged(&self, txn: &Txn) -> Result<Result<Committed, Error>, Status> {
        let deadline = Instant::now() + CONTENTION_TIMEOUT;
        let timed_out = || Status::unavailable("resource quota evaluation timed out").retry_after(1);
        let lock = self.locks.for_namespace(self.namespace());
        let held = tokio::time::timeout_at(deadline, lock.lock()).await;
        let _held = held.map_err(|_| timed_out())?;
        while Instant::now() < deadline {
            let admitted = tokio::time::timeout_at(deadline, Box::pin(self.admit(self.charges()?))).await;
            let charges = admitted.map_err(|_| timed_out())??;
            let joined = Txn {
                compare: [&txn.compare[..], &charges.compare].concat(),
                ops: [&txn.ops[..], &charges.ops].concat(),
            };
            let is_quota = |key: &Bytes| {
                charges
                    .ops
                    .iter()
                    .any(|op| matches!(op, Op::Put(quota, _) if quota == key))
            };
            match self.storage.store().commit(joined).await {
                // Another server or the controller was faster. This member has applied their write by now.
                Err(Error::Conflict { key, .. }) if is_quota(&key) => {}
                result => return Ok(result),
            }
        }
        Err(timed_out())
    }

    /// The conflict that the store would report, if the stored object is not `old`.
    fn conflict(&self) -> Option<Error> {
        let key = key(self.resource, self.namespace(), meta::name(self.new));
        let current = self.storage.store().get(&key);
        let stored = current.as_ref().map(|entry| entry.mod_revision);
        let seen = self
            .old
            .and_then(|old| meta::text(old, "metadata.resourceVersion").parse().ok());
        (stored != seen).then_some(Error::Conflict { key, current })
    }

    fn namespace(&self) -> &str {
        meta::namespace(self.new)
    }

    /// The evaluator of the resource, if this write may raise usage.
    fn evaluator(&self) -> Option<Evaluator<'_>> {
        let evaluator = Evaluator::new(&self.resource.group, &self.resource.plural)?;
        let is_affected = self.old.is_none_or(|old| evaluator.is_affected(self.new, old));
        (self.resource.namespaced && is_affected && self.storage.runs(Plugin::ResourceQuota))
            .then_some(evaluator)
    }

    /// Orders this write with changes to the quotas of its namespace: see the module header. Call it before
    /// the quotas are read.
    fn fence(&self, txn: &mut Txn) -> Result<(), Status> {
        let changes_quota =
            self.resource.is("", QUOTAS) && self.old.is_none_or(|old| old["spec"] != self.new["spec"]);
        if !changes_quota && (self.old.is_none() || self.evaluator().is_none()) {
            return Ok(());
        }
        let namespaces = self.storage.built_in("", "namespaces")?;
        let namespace = key(namespaces, "", self.namespace());
        let Some(entry) = self.storage.store().get(&namespace) else {
            return Ok(());
        };
        if changes_quota {
            self.rewrite(txn, namespaces, &entry, &*self.storage.parse(&entry)?)
        } else {
            txn.compare.push(Compare::At(namespace, entry.mod_revision));
            Ok(())
        }
    }

    /// Adds to `txn` that an object is replaced if it is unchanged since `entry`.
    fn rewrite(
        &self,
        txn: &mut Txn,
        resource: &Resource,
        entry: &Entry,
        object: &Value,
    ) -> Result<(), Status> {
        let value = self.storage.codec().encode(resource, &entry.key, object)?;
        txn.compare.push(keyspace::unchanged(entry));
        txn.ops.push(Op::Put(entry.key.clone(), value));
        Ok(())
    }

    /// Shows charges to the validating policies and webhooks of `resourcequotas/status`, and returns their
    /// transaction. Operators enforce quotas that span namespaces by refusing such an update.
    async fn admit(&self, charges: Vec<Charge>) -> Result<Txn, Status> {
        let user = User::authenticated("system:apiserver", &["system:masters"]);
        let ctx = RequestContext::internal(user, "");
        let quotas = self.storage.built_in("", QUOTAS)?;
        let mut txn = Txn::default();
        for Charge { entry, old, new } in charges {
            let attributes = Attributes::update(self.storage, &ctx, quotas, Part::Status, &old);
            self.admission.validate(&attributes, &new).await?;
            self.rewrite(&mut txn, quotas, &entry, &new)?;
        }
        Ok(txn)
    }

    /// The updates of the quotas whose usage this write raises.
    fn charges(&self) -> Result<Vec<Charge>, Status> {
        let mut charges = Vec::new();
        let Some(evaluator) = self.evaluator() else {
            return Ok(charges);
        };
        let forbidden = |why: String| Status::forbidden(self.resource, meta::name(self.new), &why);
        let quotas = self.storage.built_in("", QUOTAS)?;
        for entry in self.entries(quotas)? {
            // An unreadable quota refuses the write; skipping it would lift its limits.
            let stored = self.storage.parse(&entry)?;
            let mut quota = stored.clone();
            // Without the quota controller, nothing would release a charge. kube-apiserver enforces only the
            // limits in the status.
            if !self.storage.profile().has_additions {
                Arc::make_mut(&mut quota)["spec"]["hard"] = stored["status"]["hard"].clone();
            }
            let classes = if evaluator.is_limited_by_class(&quota) {
                super::volumes::classes(self.storage)?
            } else {
                Vec::new()
            };
            let provider =
                |claim: &Value| class_alias::provider(claim, &classes, |name| self.is_local_volume(name));
            let evaluator = evaluator.with_aliases(&provider);
            let now = meta::now();
            let requested = evaluator
                .requested(&quota, self.new, self.old, now)
                .map_err(forbidden)?;
            if requested.is_empty() {
                continue;
            }
            let mut used = quota::used(&quota);
            // A limit applies at once, before the controller has counted it.
            if !requested.keys().all(|name| used.contains_key(name)) {
                let entries = self.entries(self.resource)?;
                // An unreadable object refuses the write, because its usage is unknown.
                let objects = entries.iter().map(|entry| self.storage.parse(entry));
                let objects: Vec<_> = objects.collect::<Result<_, _>>()?;
                used.extend(evaluator.total(&quota, &objects, now));
            }
            let used = quota::charge(&quota, &used, &requested).map_err(forbidden)?;
            let mut charged = (*stored).clone();
            meta::child(&mut charged, "status").insert("used".into(), to_value(&used));
            charges.push(Charge {
                entry,
                old: stored,
                new: charged,
            });
        }
        Ok(charges)
    }

    /// Whether a PersistentVolume is the built-in provisioner's; `None` if it does not exist.
    fn is_local_volume(&self, name: &str) -> Option<bool> {
        match self.storage.try_peek("", "persistentvolumes", "", name) {
            Ok(volume) => volume.map(|volume| is_local(&volume)),
            // An unreadable volume is charged, so that it lifts no limit.
            Err(_) => Some(true),
        }
    }

    /// The stored objects of a resource in the write's namespace.
    fn entries(&self, resource: &Resource) -> Result<Vec<Entry>, Status> {
        Ok(self.storage.scan(prefix(resource, self.namespace()))?.entries)
    }
}
