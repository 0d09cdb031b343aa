//! The properties of a request as it arrived, before any filter changes it.

use std::borrow::Cow;

use http::{HeaderValue, Method, Uri, request::Parts};

use crate::{
    backend::{Caller, Group},
    downstream::Client,
    peer::Origin,
    refusal::Refusal,
    routing::{RouteMatch, canonical_name},
};

pub(super) struct Facts {
    pub origin: Origin,
    /// The listener's port.
    pub port: u16,
    pub method: Method,
    /// A valid `host[:port]`.
    pub authority: HeaderValue,
    pub host_length: usize,
    /// The path and query, in the spelling that routing allows.
    pub uri: Uri,
    pub is_upgrade: bool,
}

impl Facts {
    pub fn authority(&self) -> &str {
        self.authority.to_str().unwrap_or_default()
    }

    pub fn host(&self) -> Cow<'_, str> {
        canonical_name(&self.authority()[..self.host_length])
    }

    /// Returns the port that the client named.
    pub fn named_port(&self) -> Option<u16> {
        self.authority()[self.host_length..]
            .strip_prefix(':')?
            .parse()
            .ok()
    }

    pub fn target(&self) -> &str {
        self.uri.path_and_query().map_or("/", |target| target.as_str())
    }

    /// Counts this request as activity of the Service of `group`, unless it is a monitor's.
    pub fn caller(&self, group: &Group, head: &Parts) -> Caller {
        Caller::enter(group, self.origin.ip, Some((self.uri.path(), &head.headers)))
    }

    /// Routes `head` among the routes of this request's host and listener.
    pub fn route(&self, client: &Client, head: &Parts) -> Result<RouteMatch, Refusal> {
        let ports = &client.proxy().ports;
        ports.route(client.peer.local, client.session.get(), &self.host(), head)
    }
}
