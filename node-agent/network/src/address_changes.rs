//! Notices when an interface of the machine gains or loses an address. Source: rtnetlink(7).

use std::{
    io,
    os::fd::{AsFd as _, OwnedFd},
};

use libc::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};
use tokio::io::{Interest, unix::AsyncFd};

/// A subscription to the kernel's announcements of addresses.
#[derive(Debug)]
pub struct AddressChanges(AsyncFd<OwnedFd>);

impl AddressChanges {
    /// Subscribes in the calling thread's network namespace. Needs a running tokio runtime.
    ///
    /// # Errors
    /// As socket(2) and bind(2).
    pub fn subscribe() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        let groups = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
        socket.bind(&SocketAddr::new(0, groups.cast_unsigned()))?;
        socket.set_nonblocking(true)?;
        Ok(Self(skiff_tasks::watch_readable(
            socket.as_fd().try_clone_to_owned()?,
        )?))
    }

    /// Returns when the addresses may have changed. It is cancel-safe.
    pub async fn changed(&self) {
        // The content of a message does not matter, and an error such as an overflow also means that there
        // was news.
        let receive = |socket: &OwnedFd| Ok(rustix::io::read(socket, &mut [0_u8; 1])?);
        let _: io::Result<usize> = self
            .0
            .async_io(Interest::READABLE | Interest::ERROR, receive)
            .await;
        while receive(self.0.get_ref()).is_ok() {}
    }
}
