//! Request guards: the per-run token, Host and Origin checks, and the launch ticket.
//!
//! The token travels in a URL fragment and then in the `Authorization` header. It is never a cookie, because
//! browsers send cookies to every port of a host. A browser's command line is readable by all local users, so
//! it gets a ticket instead, which only a socket of our own user can exchange for the token, once.

use std::{
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
};

use http::{HeaderMap, HeaderName, header};
use sha2::{Digest as _, Sha256};

/// Headers of every response.
pub const RESPONSE_HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

pub struct Guard {
    address: SocketAddr,
    token: String,
    ticket: String,
    ticket_used: AtomicBool,
}

impl Guard {
    pub fn new(address: SocketAddr) -> Self {
        let secret = || hex::encode(rand::random::<[u8; 24]>());
        Self {
            address,
            token: secret(),
            ticket: secret(),
            ticket_used: AtomicBool::new(false),
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}/#token={}", self.address, self.token)
    }

    pub fn launch_url(&self) -> String {
        format!("http://{}/#ticket={}", self.address, self.ticket)
    }

    /// Whether a request carries the token. A WebSocket offers the token as a subprotocol, and must state its
    /// origin.
    pub fn has_token(&self, headers: &HeaderMap) -> bool {
        if headers.contains_key(header::SEC_WEBSOCKET_KEY) {
            let offers = text(headers, header::SEC_WEBSOCKET_PROTOCOL).unwrap_or_default();
            let token = offers
                .split(',')
                .find_map(|offer| offer.trim().strip_prefix("token."));
            return headers.contains_key(header::ORIGIN)
                && token.is_some_and(|token| is_same_secret(token, &self.token));
        }
        text(headers, header::AUTHORIZATION)
            .and_then(|value| value.strip_prefix("Bearer "))
            .is_some_and(|token| is_same_secret(token, &self.token))
    }

    /// Exchanges the ticket for the token. A refused attempt does not use the ticket up.
    pub fn redeem(&self, ticket: &str, peer: SocketAddr) -> Option<&str> {
        if !is_same_secret(ticket, &self.ticket) {
            return None;
        }
        // If the peer's owner cannot be read, the ticket is refused.
        let sockets = std::fs::read_to_string("/proc/net/tcp").ok()?;
        let is_ours = socket_owner(&sockets, peer, self.address)? == rustix::process::geteuid().as_raw();
        if !is_ours {
            return None;
        }
        let was_used = self.ticket_used.swap(true, Ordering::Relaxed);
        (!was_used).then_some(&self.token)
    }
}

/// Checks that Host is a loopback name (against DNS rebinding) and that Origin, if sent, is that same host
/// and port. The port may differ from ours, as it does behind `ssh -L`.
pub fn is_same_origin(headers: &HeaderMap) -> bool {
    let Some(host) = text(headers, header::HOST) else {
        return false;
    };
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    matches!(name, "127.0.0.1" | "localhost" | "[::1]")
        && headers
            .get(header::ORIGIN)
            .is_none_or(|origin| *origin == format!("http://{host}"))
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Compares digests, so that timing says nothing about the secret.
fn is_same_secret(given: &str, secret: &str) -> bool {
    Sha256::digest(given) == Sha256::digest(secret)
}

/// Finds the uid of the established socket from `local` to `remote` in the text of `/proc/net/tcp`.
fn socket_owner(sockets: &str, local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    const ESTABLISHED: &str = "01";
    let encode = |address| match address {
        SocketAddr::V4(v4) => Some(format!(
            "{:08X}:{:04X}",
            u32::from_ne_bytes(v4.ip().octets()),
            v4.port()
        )),
        SocketAddr::V6(_) => None,
    };
    let local = encode(local)?;
    let remote = encode(remote)?;
    sockets
        .lines()
        .find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, from, to, ESTABLISHED, _, _, _, uid, ..] if from == local && to == remote => uid.parse().ok(),
            _ => None,
        })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_loopback_hosts_with_their_own_origin_pass() {
        for (host, origin, expected) in [
            ("127.0.0.1:9000", None, true),
            ("localhost:9000", Some("http://localhost:9000"), true),
            ("[::1]", None, true),
            ("127.0.0.1:9000", Some("http://127.0.0.1:9001"), false),
            ("127.0.0.1:9000", Some("null"), false),
            ("localhost.example:9000", None, false),
            ("localhost:9000.example", None, false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, host.parse().unwrap());
            headers.extend(origin.map(|origin| (header::ORIGIN, origin.parse().unwrap())));
            assert_eq!(is_same_origin(&headers), expected, "{host} {origin:?}");
        }
        assert!(!is_same_origin(&HeaderMap::new()));
    }

    #[test]
    fn the_ticket_works_once_and_only_from_a_socket_of_ours() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let guard = Guard::new(listener.local_addr().unwrap());
        let client = TcpStream::connect(guard.address).unwrap();
        let peer = client.local_addr().unwrap();
        assert_eq!(guard.redeem("wrong", peer), None);
        assert_eq!(guard.redeem(&guard.ticket, guard.address), None);
        assert_eq!(guard.redeem(&guard.ticket, peer), Some(guard.token.as_str()));
        assert_eq!(guard.redeem(&guard.ticket, peer), None);
    }
}
