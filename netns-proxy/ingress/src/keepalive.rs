//! The socket options for client and backend connections.

use std::{io, os::fd::AsFd, time::Duration};

use socket2::{SockRef, TcpKeepalive};

/// Disables Nagle's algorithm, and enables the keepalive probes that end quiet streams whose peer has
/// vanished. Accepted sockets inherit both from their listener.
pub(crate) fn configure(socket: &impl AsFd) -> io::Result<()> {
    let socket = SockRef::from(socket);
    let probes = TcpKeepalive::new()
        .with_time(Duration::from_secs(60))
        .with_interval(Duration::from_secs(15));
    socket.set_tcp_keepalive(&probes)?;
    socket.set_tcp_nodelay(true)
}
