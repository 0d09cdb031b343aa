//! Routes of all kinds. The settings of filters have the same form as in an HTTPRoute.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

/// A route that is attached to at least one listener.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// The kind of the route, such as `HTTPRoute`.
    pub kind: String,
    /// `namespace/name`.
    pub owner: String,
    /// The UID, for events.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// The creation timestamp. Of two equal matches, that of the older route wins.
    pub created: String,
    /// The listeners that the route is attached to.
    pub attachments: Vec<Attachment>,
    /// The route's rules, in order.
    pub rules: Vec<Rule>,
}

/// The attachment of a route to one listener.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    /// The listener's key.
    pub listener: String,
    /// The host names that the route and the listener have in common. An empty one stands for all.
    pub hosts: Vec<String>,
    /// Maps some of these host names to the namespaces whose Ingresses had the name first.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub yields_to: BTreeMap<String, Vec<String>>,
    /// The key of the certificate that the Gateway shows to backends. If there is no such item, backends with
    /// TLS fail.
    pub identity: Option<String>,
}

/// A rule of a route: the requests that it matches, and their handling.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// The matches, of which a request must satisfy one. There is at least one.
    pub matches: Vec<Match>,
    /// The filters, in the order in which they apply.
    pub filters: Vec<Filter>,
    /// The weighted backends.
    pub backends: Vec<Backend>,
    /// The timeout of a request with all its attempts. Zero disables it.
    pub request_timeout: Option<Duration>,
    /// The timeout of one attempt.
    pub attempt_timeout: Option<Duration>,
    /// The retry policy, if there is one.
    pub retry: Option<Retry>,
}

impl Rule {
    /// Returns the Service ports that get requests or copies of them.
    pub fn targets(&self) -> impl Iterator<Item = &Target> {
        let filters = self.backends.iter().flat_map(|backend| &backend.filters);
        let mirrors = filters.chain(&self.filters).filter_map(|filter| match filter {
            Filter::Mirror { target, .. } => Some(target),
            _ => None,
        });
        self.backends
            .iter()
            .flat_map(|backend| &backend.target)
            .chain(mirrors)
    }
}

/// The policy for sending a request again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Retry {
    /// The statuses to retry.
    pub codes: Vec<u16>,
    /// The most attempts after the first.
    pub attempts: u32,
    /// The pause before each retry.
    pub backoff: Duration,
}

/// Conditions that must all hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Match {
    /// The condition on the path. `None` in a route without HTTP.
    pub path: Option<Text>,
    /// The required HTTP method.
    pub method: Option<String>,
    /// The conditions on headers, each with the header's name.
    pub headers: Vec<(String, Text)>,
    /// The conditions on query parameters, each with the parameter's name.
    pub query: Vec<(String, Text)>,
}

/// A condition on a string.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Text {
    /// Matches exactly this string.
    Exact(String),
    /// Matches a path that starts with these elements.
    Prefix(String),
    /// Matches a whole string against this regular expression.
    Pattern(String),
}

/// A backend, which gets a weighted share of a rule's traffic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    /// The Service port. `None` if the reference is invalid, which makes this share of the traffic fail.
    pub target: Option<Target>,
    /// The weight, relative to the rule's other backends.
    pub weight: u32,
    /// The backend's filters, which apply after those of the rule.
    pub filters: Vec<Filter>,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Target {
    /// `namespace/name`.
    pub service: String,
    /// The Service's port.
    pub port: u16,
    /// The TLS settings of the port's BackendTLSPolicy, if it has one.
    pub tls: Option<BackendTls>,
}

/// The settings for TLS connections to a backend.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackendTls {
    /// The SNI. It is also the name to verify, unless DNS names or URIs are listed.
    pub hostname: String,
    /// The key of an [`Item::Roots`](crate::gateway::Item::Roots), or `None` for the node's CAs.
    pub roots: Option<String>,
    /// The DNS names that are accepted in the backend's certificate.
    pub dns_names: Vec<String>,
    /// The URIs that are accepted in the backend's certificate.
    pub uris: Vec<String>,
}

/// A step in the handling of a request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum Filter {
    /// `RequestHeaderModifier`.
    RequestHeaders(HeaderEdits),
    /// `ResponseHeaderModifier`.
    ResponseHeaders(HeaderEdits),
    /// `RequestRedirect`.
    Redirect(UrlEdits),
    /// `URLRewrite`.
    Rewrite(UrlEdits),
    /// `CORS`.
    Cors(Cors),
    /// `RequestMirror`.
    Mirror {
        /// The Service port that gets the copies.
        target: Target,
        /// The share of requests, from 0 to 1.
        fraction: f64,
    },
    /// A filter that cannot be honoured: requests fail.
    #[serde(other)]
    Fail,
}

/// Changes to headers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeaderEdits {
    /// Headers to replace.
    pub set: Vec<Header>,
    /// Values to append.
    pub add: Vec<Header>,
    /// Headers to remove.
    pub remove: Vec<String>,
}

/// A header.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Header {
    /// The header's name.
    pub name: String,
    /// The header's value.
    pub value: String,
}

/// The parts of a URL to replace. A rewrite has only a host name and a path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UrlEdits {
    /// `http` or `https`.
    pub scheme: Option<String>,
    /// The host name.
    pub hostname: Option<String>,
    /// The port.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<PathEdit>,
    /// The status of a redirect; by default 302.
    pub status_code: Option<u16>,
}

/// A new path. One field is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PathEdit {
    /// Replaces the whole path.
    pub replace_full_path: Option<String>,
    /// Replaces the matched prefix.
    pub replace_prefix_match: Option<String>,
}

/// Cross-origin resource sharing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cors {
    /// The allowed origins, which may have wildcards.
    pub allow_origins: Vec<String>,
    /// Whether requests may have credentials.
    pub allow_credentials: bool,
    /// The allowed methods.
    pub allow_methods: Vec<String>,
    /// The allowed request headers.
    pub allow_headers: Vec<String>,
    /// The response headers that scripts may read.
    pub expose_headers: Vec<String>,
    /// The time for which a preflight response may be cached, in seconds; by default 5.
    pub max_age: Option<u32>,
}
