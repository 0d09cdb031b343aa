//! The services and state that the listener, filters, router and handlers share. No service imports [`App`].

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use skiff_auth::User;
use tokio_util::sync::CancellationToken;

use crate::{
    Join, Members,
    administration::Administration,
    aggregation::Aggregator,
    audit,
    budget::{Budgets, relayed::RelayedReads, unauthenticated::UnauthenticatedBudget},
    connection::{shards::Shards, timeouts::Timeouts},
    dialer::Dialer,
    discovery::Discovery,
    endpoints,
    flow::FlowControl,
    images::ImageService,
    members::Certificate,
    mounted_objects,
    oidc::{Oidc, VerifyError},
    old_peers::OldPeers,
    openapi::OpenApi,
    registry::Registry,
    storage::Catalog,
    token_cache::TokenCache,
    usage::Usage,
    watch,
};

/// Opens one node's stream of Gateway API configuration.
pub(crate) type GatewayFeed = Box<dyn Fn() -> BoxStream<'static, Bytes> + Send + Sync>;

/// The state of a running server.
pub(crate) struct App {
    pub(crate) registry: Registry,
    pub(crate) tokens: TokenCache,
    pub(crate) flow: Arc<FlowControl>,
    pub(crate) budgets: Arc<Budgets>,
    pub(crate) unauthenticated: UnauthenticatedBudget,
    pub(crate) old_peers: OldPeers,
    pub(crate) oidc: Option<Arc<Oidc>>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) aggregator: Arc<Aggregator>,
    pub(crate) usage: Arc<Usage>,
    pub(crate) watches: Arc<watch::SharedWatchCache>,
    pub(crate) shared_lists: Arc<crate::redact::SharedLists>,
    pub(crate) discovery: PerCatalog<Discovery>,
    pub(crate) openapi: PerCatalog<OpenApi>,
    pub(crate) endpoints: endpoints::Hub,
    pub(crate) mounted_objects: mounted_objects::Hub,
    pub(crate) gateway_feed: Arc<OnceLock<GatewayFeed>>,
    pub(crate) join: Option<Arc<dyn Join>>,
    pub(crate) members: Option<Arc<dyn Members>>,
    pub(crate) administration: Option<Arc<dyn Administration>>,
    /// Permits for the reads that are relayed to the leader.
    pub(crate) relayed_reads: RelayedReads,
    pub(crate) audit: Option<Arc<audit::Audit>>,
    pub(crate) images: ImageService,
    pub(crate) stop: CancellationToken,
    pub(crate) shards: Shards,
    pub(crate) timeouts: Timeouts,
    /// Whether the bootstrap objects exist.
    pub(crate) ready: tokio::sync::watch::Receiver<bool>,
}

impl App {
    /// The discovery documents of the current catalog and APIServices.
    pub(crate) fn discovery(&self) -> Arc<Discovery> {
        let mut extensions = self.usage.extensions();
        extensions.extend(self.aggregator.extensions(&self.registry));
        let extensions = Arc::new(extensions);
        let build = |catalog, _: Option<&Discovery>| Discovery::new(catalog, extensions.clone());
        self.discovery.get(
            self.registry.catalog(),
            |known| known.extensions == extensions,
            build,
        )
    }

    /// The OpenAPI documents of the current catalog and APIServices.
    pub(crate) fn openapi(&self) -> Arc<OpenApi> {
        let aggregated = self.aggregator.openapi_documents(&self.registry);
        self.openapi.get(
            self.registry.catalog(),
            |known| known.aggregated == aggregated,
            |catalog, earlier| OpenApi::new(&catalog, aggregated.clone(), earlier),
        )
    }

    /// Returns the user of an OpenID Connect token, or the reason for a refusal; `None` for any other token.
    pub(crate) async fn verify_id_token(&self, token: &[u8]) -> Option<Result<User, VerifyError>> {
        // The future is boxed, or every request's future would have room for it.
        Box::pin(self.oidc.as_ref()?.verify(token)).await
    }

    /// Resolves when a certificate is revoked; never for connections without one.
    pub(crate) async fn revoked(&self, certificate: &Certificate) {
        let (Some(members), false) = (&self.members, certificate.key.is_empty()) else {
            return std::future::pending().await;
        };
        crate::members::revoked(&**members, certificate).await
    }
}

/// A value that is derived from the catalog, and built again on first use after a change.
pub(crate) struct PerCatalog<T>(Mutex<Option<(u64, Arc<T>)>>);

impl<T> Default for PerCatalog<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> PerCatalog<T> {
    /// `is_current` checks the other inputs of the value. `build` also gets the value that it replaces.
    fn get(
        &self,
        catalog: Arc<Catalog>,
        is_current: impl Fn(&T) -> bool,
        build: impl FnOnce(Arc<Catalog>, Option<&T>) -> T,
    ) -> Arc<T> {
        let mut cached = self.0.lock();
        match &*cached {
            Some((generation, value)) if *generation >= catalog.generation() && is_current(value) => {
                value.clone()
            }
            earlier => {
                let generation = catalog.generation();
                let value = Arc::new(build(catalog, earlier.as_ref().map(|(_, value)| &**value)));
                *cached = Some((generation, value.clone()));
                value
            }
        }
    }
}
