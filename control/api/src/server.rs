//! Starts and stops the API server.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use skiff_auth::token::{TokenError, Tokens};
use skiff_tasks::{Failure, Tasks};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

pub use crate::connection::timeouts::Timeouts;
use crate::{
    Config,
    aggregation::{self, Aggregator, Extensions},
    app::{App, PerCatalog},
    audit,
    budget::{Budgets, relayed::RelayedReads},
    connection::shards::Shards,
    conversion::WebhookConverter,
    dialer::Dialer,
    endpoints,
    images::{self, ImageService},
    listener, mounted_objects,
    oidc::{self, Oidc},
    registry::{self, Registry},
    storage::{Codec, KeyError, Storage, VersionError},
    token_cache::TokenCache,
    usage::Usage,
};

/// The time that open requests get to finish at shutdown.
const DRAIN: Duration = Duration::from_secs(10);

/// Why the server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The key of secrets at rest.
    #[error("load the Secret encryption key")]
    SecretsKey(#[from] KeyError),
    /// The key of service-account tokens.
    #[error("load the ServiceAccount signing key")]
    TokenKey(#[from] TokenError),
    /// The audit log.
    #[error(transparent)]
    Audit(#[from] audit::AuditError),
    /// The OpenID Connect options.
    #[error(transparent)]
    Oidc(#[from] oidc::ConfigError),
    /// The emulated version.
    #[error(transparent)]
    Version(#[from] VersionError),
    /// A listener.
    #[error("listen")]
    Listen(#[source] io::Error),
    /// A thread or its runtime could not be created.
    #[error("start the threads that serve connections")]
    Threads(#[source] io::Error),
}

/// A running API server. Dropping it stops it without draining.
pub struct Server {
    registry: Registry,
    extensions: Extensions,
    gateway_feed: Arc<std::sync::OnceLock<crate::app::GatewayFeed>>,
    addresses: Vec<SocketAddr>,
    tasks: Tasks,
    connections: TaskTracker,
    /// Ends the shards on drop. The shards outlast the tasks, so that open requests can finish.
    _shards: DropGuard,
}

impl Server {
    /// Starts serving, and creates the missing bootstrap objects (namespaces, roles, the service
    /// `kubernetes`). Returns when that is done, or after a few seconds without quorum; it then continues in
    /// the background, and `/readyz` reports that.
    ///
    /// # Errors
    /// Fails when a key is unusable, a listener is broken, or a thread cannot be created.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        let oidc = config.oidc.map(|oidc| Oidc::new(oidc, &config.issuer.names));
        let oidc = oidc.transpose()?.map(Arc::new);
        let tokens = Tokens::new(&config.service_account_keys, config.issuer)?;
        let codec = Codec::open(config.secrets_key.as_deref(), config.store.clone())?;
        let storage = Storage::new(config.store, codec, tokens, config.profile);
        storage.load_version()?;
        storage.derive_front_proxy(&config.service_account_keys);
        let tasks = Tasks::default();
        let stop = tasks.stop_token();
        let dialer = Arc::new(Dialer::new(config.members.as_ref(), stop.clone()));
        storage.set_converter(Arc::new(WebhookConverter(dialer.clone())));
        let registry = Registry::new(storage.clone(), dialer.clone(), config.service_cidr);
        let connections = TaskTracker::new();
        let dropped = CancellationToken::new();
        let _shards = dropped.clone().drop_guard();
        let (is_ready, mut ready) = tokio::sync::watch::channel(false);
        let mut tls = (*config.tls).clone();
        if tls.alpn_protocols.is_empty() {
            tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let aggregator = Arc::<Aggregator>::default();
        let join = config.join.clone();
        let is_aggregated = {
            let aggregator = aggregator.clone();
            let storage = storage.clone();
            move |group: &str| aggregator.has_group(&storage, group)
        };
        let usage = Arc::new(Usage::new(
            storage.clone(),
            is_aggregated,
            &dialer,
            &config.disabled,
        ));
        let extensions = Extensions {
            usage: usage.clone(),
            aggregator: aggregator.clone(),
            storage: storage.clone(),
            dialer: dialer.clone(),
        };
        let gateway_feed = Arc::default();
        let app = Arc::new(App {
            endpoints: endpoints::Hub::new(storage.clone(), stop.clone()),
            mounted_objects: mounted_objects::Hub::new(storage.clone(), stop.clone()),
            gateway_feed: Arc::clone(&gateway_feed),
            registry: registry.clone(),
            tokens: TokenCache::default(),
            flow: Arc::default(),
            budgets: Budgets::new(listener::connection_share()),
            oidc: oidc.clone(),
            dialer: dialer.clone(),
            aggregator: aggregator.clone(),
            usage,
            watches: Arc::default(),
            shared_lists: Arc::default(),
            discovery: PerCatalog::default(),
            openapi: PerCatalog::default(),
            join: config.join,
            members: config.members,
            administration: config.administration,
            // The leader counts relayed reads among this member's connections, and Raft's connections must
            // still fit.
            unauthenticated: Default::default(),
            old_peers: Default::default(),
            relayed_reads: RelayedReads::new(listener::connection_share() / 2),
            audit: match &config.audit {
                Some(config) => Some(Arc::new(audit::Audit::open(config, storage.store(), &tasks)?)),
                None => None,
            },
            images: ImageService::new(storage, dialer.clone(), config.exposes_registry),
            stop: stop.clone(),
            shards: Shards::start(&dropped).map_err(StartError::Threads)?,
            timeouts: config.timeouts,
            ready: ready.clone(),
        });
        tasks.spawn_until_stop(app.mounted_objects.clone().run());
        let mut listeners = Vec::new();
        for listener in config.listen {
            listener.set_nonblocking(true).map_err(StartError::Listen)?;
            listeners.push(TcpListener::from_std(listener).map_err(StartError::Listen)?);
        }
        let addresses: io::Result<Vec<SocketAddr>> = listeners.iter().map(TcpListener::local_addr).collect();
        let addresses = addresses.map_err(StartError::Listen)?;
        for listener in listeners {
            let accept = listener::accept(listener, acceptor.clone(), app.clone(), connections.clone());
            tasks.spawn_essential_until_stop("API listener", connections.track_future(accept));
        }
        if let Some(oidc) = oidc {
            let registry = registry.clone();
            let follow = async move { oidc.follow(&registry).await };
            tasks.spawn_essential_until_stop("OIDC keys", follow);
        }
        let background = registry.clone();
        let disabled = config.disabled.clone();
        let probes = tasks.clone();
        let advertise = config.advertise;
        let class_aliases = config.class_aliases;
        tasks.spawn_essential_until_stop(
            "API upkeep",
            connections.track_future(async move {
                registry::bootstrap(&background, advertise).await;
                if let Err(error) = background.rebuild_policy() {
                    tracing::error!(%error, "failed to build the RBAC policy");
                }
                background.load_definitions();
                Box::pin(aggregation::publish::once(&background, join.as_deref())).await;
                Box::pin(registry::built_in::create_missing(
                    &background,
                    &disabled,
                    class_aliases,
                ))
                .await;
                is_ready.send_replace(true);
                tokio::join!(
                    background.follow_policy(),
                    background.follow_definitions(),
                    background.follow_version(),
                    background.report_unreadable(),
                    aggregation::monitor(aggregator, background.clone(), dialer.clone(), probes),
                    Box::pin(aggregation::publish::keep(&background, join.as_deref())),
                    Box::pin(registry::built_in::keep(&background, &disabled, class_aliases)),
                    Box::pin(images::maintain(&app.images)),
                    Box::pin(app.tokens.uses.run(&background)),
                    dialer.reap()
                );
            }),
        );
        let ready_timeout = Duration::from_secs(5);
        // A server without a quorum starts anyway, and `/readyz` tells when it is ready.
        let _ = tokio::time::timeout(ready_timeout, ready.wait_for(|r| *r)).await;
        Ok(Self {
            registry,
            extensions,
            gateway_feed,
            addresses,
            tasks,
            connections,
            _shards,
        })
    }

    /// The registry, for controllers in this process.
    pub fn registry(&self) -> Registry {
        self.registry.clone()
    }

    /// The client of aggregated APIs, for controllers in this process.
    pub fn extensions(&self) -> Extensions {
        self.extensions.clone()
    }

    /// Sets the source of the nodes' Gateway API configuration. Only the first call counts.
    pub fn set_gateway_feed(
        &self,
        open: impl Fn() -> futures::stream::BoxStream<'static, bytes::Bytes> + Send + Sync + 'static,
    ) {
        let _ = self.gateway_feed.set(Box::new(open));
    }

    /// The addresses that are listened on.
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Waits until a task of the server has died. A panic in a request ends only that request. Only one
    /// caller may wait at a time.
    pub async fn failure(&self) -> Failure {
        self.tasks.failure().await
    }

    /// Stops listening, ends watches and streams, waits (at most ten seconds) for open requests.
    pub async fn shutdown(&self) {
        self.tasks.stop();
        self.connections.close();
        if tokio::time::timeout(DRAIN, self.connections.wait())
            .await
            .is_err()
        {
            tracing::warn!("some requests did not finish before the shutdown deadline");
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}
