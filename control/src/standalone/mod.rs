//! An API server without a cluster, which stands in for kube-apiserver and etcd in tests
//! (`docs/guides/envtest.md`). Its store is in memory, and its keys and certificates come from the caller.

mod tls;

use std::net::TcpListener;

pub use skiff_api::Plugin;
use skiff_api::{Component, DualRange, Profile, Server};
pub use skiff_controllers::Scope;
use skiff_protocol::ports::NodePortRange;
use skiff_store::Store;
use skiff_tasks::{Failure, Tasks};
pub use tls::{Tls, TlsError};
use tokio::sync::watch;

/// The settings of the server.
pub struct Config {
    /// The server's socket, already bound.
    pub listener: TcpListener,
    /// The serving certificate and the CAs of clients.
    pub tls: Tls,
    /// The P-256 key that signs ServiceAccount tokens, in PEM.
    pub signing_key: String,
    /// The issuer of ServiceAccount tokens.
    pub issuer: skiff_api::Issuer,
    /// The addresses of Services.
    pub service_cidr: DualRange,
    /// The range of node ports.
    pub node_ports: NodePortRange,
    /// The admission plugins that do not run.
    pub disabled_plugins: Vec<Plugin>,
    /// Whether the Node authorizer runs before RBAC.
    pub has_node_authorizer: bool,
    /// The audit log's settings.
    pub audit: Option<skiff_api::audit::Config>,
    /// The OpenID Connect issuers of users.
    pub oidc: Option<skiff_api::oidc::Config>,
    /// The controllers that run.
    pub scope: Scope,
    /// The version of Kubernetes to emulate.
    pub emulated_version: crate::KubernetesVersion,
}

/// Why the server did not start, or has ended by itself.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A certificate or key is unusable.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The store did not start.
    #[error(transparent)]
    Store(#[from] skiff_store::OpenError),
    /// The API server did not start.
    #[error(transparent)]
    Start(#[from] skiff_api::StartError),
    /// A task has died.
    #[error("a task of the server has died")]
    Task(#[from] Failure),
}

/// Serves until `stop` resolves. Open requests are not drained, because their results end with the process
/// anyway.
///
/// # Errors
/// See [`Error`].
pub async fn serve(config: Config, stop: impl Future<Output = ()>) -> Result<(), Error> {
    let store = Store::in_memory().await?;
    let server = Server::start(skiff_api::Config {
        store: store.clone(),
        advertise: config
            .listener
            .local_addr()
            .map_err(skiff_api::StartError::Listen)?,
        listen: vec![config.listener],
        tls: config.tls.server_config()?.into(),
        service_account_keys: vec![config.signing_key],
        issuer: config.issuer,
        service_cidr: config.service_cidr,
        secrets_key: None,
        join: None,
        members: None,
        administration: None,
        audit: config.audit,
        oidc: config.oidc,
        // These components need real nodes.
        disabled: vec![Component::Gateway, Component::Ingress, Component::Metrics],
        class_aliases: None,
        exposes_registry: false,
        timeouts: skiff_api::Timeouts::default(),
        profile: Profile {
            disabled_plugins: config.disabled_plugins,
            node_ports: config.node_ports,
            has_node_authorizer: config.has_node_authorizer,
            has_additions: config.scope == Scope::Simulation,
            has_test_timing: true,
            kind_domain: None,
            emulated_version: Some(config.emulated_version),
            client_ca: tls::public_part(&config.tls.client_ca.unwrap_or_default()),
        },
    })
    .await?;
    // The CA of the serving certificate is unknown, so that certificate itself is published as the one to
    // trust.
    let (_root_ca, root_ca) = watch::channel(tls::public_part(&config.tls.certificate));
    let (_gateways, gateways) = watch::channel(None);
    let controllers = skiff_controllers::Config {
        scope: config.scope,
        root_ca,
        certificate_authority: None,
        pod_cidr: "198.18.0.0/15".into(),
        node_cidr_mask_size: 24,
        // Neither the simulated node nor the nodes that a test creates send heartbeats.
        node_grace_seconds: 365 * 24 * 3600,
        has_load_balancer: true,
        load_balancer_pool: None,
        gateways,
        has_gateway: false,
        has_autoscaler: true,
        system_pods: None,
        metrics: skiff_controllers::Metrics::default(),
    };
    let tasks = Tasks::default();
    let leading = crate::member::lead(
        store,
        server.registry(),
        server.extensions(),
        controllers,
        None,
        tasks.stop_token(),
    );
    tasks.spawn_essential("controllers", leading);
    tokio::select! {
        () = stop => Ok(()),
        failure = tasks.failure() => Err(failure.into()),
        failure = server.failure() => Err(failure.into()),
    }
}
