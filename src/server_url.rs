//! The URL of an API server, as a user gives it.

use anyhow::{Result, anyhow};
use http::uri::Authority;

/// Port that API servers listen on unless told otherwise.
pub const API_PORT: u16 = 6443;

/// Returns the host and port of a server's URL, with the default port if it has none.
pub fn authority(url: &str) -> Result<String> {
    let (host, port) = host_and_port(url)?;
    Ok(format!("{host}:{}", port.unwrap_or(API_PORT)))
}

/// Returns the host of a server's URL, in brackets if it is an IPv6 address, and the port if the URL has one.
pub fn host_and_port(url: &str) -> Result<(String, Option<u16>)> {
    let parse = |rest: &str| {
        let authority: Authority = rest.trim_end_matches('/').parse().ok()?;
        let port = match authority.as_str().strip_prefix(authority.host())? {
            "" => None,
            _ => Some(authority.port_u16()?),
        };
        Some((authority.host().to_owned(), port))
    };
    url.trim()
        .strip_prefix("https://")
        .and_then(parse)
        .ok_or_else(|| anyhow!("{url:?} is not the URL of a server: https://host:port"))
}

/// Whether a server's URL names this machine's loopback. No name is looked up.
pub fn is_loopback(url: &str) -> bool {
    authority(url).is_ok_and(|authority| {
        authority.starts_with("localhost:")
            || authority
                .parse::<std::net::SocketAddr>()
                .is_ok_and(|address| address.ip().is_loopback())
    })
}
