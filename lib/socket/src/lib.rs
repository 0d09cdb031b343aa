//! Sockets for servers and agents. [`settle`] makes a TCP connection to another host detect a dead peer, and
//! [`budget`] limits how many sockets clients and tenants can make a process open. [`tls`] verifies servers.

mod ahead;
pub mod budget;
mod dead_peer;
#[cfg(test)]
mod testing;
pub mod tls;

use std::{io, net::SocketAddr, time::Duration};

use nix::sys::socket::SockaddrStorage;
use tokio::net::TcpStream;

pub use self::{
    ahead::{BufferedSocket, ReadAhead},
    dead_peer::DeadPeerDetector,
};

/// Converts an address that `recvmsg` returned. Returns `None` unless its family is IPv4 or IPv6.
pub fn ip_address(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::V4((*v4).into()));
    v4.or_else(|| Some(SocketAddr::V6((*address.as_sockaddr_in6()?).into())))
}

/// Configures a connection to a host that may vanish without closing it. Keepalive or missing ACKs detect
/// that after `gone_after`, which must be at least four seconds.
pub fn settle(stream: TcpStream, gone_after: Duration) -> io::Result<BufferedSocket> {
    stream.set_nodelay(true)?;
    socket2::SockRef::from(&stream).set_tcp_keepalive(
        &socket2::TcpKeepalive::new()
            .with_time(gone_after / 2)
            .with_interval(gone_after / 4)
            .with_retries(2),
    )?;
    Ok(BufferedSocket::new(stream, DeadPeerDetector::new(gone_after)))
}
