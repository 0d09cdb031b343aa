//! Sockets for servers and agents. [`settle`] makes a TCP connection to another host detect a dead peer, and [`budget`] limits how
//! many sockets clients and tenants can make a process open.

mod ahead;
pub mod budget;
mod dead_peer;
#[cfg(test)]
mod testing;

use std::{io, time::Duration};

use tokio::net::TcpStream;

pub use self::{ahead::BufferedSocket, dead_peer::DeadPeerDetector};

/// Configures a connection to a host that may vanish without closing it. Keepalive or missing ACKs detect that after `gone_after`, which
/// must be at least four seconds.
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
