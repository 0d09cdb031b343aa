//! Routes of all kinds. The settings of filters have the same form as in an HTTPRoute.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

/// A route that is attached to at least one listener.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Route {
    /// Such as `HTTPRoute`.
    pub kind: String,
    /// `namespace/name`.
    pub owner: String,
    /// The creation timestamp. Of two equal matches, the older route's wins.
    pub created: String,
    /// Its listeners.
    pub attachments: Vec<Attachment>,
    /// Its rules, in order.
    pub rules: Vec<Rule>,
}

/// A route's place on one listener.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    /// The listener's key.
    pub listener: String,
    /// The host names that both have. An empty one stands for all.
    pub hosts: Vec<String>,
    /// For some of these host names, the namespaces whose Ingresses had the name first. Release 0.3.0 neither sends nor reads it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub yields_to: BTreeMap<String, Vec<String>>,
    /// The key of the certificate that the Gateway shows to backends. If there is no such item, backends with TLS fail.
    pub identity: Option<String>,
}

/// A rule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// Alternatives; at least one.
    pub matches: Vec<Match>,
    /// In order.
    pub filters: Vec<Filter>,
    /// The weighted backends.
    pub backends: Vec<Backend>,
    /// For a request with all its attempts. Zero disables it.
    pub request_timeout: Option<Duration>,
    /// For one attempt.
    pub attempt_timeout: Option<Duration>,
    /// Retries.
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

/// When to send a request again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Retry {
    /// The statuses to retry.
    pub codes: Vec<u16>,
    /// Attempts after the first.
    pub attempts: u32,
    /// The pause before each.
    pub backoff: Duration,
}

/// Conditions that must all hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Match {
    /// `None` in a route without HTTP.
    pub path: Option<Text>,
    /// The method.
    pub method: Option<String>,
    /// Headers by name.
    pub headers: Vec<(String, Text)>,
    /// Query parameters by name.
    pub query: Vec<(String, Text)>,
}

/// A condition on a string.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Text {
    /// This string.
    Exact(String),
    /// A path that starts with these elements.
    Prefix(String),
    /// A regular expression for the whole string.
    Pattern(String),
}

/// A share of a rule's traffic.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Backend {
    /// `None` if the reference is invalid: the share fails.
    pub target: Option<Target>,
    /// The weight.
    pub weight: u32,
    /// Applied after those of the rule.
    pub filters: Vec<Filter>,
}

/// A port of a Service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Target {
    /// `namespace/name`.
    pub service: String,
    /// The Service's port.
    pub port: u16,
    /// From a BackendTLSPolicy.
    pub tls: Option<BackendTls>,
}

/// TLS to a backend.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BackendTls {
    /// The SNI, and the name to verify if there is no other.
    pub hostname: String,
    /// The key of an [`Item::Roots`](crate::gateway::Item::Roots); `None`: the node's CAs.
    pub roots: Option<String>,
    /// Accepted DNS names.
    pub dns_names: Vec<String>,
    /// Accepted URIs.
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
        /// Where the copies go.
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
    /// Its name.
    pub name: String,
    /// Its value.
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
    /// Replaces all of it.
    pub replace_full_path: Option<String>,
    /// Replaces the matched prefix.
    pub replace_prefix_match: Option<String>,
}

/// Cross-origin resource sharing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Cors {
    /// Origins, which may have wildcards.
    pub allow_origins: Vec<String>,
    /// Whether requests may have credentials.
    pub allow_credentials: bool,
    /// Methods.
    pub allow_methods: Vec<String>,
    /// Request headers.
    pub allow_headers: Vec<String>,
    /// Response headers.
    pub expose_headers: Vec<String>,
    /// In seconds; by default 5.
    pub max_age: Option<u32>,
}
