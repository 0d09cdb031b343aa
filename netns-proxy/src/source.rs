//! Keeps a client's source address on a connection that is made inside the backend pod's namespace.

use std::{
    io,
    net::{IpAddr, SocketAddr},
};

use nix::sys::socket::{setsockopt, sockopt};
use socket2::Socket;
use tracing::debug;

use crate::netns::KEPT_CLIENT;

/// Returns the source address for a connection from `client` to a pod: the client's own, unless it means something else
/// in the pod.
pub(crate) fn kept(client: SocketAddr, backend: SocketAddr) -> Option<SocketAddr> {
    let ip = client.ip().to_canonical();
    let is_of_a_link = matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    let means_the_client = !ip.is_loopback() && !ip.is_unspecified() && !is_of_a_link && backend.ip() != ip;
    (means_the_client && ip.is_ipv4() == backend.is_ipv4()).then(|| (ip, 0).into())
}

/// Binds a socket in a pod's namespace to the client's address, with its own port. Replies are routed back by the mark,
/// which the server's socket inherits from the connection (see [`KEPT_CLIENT`]).
pub(crate) fn keep_client(socket: &Socket, from: SocketAddr) {
    if let Err(error) = bind_foreign(socket, from) {
        debug!(%error, "a client's address was not kept");
    }
}

fn bind_foreign(socket: &Socket, from: SocketAddr) -> io::Result<()> {
    if from.is_ipv4() {
        socket.set_ip_transparent_v4(true)?;
    } else {
        socket.set_ip_transparent_v6(true)?;
    }
    socket.set_mark(KEPT_CLIENT)?;
    // The port is chosen once the destination is known: one client may have 28 000 connections to each backend.
    setsockopt(socket, sockopt::IpBindAddressNoPort, &true)?;
    socket.bind(&from.into())
}
