//! The WebSocket subprotocols that a client offers. Browsers send a bearer token as one of them.

use http::{HeaderMap, header};

const TOKEN_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

/// Returns the bearer tokens, still in base64url, and the other subprotocols.
pub(crate) fn split(headers: &HeaderMap) -> (Vec<&str>, Vec<&str>) {
    let values = headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    let names = values
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    let mut tokens = Vec::new();
    let mut others = Vec::new();
    for name in names.map(str::trim) {
        match name.strip_prefix(TOKEN_PREFIX) {
            Some(token) => tokens.push(token),
            None => others.push(name),
        }
    }
    (tokens, others)
}
