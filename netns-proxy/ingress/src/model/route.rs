//! Routes: the conditions that select requests, and the rules that handle them.

use std::{sync::Arc, time::Duration};

use http::{HeaderName, Method, StatusCode};
use skiff_formats::pattern::Steps;

use super::{Affinity, BackendRef, Filter, Guards, HashKey, Override, Pattern, Tenancy};
use crate::{
    config::{MAX_HEADER_BYTES, MAX_RAISED_HEADER_BYTES},
    tls::Certificate,
};

/// The host names that a route or certificate applies to. Names are compared case-insensitively.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Host {
    /// Every name.
    #[default]
    Any,
    /// One name.
    Exact(String),
    /// Names below this domain: `*.example.com` is `Wildcard("example.com")`. It covers one label in the
    /// Ingress table, and any number at a [`Site`](crate::Site).
    Wildcard(String),
}

impl Host {
    /// Parses `""`, `"example.com"` or `"*.example.com"`.
    pub fn parse(text: &str) -> Self {
        match text.strip_prefix("*.") {
            Some(domain) => Self::Wildcard(domain.to_owned()),
            None if text.is_empty() => Self::Any,
            None => Self::Exact(text.to_owned()),
        }
    }
}

/// The inverse of [`Host::parse`].
impl std::fmt::Display for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Any => Ok(()),
            Self::Exact(name) => f.write_str(name),
            Self::Wildcard(domain) => write!(f, "*.{domain}"),
        }
    }
}

/// The paths that a route applies to. `Exact` wins, then the longest prefix or pattern.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum PathMatch {
    /// This path only.
    Exact(String),
    /// Paths that start with these elements: `/a` and `/a/` both match `/a`, `/a/` and `/a/b`, but not `/ab`.
    Prefix(String),
    /// Paths that match a regular expression.
    Pattern(Pattern),
    /// Requests that no other route matches, and the connections of a listener that does not speak HTTP.
    #[default]
    Default,
    /// In the Ingress table: the host's TLS connections, which the backend terminates.
    Passthrough,
    /// In the Ingress table: matches no request, and marks a host whose owner has no route there, so that the
    /// owner's wildcard and hostless routes come before those of other namespaces.
    Reserved,
}

/// A condition on a value.
#[derive(Clone, Debug, PartialEq)]
pub enum ValueMatch {
    /// The value equals these bytes.
    Exact(String),
    /// The value matches a regular expression.
    Pattern(Pattern),
}

impl ValueMatch {
    pub(crate) fn matches(&self, value: &[u8], steps: &Steps) -> bool {
        match self {
            Self::Exact(wanted) => wanted.as_bytes() == value,
            Self::Pattern(pattern) => pattern.matches(value, steps),
        }
    }
}

/// Conditions besides host and path, which must all hold. Among routes with one path, the longest `pattern`
/// wins, then a method, the most headers, the most query parameters, and the earlier route.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Conditions {
    /// A second condition on the path of a [`PathMatch::Prefix`]. Outside the prefix, the pattern competes
    /// only within its namespace.
    pub pattern: Option<Pattern>,
    /// The method.
    pub method: Option<Method>,
    /// Headers. Repeated ones are joined with commas.
    pub headers: Vec<(HeaderName, ValueMatch)>,
    /// Decoded query parameters. Only the first value of a repeated parameter counts.
    pub query: Vec<(String, ValueMatch)>,
}

/// A match, and the rule for the requests that it selects.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Route {
    /// The kind of the object that defines the route, such as `HTTPRoute`, for reports. `None` is an Ingress.
    pub kind: Option<&'static str>,
    /// `namespace/name` of the object that defines the route.
    pub owner: String,
    /// The UID of that object, for events; empty if it is unknown.
    pub uid: String,
    /// The route's rights towards the routes of other namespaces.
    pub tenancy: Tenancy,
    /// Host condition.
    pub host: Host,
    /// Path condition.
    pub path: PathMatch,
    /// Other conditions.
    pub conditions: Conditions,
    /// The rule that handles the matched requests.
    pub rule: Arc<Rule>,
}

impl Route {
    /// Returns the regular expression for the path, if there is one.
    pub fn pattern(&self) -> Option<&Pattern> {
        match &self.path {
            PathMatch::Pattern(pattern) => Some(pattern),
            _ => self.conditions.pattern.as_ref(),
        }
    }

    pub(crate) fn namespace(&self) -> &str {
        self.owner.split('/').next().unwrap_or_default()
    }

    /// Whether the route is a default backend, or its prefix or pattern matches `/`.
    pub(crate) fn is_catch_all(&self) -> bool {
        let is_broad = match &self.path {
            PathMatch::Prefix(prefix) => prefix.len() <= 1,
            PathMatch::Pattern(_) | PathMatch::Default => true,
            PathMatch::Exact(_) | PathMatch::Passthrough | PathMatch::Reserved => false,
        };
        is_broad
            && self
                .pattern()
                .is_none_or(|pattern| pattern.matches(b"/", &Steps::default()))
    }
}

/// The handling of a matched request. For a connection without HTTP, only the guards and the backends count.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rule {
    /// Access rules.
    pub guards: Option<Arc<Guards>>,
    /// Whether a request for an ACME challenge needs no login. The address rules and rate limits still apply.
    pub admits_challenges: bool,
    /// Whether requests also get `X-Scheme`, `X-Forwarded-Scheme` and `X-Request-ID`, as from ingress-nginx.
    pub adds_nginx_headers: bool,
    /// Filters, in order. A filter that answers a request does so after the address rules and rate limits,
    /// and before authentication.
    pub filters: Vec<Filter>,
    /// The weighted backends. If their weights total zero, requests get 500 and connections are closed.
    pub backends: Vec<BackendRef>,
    /// Whether the first backend takes the share of any backend that has no ready endpoint and never sleeps.
    pub falls_back: bool,
    /// Overrides of the weights. The first that matches chooses the backend.
    pub overrides: Vec<Override>,
    /// Cookie affinity.
    pub affinity: Option<Affinity>,
    /// Sends requests with the same key to the same endpoint, unless the rule has cookie affinity.
    pub hash_key: Option<Arc<HashKey>>,
    /// Timeouts and sizes.
    pub limits: Limits,
    /// Retries of requests without a body, by the status of the response.
    pub retry: Option<Retry>,
}

impl Rule {
    /// Returns the filters of the rule and of all its backends.
    pub(crate) fn all_filters(&self) -> impl Iterator<Item = &Filter> {
        let of_backends = self.backends.iter().flat_map(|backend| &backend.filters);
        self.filters.iter().chain(of_backends)
    }
}

/// The timeouts and sizes of a rule. A zero duration means no timeout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// The largest request body, in bytes.
    pub body_size: Option<u64>,
    /// Whether a request body is read completely before an HTTP/1 backend gets the request.
    pub buffers_body: bool,
    /// Raises the limit on a response's headers from 64 KiB to this many bytes, up to 256 KiB.
    pub response_headers: Option<u64>,
    /// The timeout of one attempt to connect.
    pub connect: Option<Duration>,
    /// How long a backend may send nothing, before the headers or in the body. Replaces the proxy's response
    /// timeout.
    pub read: Option<Duration>,
    /// How long a backend may take none of the request body.
    pub send: Option<Duration>,
    /// The timeout of a request with all its attempts, up to the end of the response. Replaces the proxy's
    /// response timeout.
    pub request: Option<Duration>,
    /// The timeout of one attempt, up to the end of the response. Replaces the proxy's response timeout.
    pub attempt: Option<Duration>,
}

impl Limits {
    /// Returns the limit on the head of a response.
    pub(crate) fn max_head_bytes(&self) -> usize {
        let wanted = self.response_headers.unwrap_or_default();
        wanted.clamp(MAX_HEADER_BYTES as u64, MAX_RAISED_HEADER_BYTES as u64) as usize
    }
}

/// The retry policy of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retry {
    /// The statuses to retry.
    pub codes: Vec<StatusCode>,
    /// Attempts after the first. At most ten are made.
    pub attempts: u32,
    /// The pause before each retry.
    pub backoff: Duration,
}

/// The routes and certificates of all Ingresses. Of two entries with the same conditions, the earlier one
/// wins.
///
/// A request is matched against the paths of one host only: its exact name if any route has it, else its
/// wildcard, else [`Host::Any`]. If none of them matches, it goes to the default backend of that host, else
/// to that of [`Host::Any`]. [`Tenancy`] describes how the routes of several namespaces compete.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RouteTable {
    /// Routes.
    pub routes: Vec<Arc<Route>>,
    /// Certificates by SNI. One for [`Host::Any`] replaces the self-signed fallback.
    pub certificates: Vec<(Host, Certificate)>,
}
