//! TUN devices and packet sockets that carry an offload header (`struct virtio_net_hdr`, 10 bytes), and
//! queries about sockets and network namespaces.

use std::{
    fs::OpenOptions,
    io, mem,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
        unix::fs::OpenOptionsExt,
    },
};

use crate::{check, sockopt};

const OFFLOAD_CHECKSUM_AND_TCP: libc::c_ulong = (libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6) as _;

/// linux/sockios.h.
const SIOCATMARK: libc::c_ulong = 0x8905;

/// Creates the TUN device `name` in the calling thread's network namespace. It carries IP packets, each
/// behind an offload header, and leaves checksums and TCP segmentation to the reader. Closing the
/// non-blocking file descriptor removes the device.
///
/// # Errors
/// As open(2) of `/dev/net/tun`; `EPERM` without CAP_NET_ADMIN; `EBUSY` for a name that is taken.
pub fn open_tun(name: &str) -> io::Result<OwnedFd> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    // SAFETY: all-zero is a valid ifreq.
    let mut request: libc::ifreq = unsafe { mem::zeroed() };
    let room = request.ifr_name.len() - 1;
    for (place, byte) in request.ifr_name.iter_mut().zip(name.bytes().take(room)) {
        *place = byte as libc::c_char;
    }
    let flags = libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR;
    request.ifr_ifru.ifru_flags = flags as libc::c_short;
    // SAFETY: the descriptor is open and the request lives through the call.
    check(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    // SAFETY: as above; the argument is an integer.
    check(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETOFFLOAD, OFFLOAD_CHECKSUM_AND_TCP) })?;
    Ok(file.into())
}

/// The activity of a TCP socket's peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerActivity {
    /// Received segments of any kind.
    pub segments: u32,
    /// Whether the peer owes an ACK: for data within its window, or for a window or keepalive probe.
    pub is_due: bool,
}

/// Returns the activity of a TCP socket's peer. Source: `struct tcp_info` (linux/tcp.h), Linux 5.4.
///
/// # Errors
/// As getsockopt(2); `Unsupported` on an older kernel.
pub fn peer_activity(socket: BorrowedFd<'_>) -> io::Result<PeerActivity> {
    /// Offsets of `tcpi_probes`, which is one byte, and of the following fields.
    const PROBES: usize = 3;
    const UNACKED: usize = 24;
    const SEGS_IN: usize = 140;
    const SND_WND: usize = 228;
    let (info, length) = sockopt::get::<256>(socket, libc::IPPROTO_TCP, libc::TCP_INFO)?;
    let number = |at: usize| -> io::Result<u32> {
        let bytes = info[..length as usize].get(at..).and_then(<[u8]>::first_chunk);
        Ok(u32::from_ne_bytes(*bytes.ok_or(io::ErrorKind::Unsupported)?))
    };
    Ok(PeerActivity {
        segments: number(SEGS_IN)?,
        is_due: info[PROBES] > 0 || number(UNACKED)? > 0 && number(SND_WND)? > 0,
    })
}

/// Whether all data before a TCP socket's urgent byte has been read. Source: tcp(7), `SIOCATMARK`.
///
/// # Errors
/// As ioctl(2), if the socket is not a TCP socket.
pub fn is_at_urgent_mark(socket: BorrowedFd<'_>) -> io::Result<bool> {
    let mut at_mark: libc::c_int = 0;
    // SAFETY: the descriptor is open, and the kernel writes an int, which lives through the call.
    check(unsafe { libc::ioctl(socket.as_raw_fd(), SIOCATMARK, &raw mut at_mark) })?;
    Ok(at_mark != 0)
}

/// Opens a packet socket on one interface of the calling thread's network namespace: frames of a protocol
/// (`ETH_P_IP`, `ETH_P_ALL`) that arrive there, each behind an offload header. It does not block. Source:
/// packet(7).
///
/// # Errors
/// `EPERM` without CAP_NET_RAW; `ENODEV` without that interface.
pub fn packet_socket(interface: u32, protocol: u16) -> io::Result<OwnedFd> {
    let protocol = protocol.to_be();
    let kind = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // Protocol 0: nothing is received before the socket is bound to its interface.
    // SAFETY: the arguments are integers.
    let fd = check(unsafe { libc::socket(libc::AF_PACKET, kind, 0) })?;
    // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
    let socket = unsafe { OwnedFd::from_raw_fd(fd) };
    for option in [libc::PACKET_VNET_HDR, libc::PACKET_IGNORE_OUTGOING] {
        sockopt::set(
            socket.as_fd(),
            libc::SOL_PACKET,
            option,
            &libc::c_int::to_ne_bytes(1),
        )?;
    }
    // SAFETY: all-zero is a valid sockaddr_ll.
    let mut address: libc::sockaddr_ll = unsafe { mem::zeroed() };
    address.sll_family = libc::AF_PACKET as libc::c_ushort;
    address.sll_protocol = protocol;
    address.sll_ifindex = interface as libc::c_int;
    // SAFETY: the address is live and of the size given.
    check(unsafe {
        libc::bind(
            socket.as_raw_fd(),
            (&raw const address).cast(),
            mem::size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    })?;
    Ok(socket)
}

/// The MTU of the path a connected IPv4 socket takes, as far as the kernel knows it: that of the route, or
/// less. Source: ip(7), IP_MTU.
///
/// # Errors
/// `ENOTCONN` for a socket that is not connected.
pub fn path_mtu(socket: BorrowedFd<'_>) -> io::Result<u32> {
    let (mtu, _) = sockopt::get(socket, libc::IPPROTO_IP, libc::IP_MTU)?;
    u32::try_from(libc::c_int::from_ne_bytes(mtu)).map_err(io::Error::other)
}

/// Opens the user namespace that owns a namespace. Source: ioctl_nsfs(2), Linux 4.9.
///
/// # Errors
/// `EPERM` if the owner is above the caller's user namespace, and `ENOTTY` if the descriptor is not a
/// namespace.
pub fn owner_of(namespace: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    // SAFETY: the descriptor is open while borrowed, and this request takes no argument.
    let owner = check(unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_USERNS) })?;
    // SAFETY: the kernel has returned a new descriptor, which nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(owner) })
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    #[test]
    fn loopback_has_a_large_mtu_and_an_unconnected_socket_none() {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("bind");
        assert_eq!(
            super::path_mtu(socket.as_fd()).unwrap_err().raw_os_error(),
            Some(libc::ENOTCONN)
        );
        socket.connect("127.0.0.1:9").expect("connect");
        assert!(super::path_mtu(socket.as_fd()).expect("an MTU") > 1500);
    }
}
