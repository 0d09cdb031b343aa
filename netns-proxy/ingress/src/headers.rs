//! Reading headers, and removing those that concern only one hop.

use std::borrow::Cow;

use http::{
    HeaderMap, HeaderName, HeaderValue, Version,
    header::{
        CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, TE,
        TRANSFER_ENCODING, UPGRADE,
    },
    request::Parts,
};

use crate::refusal::Refusal;

const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");

/// Passes through skiff Ingresses after which a request counts as looping.
const MAX_HOPS: usize = 8;

/// The longest DNS name, with a trailing dot.
const MAX_HOST_BYTES: usize = 254;

/// The most digits of a port, with leading zeros. The proxy copies the authority into several headers.
const MAX_PORT_DIGITS: usize = 16;

/// The names of the request headers that the proxy sets, whose letter case a client does not choose. As an
/// extension of a request, it holds those that the request's rule has set.
#[derive(Clone, Default)]
pub(crate) struct OwnNames(Vec<HeaderName>);

impl OwnNames {
    /// The names that count for every request.
    const ALWAYS: [&str; 15] = [
        "host",
        "content-length",
        "transfer-encoding",
        "connection",
        "upgrade",
        "te",
        "cdn-loop",
        "forwarded",
        "x-forwarded-for",
        "x-forwarded-host",
        "x-forwarded-port",
        "x-forwarded-proto",
        "x-forwarded-scheme",
        "x-real-ip",
        "x-scheme",
    ];

    /// Notes that the proxy sets `name` in this request.
    pub fn add(head: &mut Parts, name: &HeaderName) {
        head.extensions
            .get_or_insert_default::<Self>()
            .0
            .push(name.clone());
    }

    pub fn contains(&self, name: &[u8]) -> bool {
        let is_same = |own: &str| own.as_bytes().eq_ignore_ascii_case(name);
        Self::ALWAYS.into_iter().any(is_same) || self.0.iter().any(|own| is_same(own.as_str()))
    }
}

/// Returns `text` with a capital at the start of each word, and no other. hyper writes a header name that way
/// when it has no record of the name's case.
pub(crate) fn title_case(text: &[u8]) -> impl Iterator<Item = u8> {
    let mut previous = b'-';
    text.iter()
        .map(move |&byte| match std::mem::replace(&mut previous, byte) {
            b'-' => byte.to_ascii_uppercase(),
            _ => byte.to_ascii_lowercase(),
        })
}

/// Whether `line` starts with a whole header name in [`title_case`].
pub(crate) fn starts_with_title_case_name(line: &[u8]) -> bool {
    let mut pairs = line.iter().zip(title_case(line));
    let end = pairs.find(|&(&byte, wanted)| byte != wanted || matches!(byte, b':' | b'\n'));
    matches!(end, Some((b':', _)))
}

/// Converts text that is built from addresses and other header values, and is therefore valid.
pub(crate) fn value(bytes: impl Into<Vec<u8>>) -> HeaderValue {
    HeaderValue::from_maybe_shared(bytes::Bytes::from(bytes.into())).expect("a valid header value")
}

/// Validates `host[:port]` and returns both.
pub(crate) fn split_authority(authority: &HeaderValue) -> Option<(&str, Option<u16>)> {
    let text = authority.to_str().ok()?;
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) if !text.ends_with(']') => parts,
        _ => (text, ""),
    };
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    let is_valid = match host.strip_prefix('[') {
        Some(literal) => literal.strip_suffix(']')?.parse::<std::net::Ipv6Addr>().is_ok(),
        // A backend could take `a.test..` for `a.test`, whose routes it would not have passed.
        None => {
            (1..=MAX_HOST_BYTES).contains(&host.len())
                && !host.ends_with("..")
                && host.bytes().all(is_name_byte)
        }
    };
    let is_port = port.len() <= MAX_PORT_DIGITS && port.bytes().all(|byte| byte.is_ascii_digit());
    (is_valid && is_port).then(|| (host, port.parse().ok()))
}

/// Whether backends trust this header to come from a proxy. CGI and WSGI treat `_` as `-`, and PHP also `.`.
pub(crate) fn is_forwarding(name: &HeaderName) -> bool {
    let name = name.as_str();
    let starts_with = |prefix: &str| {
        let dashed = name
            .bytes()
            .map(|byte| if byte.is_ascii_alphanumeric() { byte } else { b'-' });
        dashed.take(prefix.len()).eq(prefix.bytes())
    };
    name == "forwarded" || starts_with("x-forwarded-") || name.len() == 9 && starts_with("x-real-ip")
}

/// Removes hop-by-hop headers (RFC 9110, section 7.6.1) and those that `also` selects.
pub(crate) fn remove_hop_by_hop(headers: &mut HeaderMap, also: impl Fn(&HeaderName) -> bool) {
    let is_hop_by_hop = |name: &HeaderName| {
        matches!(
            *name,
            TE | TRANSFER_ENCODING | UPGRADE | PROXY_AUTHENTICATE | PROXY_AUTHORIZATION
        ) || matches!(name.as_str(), "keep-alive" | "proxy-connection")
    };
    // One scan, which allocates nothing for the usual `Connection: keep-alive`, is cheaper than a lookup per
    // name.
    let mut unwanted = Vec::new();
    let mut has_connection = false;
    for name in headers.keys() {
        if name == CONNECTION {
            has_connection = true;
        } else if is_hop_by_hop(name) || also(name) {
            unwanted.push(name.clone());
        }
    }
    if has_connection {
        let named = tokens(headers, &CONNECTION).filter(|token| !token.eq_ignore_ascii_case(b"keep-alive"));
        unwanted.extend(named.filter_map(|token| HeaderName::from_bytes(token).ok()));
        headers.remove(CONNECTION);
    }
    for name in unwanted {
        headers.remove(name);
    }
}

/// Adds this hop to `CDN-Loop` (RFC 8586). `Via` would do too, but makes nginx backends stop compressing.
pub(crate) fn count_hop(headers: &mut HeaderMap) -> Result<(), Refusal> {
    let is_repeated = headers.append(CDN_LOOP, HeaderValue::from_static("skiff"));
    if is_repeated && tokens(headers, &CDN_LOOP).filter(|hop| hop == b"skiff").count() > MAX_HOPS {
        return Err(Refusal::Loop);
    }
    Ok(())
}

/// Prepares a backend's response headers for the client.
pub(crate) fn rewrite_response(headers: &mut HeaderMap) {
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    remove_hop_by_hop(headers, |_| false);
}

/// Whether the body has a transfer coding that would be lost, because hyper only removes `chunked`.
pub(crate) fn has_unknown_coding(headers: &HeaderMap) -> bool {
    tokens(headers, &TRANSFER_ENCODING).any(|coding| !coding.eq_ignore_ascii_case(b"chunked"))
}

/// Returns the protocol that an HTTP/1.1 request asks to switch to.
///
/// `h2c` is ignored: requests inside such a tunnel would bypass routing and header rewriting.
pub(crate) fn requested_upgrade(request: &Parts) -> Option<HeaderValue> {
    let headers = &request.headers;
    let protocol = headers.get(UPGRADE)?;
    let is_http = |token: &[u8]| {
        let token = token.to_ascii_lowercase();
        token.starts_with(b"h2") || token.starts_with(b"http/")
    };
    let is_allowed = request.version == Version::HTTP_11
        && has_token(headers, &CONNECTION, "upgrade")
        && !tokens(headers, &UPGRADE).any(is_http);
    is_allowed.then(|| protocol.clone())
}

pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// Whether this is gRPC, as opposed to gRPC-Web, which works over HTTP/1.1.
pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes);
    let suffix = content_type.and_then(|value| value.strip_prefix(b"application/grpc"));
    matches!(suffix, Some([] | [b'+' | b';', ..]))
}

/// Joins the cookie headers of an HTTP/2 request for an HTTP/1.1 backend (RFC 9113, section 8.2.3).
pub(crate) fn join_cookies(headers: &mut HeaderMap) {
    join(headers, COOKIE, b"; ");
}

pub(crate) fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    if let Some(Cow::Owned(joined)) = joined(headers, &name, separator) {
        headers.insert(name, value(joined));
    }
}

/// Returns all lines of a header as one.
pub(crate) fn joined<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
    separator: &[u8],
) -> Option<Cow<'a, [u8]>> {
    let mut lines = headers.get_all(name).into_iter().map(HeaderValue::as_bytes);
    let first = lines.next()?;
    let Some(second) = lines.next() else {
        return Some(Cow::Borrowed(first));
    };
    let all: Vec<_> = [first, second].into_iter().chain(lines).collect();
    Some(Cow::Owned(all.join(separator)))
}

/// Returns the value of the first cookie with this name.
pub(crate) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    let lines = headers.get_all(COOKIE).into_iter();
    let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.find_map(|pair| {
        pair.trim_ascii()
            .strip_prefix(name.as_bytes())?
            .strip_prefix(b"=")
    })
}

/// Removes a header with every spelling that CGI, WSGI or PHP would give the same variable.
pub(crate) fn remove_spellings(headers: &mut HeaderMap, name: &HeaderName) {
    fn variable(name: &HeaderName) -> impl Iterator<Item = Option<u8>> {
        name.as_str()
            .bytes()
            .map(|byte| byte.is_ascii_alphanumeric().then_some(byte))
    }
    let spellings: Vec<_> = headers
        .keys()
        .filter(|other| variable(other).eq(variable(name)))
        .cloned()
        .collect();
    for spelling in spellings {
        headers.remove(spelling);
    }
}

/// The elements of a comma-separated header, over all of its lines.
pub(crate) fn tokens<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter();
    lines.flat_map(|line| {
        line.as_bytes()
            .split(|byte| *byte == b',')
            .map(<[u8]>::trim_ascii)
    })
}

pub(crate) fn has_token(headers: &HeaderMap, name: &HeaderName, wanted: &str) -> bool {
    tokens(headers, name).any(|token| token.eq_ignore_ascii_case(wanted.as_bytes()))
}
