//! Header rewriting: the host, hop-by-hop headers, and the headers that describe the client.

use std::net::{IpAddr, SocketAddr};

use http::{
    HeaderMap, HeaderName, HeaderValue, Version,
    header::{
        CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, COOKIE, EXPECT, FORWARDED, HOST, PROXY_AUTHENTICATE,
        PROXY_AUTHORIZATION, TE, TRANSFER_ENCODING, UPGRADE,
    },
    request::Parts,
};
use ipnet::IpNet;

use crate::refusal::Refusal;

const CDN_LOOP: HeaderName = HeaderName::from_static("cdn-loop");
const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Passes through skiff Ingresses after which a request counts as looping.
const MAX_HOPS: usize = 8;

/// The forwarding headers of one client connection, formatted once.
pub(crate) struct Peer {
    ip: IpAddr,
    local: SocketAddr,
    is_trusted: bool,
    address: HeaderValue,
    port: HeaderValue,
    scheme: HeaderValue,
    /// A `Forwarded` element, up to the opening quote of its host.
    forwarded: String,
}

/// Converts text that is built from addresses and other header values, and is therefore valid.
fn value(bytes: impl Into<Vec<u8>>) -> HeaderValue {
    HeaderValue::from_maybe_shared(bytes::Bytes::from(bytes.into())).expect("a valid header value")
}

fn is_in(ranges: &[IpNet], ip: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(&ip.to_canonical()))
}

impl Peer {
    pub fn new(remote: SocketAddr, local: SocketAddr, tls: bool, trusted: &[IpNet]) -> Self {
        let ip = remote.ip().to_canonical();
        let scheme = if tls { "https" } else { "http" };
        Self {
            ip,
            local: SocketAddr::new(local.ip().to_canonical(), local.port()),
            is_trusted: is_in(trusted, ip),
            address: value(ip.to_string()),
            port: local.port().into(),
            scheme: HeaderValue::from_static(scheme),
            forwarded: match ip {
                IpAddr::V4(ip) => format!("for={ip};proto={scheme};host=\""),
                IpAddr::V6(ip) => format!("for=\"[{ip}]\";proto={scheme};host=\""),
            },
        }
    }

    /// Returns the authority that a request is for. The request target overrides `Host` (RFC 9112, section 3.2.2).
    pub fn authority(&self, request: &Parts) -> Result<HeaderValue, Refusal> {
        let mut hosts = request.headers.get_all(HOST).iter();
        match (request.uri.authority(), hosts.next(), hosts.next()) {
            (Some(authority), _, None) => authority.as_str().parse().map_err(|_| Refusal::InvalidHost),
            (None, Some(host), None) => Ok(host.clone()),
            (None, None, _) if request.version == Version::HTTP_10 => Ok(value(self.local.to_string())),
            _ => Err(Refusal::InvalidHost),
        }
    }

    /// Replaces the headers that concern only the client's connection with those that describe the client.
    /// `authority` must have passed [`host_name`].
    pub fn rewrite(&self, headers: &mut HeaderMap, authority: &HeaderValue, trusted: &[IpNet]) {
        let accepts_trailers = has_token(headers, &TE, "trailers");
        remove_hop_by_hop(headers, |name| {
            // hyper answers `Expect` itself. CGI would turn `Proxy` into the variable `HTTP_PROXY`.
            name == EXPECT
                || name.as_str() == "proxy"
                || is_forwarding(name) && (!self.is_trusted || name.as_str().contains('_'))
        });
        if accepts_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
        let forwarded = value([self.forwarded.as_bytes(), authority.as_bytes(), b"\""].concat());
        if self.is_trusted {
            // A load balancer that only appends to X-Forwarded-For passes on a forged X-Real-IP.
            if headers.contains_key(X_FORWARDED_FOR) {
                headers.insert(
                    X_REAL_IP,
                    value(self.original_client(headers, trusted).to_string()),
                );
            }
            headers.append(FORWARDED, forwarded);
            headers.append(X_FORWARDED_FOR, self.address.clone());
            join(headers, FORWARDED, b", ");
            join(headers, X_FORWARDED_FOR, b", ");
        } else {
            headers.insert(FORWARDED, forwarded);
            headers.insert(X_FORWARDED_FOR, self.address.clone());
        }
        for (name, value) in [
            (X_REAL_IP, &self.address),
            (X_FORWARDED_HOST, authority),
            (X_FORWARDED_PORT, &self.port),
            (X_FORWARDED_PROTO, &self.scheme),
        ] {
            headers.entry(name).or_insert_with(|| value.clone());
        }
    }

    /// Follows `X-Forwarded-For` from the right for as long as the hops are trusted.
    fn original_client(&self, headers: &HeaderMap, trusted: &[IpNet]) -> IpAddr {
        let mut client = self.ip;
        for hop in tokens(headers, &X_FORWARDED_FOR).rev() {
            match str::from_utf8(hop).ok().and_then(|hop| hop.parse().ok()) {
                Some(ip) if is_in(trusted, client) => client = ip,
                _ => break,
            }
        }
        client
    }
}

/// Validates `host[:port]` and returns the host.
pub(crate) fn host_name(authority: &HeaderValue) -> Option<&str> {
    let text = authority.to_str().ok()?;
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) if !text.ends_with(']') => parts,
        _ => (text, ""),
    };
    let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    let is_valid = match host.strip_prefix('[') {
        Some(literal) => literal.strip_suffix(']')?.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(is_name_byte),
    };
    (is_valid && port.bytes().all(|byte| byte.is_ascii_digit())).then_some(host)
}

/// Whether backends take this header for a proxy's statement. CGI and WSGI treat `_` as `-`.
pub(crate) fn is_forwarding(name: &HeaderName) -> bool {
    let name = name.as_str();
    let starts_with = |prefix: &str| {
        let dashed = name.bytes().map(|byte| if byte == b'_' { b'-' } else { byte });
        dashed.take(prefix.len()).eq(prefix.bytes())
    };
    name == "forwarded" || starts_with("x-forwarded-") || name.len() == 9 && starts_with("x-real-ip")
}

/// Removes hop-by-hop headers (RFC 9110, section 7.6.1) and those that `also` selects.
fn remove_hop_by_hop(headers: &mut HeaderMap, also: impl Fn(&HeaderName) -> bool) {
    let is_hop_by_hop = |name: &HeaderName| {
        matches!(
            *name,
            TE | TRANSFER_ENCODING | UPGRADE | PROXY_AUTHENTICATE | PROXY_AUTHORIZATION
        ) || matches!(name.as_str(), "keep-alive" | "proxy-connection")
    };
    // One scan, which allocates nothing for the usual `Connection: keep-alive`, is cheaper than a lookup per name.
    let unwanted = headers.keys().filter(|name| is_hop_by_hop(name) || also(name));
    let mut unwanted: Vec<HeaderName> = unwanted.cloned().collect();
    let named = tokens(headers, &CONNECTION).filter(|token| !token.eq_ignore_ascii_case(b"keep-alive"));
    unwanted.extend(named.filter_map(|token| HeaderName::from_bytes(token).ok()));
    headers.remove(CONNECTION);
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

fn join(headers: &mut HeaderMap, name: HeaderName, separator: &[u8]) {
    let values = headers.get_all(&name);
    if values.iter().nth(1).is_some() {
        let parts: Vec<&[u8]> = values.iter().map(HeaderValue::as_bytes).collect();
        let joined = value(parts.join(separator));
        headers.insert(name, joined);
    }
}

/// The elements of a comma-separated header, over all of its lines.
fn tokens<'a>(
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

fn has_token(headers: &HeaderMap, name: &HeaderName, wanted: &str) -> bool {
    tokens(headers, name).any(|token| token.eq_ignore_ascii_case(wanted.as_bytes()))
}
