//! Changes to a request and its response.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, Method, StatusCode, header};

use super::{Pattern, Template, Upstream};

/// One step in the handling of a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Filter {
    /// Edits the request's headers.
    RequestHeaders(HeaderEdits),
    /// Edits the response's headers.
    ResponseHeaders(HeaderEdits),
    /// Replaces the `Host` that the backend gets.
    RewriteHost(HeaderValue),
    /// Replaces the path that the backend gets.
    RewritePath(PathRewrite),
    /// Answers with a redirect to a changed form of the request's URL.
    Redirect(Redirect),
    /// Answers with a redirect to this URL.
    RedirectTo(StatusCode, Template),
    /// Replaces the first text by the second at the start of a URL to which the backend redirects.
    CorrectRedirects(Template, Template),
    /// Answers a request for `/` with a redirect to this path.
    RedirectRoot(Arc<str>),
    /// Answers a request for the route's [prefix](super::PathMatch::Prefix) itself with a redirect that
    /// appends a slash.
    RedirectToSlash,
    /// Answers plain HTTP with a redirect to HTTPS, except for ACME challenges.
    RequireHttps(HttpsRedirect),
    /// Answers preflight requests, and adds the CORS headers to responses.
    Cors(Arc<Cors>),
    /// Sends a copy to another backend, and ignores its response.
    Mirror(Mirror),
    /// Answers with this status. A connection without HTTP is closed.
    Respond(StatusCode),
}

/// The status and the port of a redirect to HTTPS. Unless a port is given, it leads to the Ingress's HTTPS
/// port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HttpsRedirect {
    /// The status is 308.
    Nginx,
    /// The status is 302 for `GET`, and 307 for other methods.
    Traefik {
        /// Whether the statuses are 301 and 308 instead.
        is_permanent: bool,
        /// The port.
        port: Option<u16>,
    },
}

impl HttpsRedirect {
    /// Returns the status for a request with this method, and the port if one is given.
    pub(crate) fn status_and_port(self, method: &Method) -> (StatusCode, Option<u16>) {
        let Self::Traefik { is_permanent, port } = self else {
            return (StatusCode::PERMANENT_REDIRECT, None);
        };
        let status = match (is_permanent, method == Method::GET) {
            (true, true) => StatusCode::MOVED_PERMANENTLY,
            (true, false) => StatusCode::PERMANENT_REDIRECT,
            (false, true) => StatusCode::FOUND,
            (false, false) => StatusCode::TEMPORARY_REDIRECT,
        };
        (status, port)
    }
}

/// Edits of headers, applied in the order of the fields. Edits of [reserved](Self::is_reserved) names are
/// ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeaderEdits {
    /// Headers to remove.
    pub remove: Vec<HeaderName>,
    /// Headers to replace.
    pub set: Vec<(HeaderName, HeaderValue)>,
    /// Values to append.
    pub add: Vec<(HeaderName, HeaderValue)>,
}

impl HeaderEdits {
    /// Whether a header frames messages, manages the connection or detects loops, so that only the proxy may
    /// write it.
    pub fn is_reserved(name: &HeaderName) -> bool {
        matches!(
            *name,
            header::CONTENT_LENGTH
                | header::TRANSFER_ENCODING
                | header::CONNECTION
                | header::UPGRADE
                | header::TE
                | header::EXPECT
        ) || matches!(name.as_str(), "keep-alive" | "proxy-connection" | "cdn-loop")
    }
}

/// A new path. The query stays.
#[derive(Clone, Debug, PartialEq)]
pub enum PathRewrite {
    /// Replaces the whole path.
    Full(String),
    /// Replaces the elements that the route's [`PathMatch::Prefix`](super::PathMatch::Prefix) matched.
    Prefix(String),
    /// Replaces a path that matches. The template can use the captures, and add to the query after a `?`.
    Captures(Pattern, Template),
}

/// The parts of a URL to replace, with the Gateway API's rules for the port.
#[derive(Clone, Debug, PartialEq)]
pub struct Redirect {
    /// The status.
    pub status: StatusCode,
    /// Whether the scheme becomes `https` or `http`.
    pub https: Option<bool>,
    /// The host name.
    pub host: Option<String>,
    /// The port. Default: the scheme's port if `https` is set, else the listener's.
    pub port: Option<u16>,
    /// The path.
    pub path: Option<PathRewrite>,
}

/// Cross-origin resource sharing. With credentials, a `*` is answered with what the request names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cors {
    /// `*`, or origins such as `https://a.example` and `https://*.example:8443`.
    pub origins: Vec<String>,
    /// Whether to answer as ingress-nginx does: every `OPTIONS` of an allowed origin is a preflight, `*` is
    /// sent as it is, and a wildcard covers one label.
    pub is_nginx: bool,
    /// `Access-Control-Allow-Credentials`.
    pub credentials: bool,
    /// `Access-Control-Allow-Methods`.
    pub methods: Option<HeaderValue>,
    /// `Access-Control-Allow-Headers`.
    pub headers: Option<HeaderValue>,
    /// `Access-Control-Expose-Headers`.
    pub expose: Option<HeaderValue>,
    /// `Access-Control-Max-Age`, in seconds.
    pub max_age: u32,
}

/// The destination for copies of requests.
#[derive(Clone, Debug, PartialEq)]
pub struct Mirror {
    /// The backend.
    pub upstream: Upstream,
    /// The share of requests to copy, from 0 to 1.
    pub fraction: f64,
}
