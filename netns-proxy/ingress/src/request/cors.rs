//! Cross-origin resource sharing.

use http::{HeaderMap, HeaderName, HeaderValue, Method, header, request::Parts};

use crate::Cors;

/// Whether the proxy answers a request itself. ingress-nginx does so for every `OPTIONS` of an allowed
/// origin, and leaves the others to the backend, because WebDAV and tus clients use that method too.
pub(super) fn is_preflight(cors: &Cors, head: &Parts) -> bool {
    if head.method != Method::OPTIONS {
        return false;
    }
    if cors.is_nginx {
        return sends_wildcard(cors) || allowed_origin(cors, &head.headers).is_some();
    }
    [header::ORIGIN, header::ACCESS_CONTROL_REQUEST_METHOD]
        .iter()
        .all(|name| head.headers.contains_key(name))
}

/// Whether every response allows `*`. ingress-nginx allows credentials by default, so naming the origin in
/// place of its `*` would give them to every site.
fn sends_wildcard(cors: &Cors) -> bool {
    cors.is_nginx && cors.origins.iter().any(|origin| origin == "*")
}

fn allowed_origin<'a>(cors: &Cors, request: &'a HeaderMap) -> Option<&'a HeaderValue> {
    let is_allowed = |origin: &str| {
        cors.origins
            .iter()
            .any(|allowed| covers(allowed, origin, cors.is_nginx))
    };
    request
        .get(header::ORIGIN)
        .filter(|origin| origin.to_str().is_ok_and(is_allowed))
}

/// Removes the CORS grants that a backend sent, so that the filter alone decides.
pub(super) fn remove_grants(response: &mut HeaderMap) {
    response.remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
    response.remove(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
}

/// Returns the CORS headers for the response to a request.
pub(super) fn headers(
    cors: &Cors,
    request: &HeaderMap,
    is_preflight: bool,
) -> Vec<(HeaderName, HeaderValue)> {
    let mut headers = Vec::new();
    let origin = if sends_wildcard(cors) {
        Some(HeaderValue::from_static("*"))
    } else {
        headers.push((header::VARY, HeaderValue::from_static("Origin")));
        allowed_origin(cors, request).cloned()
    };
    if origin.is_none() {
        return headers;
    }
    let has_lists = is_preflight || cors.is_nginx;
    let list = |allowed: &Option<HeaderValue>, asked| match allowed.as_ref()? {
        _ if !has_lists => None,
        any if any == "*" && !cors.is_nginx => request.get::<HeaderName>(asked).cloned(),
        listed => Some(listed.clone()),
    };
    let granted = [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, origin),
        (
            header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
            cors.credentials.then(|| HeaderValue::from_static("true")),
        ),
        (
            header::ACCESS_CONTROL_ALLOW_METHODS,
            list(&cors.methods, header::ACCESS_CONTROL_REQUEST_METHOD),
        ),
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            list(&cors.headers, header::ACCESS_CONTROL_REQUEST_HEADERS),
        ),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, cors.expose.clone()),
        (
            header::ACCESS_CONTROL_MAX_AGE,
            has_lists.then(|| cors.max_age.into()),
        ),
    ];
    headers.extend(
        granted
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    headers
}

fn covers(allowed: &str, origin: &str, is_one_label: bool) -> bool {
    let [allowed, origin] = [allowed, origin].map(|text| {
        let port = if text.starts_with("https:") { ":443" } else { ":80" };
        text.strip_suffix(port).unwrap_or(text).to_ascii_lowercase()
    });
    let Some((before, after)) = allowed.split_once('*') else {
        return allowed == origin;
    };
    let is_name_byte =
        |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.' && !is_one_label;
    let labels = origin
        .strip_prefix(before)
        .and_then(|rest| rest.strip_suffix(after));
    allowed == "*" || labels.is_some_and(|labels| !labels.is_empty() && labels.bytes().all(is_name_byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_covers_only_labels() {
        let covered =
            |origin| [false, true].map(|is_one_label| covers("https://*.a.test", origin, is_one_label));
        assert_eq!(covered("https://X.a.test:443"), [true, true]);
        assert_eq!(covered("https://x.y.a.test"), [true, false]);
        for origin in [
            "https://a.test",
            "http://x.a.test",
            "https://x.a.test:1",
            "https://b.test/.a.test",
            "https://xa.test",
        ] {
            assert_eq!(covered(origin), [false, false], "{origin}");
        }
    }
}
