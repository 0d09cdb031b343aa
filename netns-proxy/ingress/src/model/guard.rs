//! Access rules.

use std::time::Duration;

use http::{HeaderName, HeaderValue, Method};
use ipnet::IpNet;

use super::{Template, Upstream};
use crate::htpasswd::Passwords;

/// The access rules of a route. A request must pass all of them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Guards {
    /// Whether every request gets 403, because a rule cannot be honoured.
    pub is_closed: bool,
    /// The only client addresses that may pass.
    pub allow: Option<Vec<IpNet>>,
    /// Client addresses that are refused.
    pub deny: Vec<IpNet>,
    /// Limits for each client address, shared by the routes of one owner.
    pub rate_limits: RateLimits,
    /// Basic authentication.
    pub basic: Option<BasicAuth>,
    /// External authentication.
    pub external: Option<ExternalAuth>,
    /// Whether passing one of `allow`, `basic` and `external` is enough.
    pub satisfy_any: bool,
}

impl Guards {
    /// Returns rules that no request passes.
    pub fn closed() -> Self {
        Self {
            is_closed: true,
            ..Self::default()
        }
    }
}

/// Limits for one client address on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RateLimits {
    /// Request rates.
    pub rates: Vec<Rate>,
    /// Requests in flight.
    pub concurrent: Option<u32>,
    /// Clients without limits.
    pub exempt: Vec<IpNet>,
}

/// A request rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// The average time between two requests.
    pub interval: Duration,
    /// How many requests a client may be ahead of the average rate.
    pub burst: u32,
}

/// Basic authentication (RFC 7617).
#[derive(Clone, Debug, PartialEq)]
pub struct BasicAuth {
    /// The `WWW-Authenticate` header.
    pub challenge: HeaderValue,
    /// The users.
    pub passwords: Passwords,
}

/// Asks a server about each request. 2xx lets it pass, 401 and 403 refuse it, and anything else gives 500.
#[derive(Clone, Debug, PartialEq)]
pub struct ExternalAuth {
    /// The server.
    pub server: AuthServer,
    /// The subrequest's method.
    pub method: Method,
    /// The subrequest's path and query.
    pub target: Template,
    /// The subrequest's `X-Auth-Request-Redirect`.
    pub return_to: Template,
    /// The URL to which a 401 redirects the client.
    pub sign_in: Option<Template>,
    /// Headers of the server's response that replace those of the request.
    pub response_headers: Vec<HeaderName>,
    /// Whether the server's cookies are also added to a backend's error responses.
    pub always_set_cookie: bool,
}

/// The server of an [`ExternalAuth`].
#[derive(Clone, Debug, PartialEq)]
pub enum AuthServer {
    /// A backend group, and the `Host` that it gets.
    Group(Upstream, HeaderValue),
    /// Another route of the request's own host, from the same namespace or one that the protected route
    /// shares with. The name is never resolved, because the client chose it.
    SameHost,
}
