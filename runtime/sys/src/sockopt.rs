//! Socket options that `rustix` lacks, and the copying of options between sockets. Source: socket(7), ip(7),
//! ipv6(7), tcp(7), udp(7).

use std::{
    io,
    os::fd::{AsRawFd, BorrowedFd},
};

use libc::*;

use crate::check;

/// The options that [`copy`] knows, by level. None holds a pointer or needs a capability.
#[rustfmt::skip]
const COPIED: [(c_int, &[c_int]); 5] = [
    (SOL_SOCKET, &[SO_REUSEADDR, SO_REUSEPORT, SO_KEEPALIVE, SO_BROADCAST, SO_LINGER, SO_OOBINLINE, SO_RCVBUF, SO_SNDBUF,
        SO_RCVLOWAT, SO_RCVTIMEO, SO_SNDTIMEO, SO_TIMESTAMP, SO_TIMESTAMPNS, SO_ZEROCOPY, SO_MAX_PACING_RATE]),
    (IPPROTO_IP, &[IP_TOS, IP_TTL, IP_MTU_DISCOVER, IP_PKTINFO, IP_RECVERR, IP_RECVTOS, IP_RECVTTL]),
    (IPPROTO_IPV6, &[IPV6_V6ONLY, IPV6_TCLASS, IPV6_UNICAST_HOPS, IPV6_MTU_DISCOVER, IPV6_DONTFRAG, IPV6_RECVPKTINFO,
        IPV6_RECVERR, IPV6_RECVTCLASS, IPV6_RECVHOPLIMIT]),
    (IPPROTO_TCP, &[TCP_NODELAY, TCP_CORK, TCP_MAXSEG, TCP_KEEPIDLE, TCP_KEEPINTVL, TCP_KEEPCNT, TCP_SYNCNT, TCP_USER_TIMEOUT,
        TCP_NOTSENT_LOWAT, TCP_FASTOPEN_CONNECT, TCP_INQ]),
    (IPPROTO_UDP, &[UDP_CORK, UDP_SEGMENT, UDP_GRO]),
];

/// Returns an option's value and its length.
pub(crate) fn get<const N: usize>(
    socket: BorrowedFd<'_>,
    level: c_int,
    name: c_int,
) -> io::Result<([u8; N], socklen_t)> {
    let mut value = [0; N];
    let mut length = N as socklen_t;
    // SAFETY: for the options that this crate reads, the kernel writes at most `length` bytes, which live
    // through the call.
    check(unsafe {
        getsockopt(
            socket.as_raw_fd(),
            level,
            name,
            value.as_mut_ptr().cast(),
            &raw mut length,
        )
    })?;
    Ok((value, length))
}

/// Sets an option whose value holds no pointer.
pub(crate) fn set(socket: BorrowedFd<'_>, level: c_int, name: c_int, value: &[u8]) -> io::Result<()> {
    let length = value.len() as socklen_t;
    // SAFETY: the kernel reads `length` live bytes, and no option that this crate sets has a pointer in them.
    check(unsafe { setsockopt(socket.as_raw_fd(), level, name, value.as_ptr().cast(), length) }).map(drop)
}

/// Copies to the socket `to` the options in which `from` differs, as far as `to` accepts them. Equal options
/// are left alone, because setting a buffer size ends its automatic tuning.
pub fn copy(from: BorrowedFd<'_>, to: BorrowedFd<'_>) {
    for (level, names) in COPIED {
        for &name in names {
            // An option that this kind of socket or this kernel lacks has no value to copy.
            let Ok((mut value, length)) = get::<16>(from, level, name) else {
                continue;
            };
            if get(to, level, name).is_ok_and(|present| present == (value, length)) {
                continue;
            }
            if let (SOL_SOCKET, SO_RCVBUF | SO_SNDBUF, Some(size)) = (level, name, value.first_chunk_mut()) {
                // The kernel doubles what is set.
                *size = (c_int::from_ne_bytes(*size) / 2).to_ne_bytes();
            }
            let _ = set(to, level, name, &value[..length as usize]);
        }
    }
}

/// Returns the unique number of a socket's network namespace.
///
/// # Errors
/// `ENOPROTOOPT` before Linux 5.14; `ENOTSOCK`.
pub fn namespace_cookie(socket: BorrowedFd<'_>) -> io::Result<u64> {
    Ok(u64::from_ne_bytes(get(socket, SOL_SOCKET, SO_NETNS_COOKIE)?.0))
}

/// Whether a datagram has been read from this socket: only then does it have a last timestamp.
pub fn has_received(socket: BorrowedFd<'_>) -> bool {
    const SIOCGSTAMP_OLD: Ioctl = 0x8906;
    let mut time = [0_u64; 2];
    // SAFETY: the kernel writes two longs at most, which live through the call.
    unsafe { ioctl(socket.as_raw_fd(), SIOCGSTAMP_OLD, time.as_mut_ptr()) == 0 }
}

/// Whether a socket is bound to an interface. False if the kernel does not tell.
pub fn has_device(socket: BorrowedFd<'_>) -> bool {
    get(socket, SOL_SOCKET, SO_BINDTOIFINDEX).is_ok_and(|(index, _)| index != [0; 4])
}

/// Whether this is a TCP socket that is not listening, connecting or connected. False if the kernel does not
/// tell.
pub fn is_unused_tcp(socket: BorrowedFd<'_>) -> bool {
    const TCP_CLOSE: u8 = 7;
    get(socket, IPPROTO_TCP, TCP_INFO).is_ok_and(|(state, _)| state == [TCP_CLOSE])
}
