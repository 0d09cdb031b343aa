//! The backends to which a rule sends requests.

use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use skiff_netns_proxy::{Backend, hold::Gate};
use skiff_protocol::sleep::Monitors;

use super::{Filter, ValueMatch};
use crate::{headers, tls::BackendTls};

/// One of the weighted backends of a rule.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackendRef {
    /// `namespace/name` of the Service, for reports.
    pub service: String,
    /// The endpoints, and how to talk to them.
    pub upstream: Upstream,
    /// The backend's share of the rule's requests or connections.
    pub weight: u32,
    /// Filters applied after those of the rule. A [`Filter::Respond`] makes this backend's share fail.
    pub filters: Vec<Filter>,
}

/// A backend group, and how to talk to it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Upstream {
    /// Name of the [`BackendGroup`]. Requests get 503 while it is unset or empty.
    pub group: String,
    /// Whether to speak HTTP/2, whatever the group's protocol.
    pub http2: bool,
    /// TLS to the backends.
    pub tls: Option<BackendTls>,
}

impl Upstream {
    /// Returns an upstream that uses the group's own protocol, without TLS.
    pub fn plain(group: impl Into<String>) -> Self {
        Self {
            group: group.into(),
            ..Self::default()
        }
    }
}

/// Sends some requests to one backend, whatever the weights.
#[derive(Clone, Debug, PartialEq)]
pub struct Override {
    /// The part of the request to look at.
    pub field: Field,
    /// The value that the field must have.
    pub value: ValueMatch,
    /// An index into [`Rule::backends`](super::Rule::backends).
    pub backend: usize,
}

/// A named part of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Field {
    /// A header.
    Header(HeaderName),
    /// A cookie.
    Cookie(String),
}

impl Field {
    /// Returns the field's first value in a request.
    pub(crate) fn value_in<'a>(&self, headers: &'a HeaderMap) -> Option<&'a [u8]> {
        match self {
            Self::Header(name) => headers.get(name).map(HeaderValue::as_bytes),
            Self::Cookie(name) => headers::cookie(headers, name),
        }
    }
}

/// Keeps a client on one endpoint by a cookie.
#[derive(Clone, Debug, PartialEq)]
pub struct Affinity {
    /// The cookie's name.
    pub cookie: String,
    /// The cookie's attributes, each with `; ` before it. `Secure` is added over HTTPS.
    pub attributes: String,
    /// Whether the cookie also overrides the weights.
    pub pins_backend: bool,
}

/// The protocol that backends speak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackendProtocol {
    /// HTTP/1.1, except for gRPC requests, which always use HTTP/2.
    #[default]
    Http1,
    /// HTTP/2 without TLS, except for upgrade requests, which always use HTTP/1.1.
    H2c,
}

impl BackendProtocol {
    /// Returns the protocol that a port's `appProtocol` asks for.
    pub fn from_app_protocol(app_protocol: Option<&str>) -> Self {
        match app_protocol {
            Some("kubernetes.io/h2c" | "h2c" | "grpc") => Self::H2c,
            _ => Self::Http1,
        }
    }
}

/// Interchangeable backends, such as the endpoints of one Service port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackendGroup {
    /// Protocol.
    pub protocol: BackendProtocol,
    /// Backends. Terminating ones get requests only when no other accepts a connection.
    pub backends: Vec<Backend>,
    /// The Service that the backends belong to.
    pub service: Option<GroupService>,
}

/// The Service of a [`BackendGroup`], for scale to zero.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupService {
    /// Counts and holds the Service's clients, together with those of the Service proxy.
    pub gate: Arc<Gate>,
    /// The Service's port.
    pub port: u16,
    /// The requests that neither count as activity nor wake the Service; `None` if it never sleeps. The gate
    /// excludes source addresses.
    pub monitors: Option<Arc<Monitors>>,
}
