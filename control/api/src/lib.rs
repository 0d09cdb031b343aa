//! The Kubernetes API server: serves HTTP over TLS, and turns requests into transactions on the store.
//!
//! The main path starts at `handle` in `filters/mod.rs`. The modules form layers, and none imports from a
//! layer above it. The test in `tests.rs` has the exact order.
//!
//! 1. [`server`] starts and stops everything.
//! 2. The steps of a request: `listener` (accept, TLS, HTTP), `filters` (audit, authentication,
//!    authorization, flow control), `router` (path to handler) and `handlers` (request to registry call, and
//!    result to response).
//! 3. `app` holds the services that those steps share.
//! 4. The services, each with only the state that it needs: `aggregation` (APIServices), `usage` (the
//!    built-in metrics APIs), `images` (cluster images), `endpoints` (EndpointSlices on demand), `sleep`
//!    (scale to zero), `watch`, `flow`, [`audit`], `discovery` and `openapi`.
//! 5. [`registry`] writes objects. It runs `admission`, which calls webhooks through the `dialer`.
//! 6. [`storage`] has the catalog of resources, and reads objects. `emulation` has the API of each version.
//! 7. `response`, `request` and `budget` have the types of an exchange. Clients see every error as a
//!    [`status::Status`].

pub mod administration;
mod admission;
mod aggregation;
mod app;
pub mod audit;
mod budget;
mod component;
pub mod confirmation;
mod connection;
mod conversion;
mod dialer;
mod discovery;
mod earlier_releases;
mod emulation;
mod endpoints;
mod filters;
mod flow;
mod front_proxy;
mod handlers;
mod images;
pub mod keyspace;
mod listener;
pub mod members;
mod metrics;
mod mounted_objects;
pub mod oidc;
mod old_peers;
mod openapi;
mod profile;
mod range;
mod recent;
mod redact;
pub mod registry;
mod request;
mod response;
mod router;
mod selector;
mod series;
pub mod server;
mod sleep;
pub mod status;
pub mod storage;
mod table;
#[cfg(test)]
mod tests;
mod token_cache;
mod tunnels;
mod usage;
mod watch;

use std::{net::SocketAddr, path::PathBuf, sync::Arc};

use futures::future::BoxFuture;
pub use skiff_auth::token::{Issuer, SigningKey};
pub use skiff_protocol::names::pki::{AUTHORITIES, AUTHORITY, NODE_KEY};
use skiff_store::Store;

pub use admission::{keys, node::is_restricted as is_restricted_node_label};
pub use aggregation::{ExtensionResource, Extensions};
pub use component::Component;
pub use discovery::set_commit;
pub use emulation::{first_version_with_gate, resources_of};
pub use members::Members;
pub use profile::{Plugin, Profile};
pub use range::{DualRange, ParseRangeError};
pub use registry::{Registry, RequestContext, Target};
pub use request::query::{FieldValidation, ListOptions, VersionMatch};
pub use server::{Server, StartError, Timeouts};
pub use status::Status;
pub use storage::{Catalog, DATA_KEYS_PREFIX, FORMER_SECRETS_KEYS, VersionError};

/// The configuration of the server.
pub struct Config {
    /// The open store.
    pub store: Store,
    /// Addresses to listen on with TLS.
    pub listen: Vec<std::net::TcpListener>,
    /// The server's TLS certificate and key. They are swapped on renewal, so each handshake reads them.
    pub tls: Arc<rustls::ServerConfig>,
    /// Signs and checks service-account tokens: PEM of EC P-256 private keys; the first one signs.
    pub service_account_keys: Vec<String>,
    /// The issuer of service-account tokens.
    pub issuer: Issuer,
    /// The range of service addresses, e.g. `10.96.0.0/16`; the first is the service `kubernetes`.
    pub service_cidr: DualRange,
    /// The address at which other machines and pods reach this server: the endpoint of the service
    /// `kubernetes`.
    pub advertise: SocketAddr,
    /// Key file for secrets at rest; `None`: a key that ends with the process, for a store in memory.
    pub secrets_key: Option<PathBuf>,
    /// Answers `POST /skiff/v1/join`; `None`: joining is off.
    pub join: Option<Arc<dyn Join>>,
    /// The other members; `None`: there will never be any.
    pub members: Option<Arc<dyn Members>>,
    /// Answers the requests that need the machine's files; `None`: their paths do not exist.
    pub administration: Option<Arc<dyn administration::Administration>>,
    /// The audit log; `None` disables it.
    pub audit: Option<audit::Config>,
    /// The OpenID Connect issuers whose tokens are accepted; `None`: none.
    pub oidc: Option<oidc::Config>,
    /// The built-in components that are switched off.
    pub disabled: Vec<Component>,
    /// Whether the built-in classes stand in for those of kind and k3s; `None` leaves them as they are.
    pub class_aliases: Option<bool>,
    /// Whether the image registry answers other machines.
    pub exposes_registry: bool,
    /// Timeouts of client connections.
    pub timeouts: Timeouts,
    /// The admission plugins, authorizers and built-in objects.
    pub profile: Profile,
}

/// Signs the certificates of nodes that join or renew.
pub trait Join: Send + Sync + 'static {
    /// Signs the client certificate of a node with a valid join token. Returns the chain in PEM.
    fn sign_node<'a>(
        &'a self,
        token: &'a str,
        node: &'a str,
        csr_pem: &'a str,
    ) -> BoxFuture<'a, Result<String, JoinError>>;
    /// Renews the certificate of a node that has authenticated with it.
    fn renew_node<'a>(&'a self, node: &'a str, csr_pem: &'a str) -> BoxFuture<'a, Result<String, JoinError>>;
    /// Returns the CAs that a node must trust, in PEM.
    fn authorities(&self) -> String;
    /// Returns the identifier of a request's key, as in [`NODE_KEY`]. It is the same for every request with
    /// that key.
    fn key(&self, csr_pem: &str) -> Result<String, JoinError>;
    /// Returns the cluster settings that every node needs.
    fn facts(&self) -> ClusterFacts;
}

/// The cluster settings that a joining node receives.
#[derive(Clone, Debug, serde::Serialize)]
pub struct ClusterFacts {
    /// Addresses of pods.
    pub cluster_cidr: DualRange,
    /// Addresses of services.
    pub service_cidr: DualRange,
    /// DNS domain.
    pub cluster_domain: String,
}

/// Why a node was refused.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The token is unknown or has expired: 401.
    #[error("the join token is not valid, has expired or was revoked")]
    Token,
    /// The request is not acceptable: 400.
    #[error("{0}")]
    Refused(String),
}
