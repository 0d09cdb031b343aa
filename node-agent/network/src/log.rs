//! Receives the packets that rules log (nfnetlink_log). Source of the numbers:
//! linux/netfilter/nfnetlink_log.h.
//!
//! The node namespace is ours, and so are the numbers of its groups: `translate` has the first ones, echo
//! requests to the world those from [`ECHO_REQUESTS`] on, held SYNs those from [`HELD_SYNS`] on.

use std::{
    collections::VecDeque,
    io,
    os::fd::{AsFd, OwnedFd},
};

use libc::NETLINK_NETFILTER;
use netlink_packet_core::NLM_F_ACK;
use parking_lot::Mutex;
use tokio::io::unix::AsyncFd;

use crate::{
    Error,
    netlink::{Attributes, Netlink, Reply, Request, attribute, number},
};

const SUBSYSTEM: u16 = 4;
const PACKET: u16 = 0;
const CONFIG: u16 = 1;

/// Echo requests that leave the cluster: a group for each family, in the order of their numbers.
pub(crate) const ECHO_REQUESTS: u16 = 16;

/// The first group for SYNs that `hold` answers.
pub(crate) const HELD_SYNS: u16 = 32;

/// Receive buffer of a socket; the kernel caps it at `net.core.rmem_max`.
const BUFFER_BYTES: usize = 1 << 20;

/// A logged packet.
#[derive(Clone, Debug)]
pub(crate) struct LoggedPacket {
    pub group: u16,
    /// Its mark; zero: none.
    pub mark: u32,
    /// From the IP header on.
    pub bytes: Box<[u8]>,
}

/// A socket bound to groups of the namespace that it was opened in, not yet registered with tokio.
pub(crate) struct LogSocket(Netlink);

impl LogSocket {
    /// Registers the socket with the current tokio runtime.
    pub fn watched(self) -> io::Result<Log> {
        rustix::io::ioctl_fionbio(&self.0, true)?;
        let again = self.0.as_fd().try_clone_to_owned()?;
        let readable = skiff_tasks::watch_readable(again)?;
        Ok(Log {
            socket: self.0,
            readable,
            waiting: Mutex::default(),
        })
    }
}

/// Listens to groups.
pub(crate) struct Log {
    socket: Netlink,
    /// The log's socket, registered with the runtime.
    readable: AsyncFd<OwnedFd>,
    waiting: Mutex<VecDeque<LoggedPacket>>,
}

impl Log {
    /// Listens to these groups of the calling thread's namespace. At most `copied_bytes` of each packet are
    /// copied.
    pub fn open(groups: &[u16], copied_bytes: u32) -> Result<LogSocket, Error> {
        const BIND: u8 = 1;
        const COPY_PACKET: u8 = 2;
        let what = "listen to logged packets";
        let mut socket = Netlink::open(NETLINK_NETFILTER).map_err(Error::during(what))?;
        rustix::net::sockopt::set_socket_recv_buffer_size(&socket, BUFFER_BYTES)
            .map_err(|error| Error::during(what)(error.into()))?;
        let copied = [&copied_bytes.to_be_bytes()[..], &[COPY_PACKET, 0]].concat();
        for &group in groups {
            let [high, low] = group.to_be_bytes();
            let header = [libc::AF_UNSPEC as u8, 0, high, low];
            let ask = |attributes| {
                Request::netfilter(what, (SUBSYSTEM << 8) | CONFIG, NLM_F_ACK, header, &attributes)
            };
            let requests = [
                ask(Attributes::default().bytes(1, &[BIND])),
                // A queue threshold of 1 delivers each packet at once; by default the kernel batches a
                // hundred.
                ask(Attributes::default().bytes(2, &copied).number(5, 1)),
            ];
            socket.execute(&requests, |_| false)?;
        }
        Ok(LogSocket(socket))
    }

    /// Waits for the next packet.
    pub async fn next(&self) -> io::Result<LoggedPacket> {
        loop {
            if let Some(seen) = self.waiting.lock().pop_front() {
                return Ok(seen);
            }
            let mut ready = self.readable.readable().await?;
            match ready.try_io(|_| self.socket.receive()) {
                Ok(Ok(replies)) => self.waiting.lock().extend(replies.iter().filter_map(seen)),
                // The receive buffer overflowed.
                Ok(Err(error)) if error.raw_os_error() == Some(libc::ENOBUFS) => {}
                Ok(Err(error)) => return Err(error),
                Err(_would_block) => {}
            }
        }
    }
}

fn seen(reply: &Reply) -> Option<LoggedPacket> {
    if reply.kind != (SUBSYSTEM << 8) | PACKET {
        return None;
    }
    let (header, attributes) = reply.body.split_first_chunk::<4>()?;
    Some(LoggedPacket {
        group: u16::from_be_bytes([header[2], header[3]]),
        mark: attribute(attributes, 2).and_then(number).unwrap_or(0),
        bytes: attribute(attributes, 9)?.into(),
    })
}
