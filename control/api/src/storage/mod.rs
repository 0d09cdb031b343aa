//! The read side of the API: the catalog of resources, stored objects and their bytes, and the RBAC policy.
//! Admission, watches and filters depend on this alone; writes go through [`Registry`](crate::Registry).
//!
//! Reads copy the stored bytes. `codec` verifies, encrypts and parses them, and `unreadable` deals with those
//! that fail verification.

pub(crate) mod authz;
mod catalog;
mod codec;
mod csi;
mod custom;
mod derived;
mod file_key;
mod follow;
mod key;
mod list;
pub(crate) mod meta;
mod outline;
mod parsed;
mod pod_index;
mod read;
mod seal;
pub(crate) mod sleep;
pub(crate) mod unreadable;
mod verified;
mod version;

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use serde_json::Value;
use skiff_auth::token::{TokenError, Tokens};
use skiff_resources::Resource;
use skiff_store::{Entry, Store};
use tokio::sync::watch;

use authz::Authorizer;
pub use catalog::Catalog;
use catalog::CurrentCatalog;
pub(crate) use codec::{Codec, is_secret, wire};
pub(crate) use custom::Converter;
use custom::Definitions;
pub(crate) use derived::DerivedCache;
pub use file_key::{FORMER_SECRETS_KEYS, KeyError};
pub use follow::{Change, Follower};
pub use key::Target;
pub(crate) use key::{api_version_of, key, prefix};
pub use list::{List, Object};
pub(crate) use outline::Selection;
pub(crate) use pod_index::selected_node;
pub(crate) use read::narrowed;
pub use seal::DATA_KEYS_PREFIX;
pub use version::VersionError;

pub(crate) use crate::keyspace::plain;
use crate::{
    front_proxy::FrontProxy,
    metrics::Metrics,
    profile::{Plugin, Profile},
    status::Status,
};

/// Redacted Nodes by key. Every agent lists all Nodes when it starts, and each is then parsed once instead of
/// once per agent.
type NodeCache =
    parking_lot::Mutex<std::collections::HashMap<bytes::Bytes, (skiff_store::Revision, bytes::Bytes)>>;

/// Read access to everything that is stored. Cheap to clone.
#[derive(Clone)]
pub struct Storage {
    inner: Arc<Inner>,
}

struct Inner {
    store: Store,
    codec: Codec,
    tokens: Tokens,
    profile: Profile,
    front_proxy: ArcSwap<FrontProxy>,
    metrics: Metrics,
    catalog: CurrentCatalog,
    definitions: Definitions,
    converter: OnceLock<Arc<dyn Converter>>,
    authorizer: Authorizer,
    redacted_nodes: NodeCache,
}

impl Storage {
    pub(crate) fn new(store: Store, codec: Codec, tokens: Tokens, profile: Profile) -> Self {
        store.set_index(pod_index::definition());
        let catalog = CurrentCatalog::default();
        let served = catalog.subscribe();
        let inner = Arc::new(Inner {
            store,
            codec,
            tokens,
            profile,
            front_proxy: ArcSwap::default(),
            metrics: Metrics::new(move |plural| served.borrow().with_plural(plural).to_vec()),
            catalog,
            definitions: Definitions::default(),
            converter: OnceLock::new(),
            authorizer: Authorizer::default(),
            redacted_nodes: NodeCache::default(),
        });
        Self { inner }
    }

    /// The resources that are served now.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.inner.catalog.current()
    }

    /// Follows the catalog.
    pub fn watch_catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.inner.catalog.subscribe()
    }

    /// Resolves when `resource` has left the catalog, or been replaced by another version of its definition.
    pub(crate) fn retired(&self, resource: Arc<Resource>) -> impl Future<Output = ()> + use<> {
        let mut catalog = self.watch_catalog();
        async move {
            let is_retired = |catalog: &Arc<Catalog>| {
                let current = catalog.find(&resource.group, &resource.version, &resource.plural);
                current.is_none_or(|current| !Arc::ptr_eq(current, &resource))
            };
            // An error means that the server is gone.
            let _ = catalog.wait_for(is_retired).await;
        }
    }

    /// A built-in resource in its preferred version. The [`catalog`](Self::catalog) has the custom ones too.
    ///
    /// # Errors
    /// 404 if there is none.
    pub fn built_in(&self, group: &str, plural: &str) -> Result<&'static Resource, Status> {
        let mut rows = skiff_resources::table().iter().map(Arc::as_ref);
        rows.find(|row| row.is(group, plural))
            .ok_or_else(Status::no_such_path)
    }

    /// The built-in resource of a kind.
    pub fn kind(&self, api_version: &str, kind: &str) -> Option<&'static Resource> {
        skiff_resources::find_kind(api_version, kind)
    }

    /// Runs a check, and once more after a read barrier if it refuses: this member may not have applied the
    /// object that it misses.
    pub(crate) async fn retry_if_stale<T>(
        &self,
        mut check: impl FnMut() -> Result<T, Status>,
    ) -> Result<T, Status> {
        match check() {
            Err(status) if status.code < 500 && !self.store().is_alone() => {}
            done => return done,
        }
        self.fresh(None).await?;
        check()
    }

    /// Empties the cache of parsed objects, which a burst of work leaves scattered over the heap.
    pub fn forget_parsed(&self) {
        self.codec().parsed.clear();
    }

    /// The underlying store.
    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    /// Returns the choices with which the server was started.
    pub fn profile(&self) -> &Profile {
        &self.inner.profile
    }

    /// Whether an admission plugin is enabled.
    pub(crate) fn runs(&self, plugin: Plugin) -> bool {
        !self.profile().disabled_plugins.contains(&plugin) && self.emulation().has_plugin(plugin)
    }

    pub(crate) fn codec(&self) -> &Codec {
        &self.inner.codec
    }

    pub(crate) fn authorizer(&self) -> &Authorizer {
        &self.inner.authorizer
    }

    pub(crate) fn redacted_nodes(&self) -> &NodeCache {
        &self.inner.redacted_nodes
    }

    pub(crate) fn tokens(&self) -> &Tokens {
        &self.inner.tokens
    }

    /// Replaces the service-account keys. The first one signs, and all of them verify.
    ///
    /// # Errors
    /// Fails when a key is invalid; nothing has changed then.
    pub fn set_service_account_keys(&self, keys: &[String]) -> Result<(), TokenError> {
        self.tokens().set_keys(keys)?;
        self.derive_front_proxy(keys);
        Ok(())
    }

    /// Replaces the front-proxy certificates with those of these service-account keys.
    pub(crate) fn derive_front_proxy(&self, keys: &[String]) {
        match FrontProxy::derive(keys) {
            Ok(derived) => self.inner.front_proxy.store(Arc::new(derived)),
            Err(error) => tracing::error!(%error, "deriving the front-proxy certificates failed"),
        }
    }

    pub(crate) fn front_proxy(&self) -> Arc<FrontProxy> {
        self.inner.front_proxy.load_full()
    }

    /// Adds the metrics of another part of this process to `/metrics`.
    pub fn register_metrics(&self, add: impl FnOnce(&mut prometheus_client::registry::Registry)) {
        self.metrics().register(add);
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    /// Returns the stored object of a built-in resource, parsed, without a read barrier.
    ///
    /// An unreadable object counts as absent, and the codec reports it. Use [`Storage::try_peek`] where an
    /// absent object would permit something.
    pub(crate) fn peek(&self, group: &str, plural: &str, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.try_peek(group, plural, namespace, name).ok()?
    }

    /// Returns a stored object as [`Storage::peek`] does, but fails on an unreadable one.
    pub(crate) fn try_peek(
        &self,
        group: &str,
        plural: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Value>>, Status> {
        let row = self.built_in(group, plural).ok();
        let entry = row.and_then(|row| self.store().get(&key(row, namespace, name)));
        entry.map(|entry| self.parse(&entry)).transpose()
    }

    /// Parses a stored object. All readers of a revision share the result.
    pub(crate) fn parse(&self, entry: &Entry) -> Result<Arc<Value>, Status> {
        self.inner.codec.value(entry, entry.mod_revision)
    }
}
