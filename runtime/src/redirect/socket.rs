//! Inspects a socket of the pod, and creates an equivalent one in another namespace.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    os::fd::{AsFd, OwnedFd},
};

use rustix::{
    fs::{fcntl_getfl, fcntl_setfl},
    net::{self, AddressFamily, SocketFlags, SocketType, ipproto},
};
use serde::{Deserialize, Serialize};
use skiff_sys::sockopt;

const DNS_PORT: u16 = 53;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Kind {
    is_v6: bool,
    pub is_udp: bool,
}

impl Kind {
    /// Creates a socket of this kind in this process's namespace.
    pub fn create(self) -> io::Result<OwnedFd> {
        let family = if self.is_v6 {
            AddressFamily::INET6
        } else {
            AddressFamily::INET
        };
        let kind = if self.is_udp {
            SocketType::DGRAM
        } else {
            SocketType::STREAM
        };
        Ok(net::socket_with(family, kind, SocketFlags::CLOEXEC, None)?)
    }
}

pub(super) struct Socket {
    pub file: OwnedFd,
    pub kind: Kind,
    pub local: SocketAddr,
}

impl Socket {
    /// Accepts a UDP socket or an unused TCP socket of this namespace, unless it is confined to loopback or
    /// an interface.
    pub fn movable(file: OwnedFd, namespace: u64) -> Option<Self> {
        if sockopt::namespace_cookie(file.as_fd()).ok()? != namespace {
            return None;
        }
        let local = local_address(&file).ok()?;
        let is_udp = net::sockopt::socket_protocol(&file) == Ok(Some(ipproto::UDP));
        // connect(2) on a UDP socket chooses an address as well.
        let is_on_loopback = local.ip().to_canonical().is_loopback() && net::getpeername(&file).is_err();
        let is_confined = is_on_loopback || sockopt::has_device(file.as_fd());
        let kind = Kind {
            is_v6: local.is_ipv6(),
            is_udp,
        };
        (!is_confined && (is_udp || sockopt::is_unused_tcp(file.as_fd()))).then_some(Self {
            file,
            kind,
            local,
        })
    }

    /// Whether peers may rely on this UDP socket, which is about to send `to`, staying in its namespace: it
    /// has received, has a peer, or has a port that the program chose. The check may cost the socket an
    /// automatic port, because the kernel tells the two kinds of port apart only by what a disconnect keeps.
    pub fn is_expected(&self, to: SocketAddr) -> io::Result<bool> {
        if net::getpeername(&self.file).is_ok() || sockopt::has_received(self.file.as_fd()) {
            return Ok(true);
        }
        // Some resolvers choose their own random ports.
        if to.port() == DNS_PORT && self.local.port() >= 1024 {
            return Ok(false);
        }
        net::connect_unspec(&self.file)?;
        Ok(local_address(&self.file)?.port() != 0)
    }

    pub fn copy_settings(&self, new: &OwnedFd) -> io::Result<()> {
        sockopt::copy(self.file.as_fd(), new.as_fd());
        Ok(fcntl_setfl(new, fcntl_getfl(&self.file)?)?)
    }

    /// Gives `new` the same port, if there is one and it is free.
    pub fn copy_port(&self, new: &OwnedFd) {
        let any: SocketAddr = match self.local.port() {
            0 => return,
            port if self.kind.is_v6 => (Ipv6Addr::UNSPECIFIED, port).into(),
            port => (Ipv4Addr::UNSPECIFIED, port).into(),
        };
        // If the port is taken, the socket gets an automatic one.
        let _ = net::bind(new, &any);
    }
}

fn local_address(socket: &OwnedFd) -> io::Result<SocketAddr> {
    Ok(net::getsockname(socket)?.try_into()?)
}
