//! The headers that describe a client to backends.
//!
//! `Forwarded`, `X-Forwarded-*` and `X-Real-IP` are replaced, unless the peer is a trusted proxy. The client
//! is then the rightmost untrusted address. Spellings of these names with underscores or dots are always
//! removed.

use std::{
    net::{IpAddr, SocketAddr},
    sync::OnceLock,
};

use http::{
    HeaderMap, HeaderName, HeaderValue, Version,
    header::{EXPECT, FORWARDED, HOST, TE},
    request::Parts,
};
use ipnet::IpNet;

use crate::{
    headers::{
        has_token, is_forwarding, join, remove_hop_by_hop, remove_spellings, split_authority, tokens, value,
    },
    refusal::Refusal,
};

const X_FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const X_FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const X_FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const X_FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const X_REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const X_FORWARDED_SCHEME: HeaderName = HeaderName::from_static("x-forwarded-scheme");
const X_REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const X_SCHEME: HeaderName = HeaderName::from_static("x-scheme");

/// The forwarding headers of one client connection, formatted once.
pub(crate) struct Peer {
    pub ip: IpAddr,
    pub local: SocketAddr,
    pub is_trusted: bool,
    address: HeaderValue,
    is_https: bool,
    /// The authority of the first request, and its `Forwarded` and `X-Forwarded-Port` headers.
    forwarded: OnceLock<(Vec<u8>, [HeaderValue; 2])>,
}

/// The source of a request, according to the trusted proxies before this one.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub ip: IpAddr,
    pub is_https: bool,
}

pub(crate) fn scheme(is_https: bool) -> &'static str {
    if is_https { "https" } else { "http" }
}

pub(crate) fn default_port(is_https: bool) -> u16 {
    if is_https { 443 } else { 80 }
}

pub(crate) fn is_in(ranges: &[IpNet], ip: IpAddr) -> bool {
    ranges.iter().any(|range| range.contains(&ip.to_canonical()))
}

impl Origin {
    /// Returns the port that the client connected to. The listener's port differs from it behind a router
    /// that forwards ports.
    pub fn port(self, authority: &HeaderValue) -> u16 {
        let named = split_authority(authority).and_then(|(_, port)| port);
        named.unwrap_or(default_port(self.is_https))
    }

    /// Adds the headers that ingress-nginx sends besides the usual ones. A client may choose the ID of its
    /// request, but not the scheme.
    pub fn add_nginx_headers(self, headers: &mut HeaderMap) {
        remove_spellings(headers, &X_SCHEME);
        for name in [X_SCHEME, X_FORWARDED_SCHEME] {
            headers.insert(name, HeaderValue::from_static(scheme(self.is_https)));
        }
        headers
            .entry(X_REQUEST_ID)
            .or_insert_with(|| value(format!("{:032x}", rand::random::<u128>())));
    }

    /// Returns the `Forwarded` header for a valid authority.
    fn forwarded(self, authority: &HeaderValue) -> HeaderValue {
        let scheme = scheme(self.is_https);
        let host = authority.to_str().unwrap_or_default();
        value(match self.ip {
            IpAddr::V4(ip) => format!("for={ip};proto={scheme};host=\"{host}\""),
            IpAddr::V6(ip) => format!("for=\"[{ip}]\";proto={scheme};host=\"{host}\""),
        })
    }
}

impl Peer {
    pub fn new(ip: IpAddr, local: SocketAddr, is_https: bool, trusted: &[IpNet]) -> Self {
        Self {
            ip,
            local,
            is_trusted: is_in(trusted, ip),
            address: value(ip.to_string()),
            is_https,
            forwarded: OnceLock::new(),
        }
    }

    /// Returns the authority that a request is for. The request target overrides `Host` (RFC 9112, section
    /// 3.2.2).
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
    /// `authority` must have passed [`split_authority`].
    pub fn rewrite(&self, headers: &mut HeaderMap, authority: &HeaderValue, trusted: &[IpNet]) -> Origin {
        let accepts_trailers = has_token(headers, &TE, "trailers");
        remove_hop_by_hop(headers, |name| {
            // hyper answers `Expect` itself. CGI would turn `Proxy` into the variable `HTTP_PROXY`.
            name == EXPECT
                || name.as_str() == "proxy"
                || is_forwarding(name)
                    && (!self.is_trusted
                        || name
                            .as_str()
                            .contains(|one: char| one != '-' && !one.is_ascii_alphanumeric()))
        });
        if accepts_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
        // Reserve room for the six headers below and the hop count, to allocate once instead of twice.
        headers.reserve(7);
        if self.is_trusted {
            return self.extend(headers, authority, trusted);
        }
        let origin = Origin {
            ip: self.ip,
            is_https: self.is_https,
        };
        let format = || [origin.forwarded(authority), origin.port(authority).into()];
        let (first, formatted) = self
            .forwarded
            .get_or_init(|| (authority.as_bytes().to_vec(), format()));
        let [forwarded, port] = if first == authority.as_bytes() {
            formatted.clone()
        } else {
            format()
        };
        headers.insert(FORWARDED, forwarded);
        headers.insert(X_FORWARDED_FOR, self.address.clone());
        headers.insert(X_REAL_IP, self.address.clone());
        headers.insert(X_FORWARDED_HOST, authority.clone());
        headers.insert(X_FORWARDED_PORT, port);
        headers.insert(X_FORWARDED_PROTO, HeaderValue::from_static(scheme(self.is_https)));
        origin
    }

    /// Completes the headers of a trusted proxy so that they agree. Most proxies write only `X-Forwarded-*`,
    /// and pass on a forged `Forwarded` or `X-Real-IP`, so these two count only if `X-Forwarded-For` is
    /// absent.
    fn extend(&self, headers: &mut HeaderMap, authority: &HeaderValue, trusted: &[IpNet]) -> Origin {
        if !headers.contains_key(X_FORWARDED_FOR) {
            match headers.get(X_REAL_IP).cloned() {
                Some(client) => {
                    headers.insert(X_FORWARDED_FOR, client);
                }
                None => translate_forwarded(headers),
            }
        }
        let stated = tokens(headers, &X_FORWARDED_PROTO).next();
        let stated =
            stated.map(|scheme| scheme.eq_ignore_ascii_case(b"https") || scheme.eq_ignore_ascii_case(b"wss"));
        let origin = Origin {
            ip: self.original_client(headers, trusted),
            is_https: stated.unwrap_or(self.is_https),
        };
        let host = tokens(headers, &X_FORWARDED_HOST).next().map(value);
        let host = host
            .filter(|host| split_authority(host).is_some())
            .unwrap_or_else(|| authority.clone());
        let port = origin.port(&host);
        headers.insert(FORWARDED, origin.forwarded(&host));
        headers.insert(X_REAL_IP, value(origin.ip.to_string()));
        headers.append(X_FORWARDED_FOR, self.address.clone());
        join(headers, X_FORWARDED_FOR, b", ");
        headers.entry(X_FORWARDED_HOST).or_insert(host);
        headers.entry(X_FORWARDED_PORT).or_insert(port.into());
        headers
            .entry(X_FORWARDED_PROTO)
            .or_insert(HeaderValue::from_static(scheme(origin.is_https)));
        origin
    }

    /// Follows `X-Forwarded-For` from the right for as long as the hops are trusted.
    fn original_client(&self, headers: &HeaderMap, trusted: &[IpNet]) -> IpAddr {
        let mut client = self.ip;
        for hop in tokens(headers, &X_FORWARDED_FOR).rev() {
            match str::from_utf8(hop).ok().and_then(parse_hop) {
                Some(ip) if is_in(trusted, client) => client = ip,
                _ => break,
            }
        }
        client
    }
}

/// Parses an address that may have brackets or a port.
fn parse_hop(hop: &str) -> Option<IpAddr> {
    let with_port = hop.parse::<SocketAddr>().map(|address| address.ip());
    with_port
        .or_else(|_| hop.trim_matches(['[', ']']).parse())
        .ok()
        .map(|ip| ip.to_canonical())
}

/// Translates `Forwarded` into `X-Forwarded-*`: every address, and the scheme and host of the nearest proxy.
fn translate_forwarded(headers: &mut HeaderMap) {
    let pairs = tokens(headers, &FORWARDED).flat_map(|element| element.split(|byte| *byte == b';'));
    let mut hops = Vec::new();
    let mut proto = None;
    let mut host = None;
    for (name, text) in pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('=')) {
        let text = text.trim_matches('"');
        match name.to_ascii_lowercase().as_str() {
            "for" => hops.push(parse_hop(text).map_or_else(|| "unknown".to_owned(), |ip| ip.to_string())),
            "proto" => proto = Some(value(text)),
            "host" => host = Some(value(text)),
            _ => {}
        }
    }
    let hops = (!hops.is_empty()).then(|| value(hops.join(", ")));
    for (name, stated) in [
        (X_FORWARDED_FOR, hops),
        (X_FORWARDED_PROTO, proto),
        (X_FORWARDED_HOST, host),
    ] {
        if let Some(stated) = stated {
            headers.entry(name).or_insert(stated);
        }
    }
}
