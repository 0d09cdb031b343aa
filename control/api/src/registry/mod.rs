//! The generic registry: every write of every kind, for HTTP requests and for controllers in this process.
//!
//! The main path of a write: `create`, `update` or `delete` (metadata, defaults, managed fields, mutating
//! admission, strategy, validating admission) → `allocate` (service addresses and ports) → the codec of
//! [`Storage`] → one transaction on the store, retried by `commit`.

mod allocate;
mod bind;
mod bootstrap;
pub(crate) mod built_in;
mod canonical;
mod commit;
mod create;
mod default_class;
mod delete;
mod drain;
mod evict;
pub(crate) mod identity;
mod kind_objects;
pub(crate) mod managed;
mod owners;
mod patch;
mod payload;
mod scale;
mod sleep;
mod unreadable;
mod update;

use std::{ops::Deref, sync::Arc};

use serde_json::Value;
use skiff_resources::Resource;

pub use bind::Binding;
pub(crate) use bootstrap::run as bootstrap;
pub use commit::Written;
pub use delete::{DeleteOptions, Propagation};
pub use identity::Preconditions;
pub use patch::{Patch, PatchFormat};

pub(crate) use crate::storage::{api_version_of, key, meta};
use crate::{
    DualRange,
    admission::{Chain, quota},
    dialer::Dialer,
    storage::Storage,
};
pub use crate::{
    request::RequestContext,
    storage::{Change, Follower, List, Object, Target},
};

/// Write access to the API's objects. Reads are those of the [`Storage`] that it dereferences to. Cheap to
/// clone.
#[derive(Clone)]
pub struct Registry {
    storage: Storage,
    admission: Arc<Chain>,
    service_cidr: Arc<DualRange>,
    quota_locks: Arc<quota::Locks>,
}

impl Registry {
    pub(crate) fn new(storage: Storage, dialer: Arc<Dialer>, service_cidr: DualRange) -> Self {
        Self {
            storage,
            admission: Arc::new(Chain::new(dialer)),
            service_cidr: Arc::new(service_cidr),
            quota_locks: Arc::default(),
        }
    }

    /// The quota admission of a create (no `old`) or an update.
    fn quota<'a>(
        &'a self,
        resource: &'a Resource,
        new: &'a Value,
        old: Option<&'a Value>,
    ) -> quota::Write<'a> {
        quota::Write {
            storage: &self.storage,
            locks: &self.quota_locks,
            admission: &self.admission,
            resource,
            new,
            old,
        }
    }
}

impl Deref for Registry {
    type Target = Storage;

    fn deref(&self) -> &Storage {
        &self.storage
    }
}
