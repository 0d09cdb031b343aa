//! A netlink socket for requests that are answered at once: it operates on the namespace of the thread that
//! created it.
//!
//! Blocking on purpose: the kernel answers inside send(2), so a batch of requests costs two system calls and
//! no task.

use std::{
    io,
    net::IpAddr,
    os::fd::{AsFd, BorrowedFd},
    sync::{Arc, LazyLock, mpsc},
    thread,
    time::{Duration, Instant},
};

use libc::NETLINK_NETFILTER;
use netlink_packet_core::{
    Emitable as _, NLA_F_NESTED, NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer, NlaBuffer, parse_ip,
    parse_u32_be,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::{Socket, SocketAddr};
use nix::sys::socket::{
    setsockopt,
    sockopt::{SndBuf, SndBufForce},
};
use parking_lot::Mutex;
use rustix::{buffer::spare_capacity, net::RecvFlags};

use crate::Error;

const HEADER_BYTES: usize = 16;
/// The size of the receive buffer. It exceeds any reply to our requests (dumps come in pieces of at most 32
/// KiB), and the longest IP packet that a rule logs.
const RECEIVE_BYTES: usize = 68 * 1024;
/// The rules of a node with many pods are one message, larger than a socket takes by default.
const SEND_BYTES: usize = 8 << 20;
/// The kernel answers in microseconds; with the routing lock held by others, milliseconds.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the kernel may take to free replaced packet rules: a few RCU grace periods.
const TEARDOWN_TIME: Duration = Duration::from_millis(200);

const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;

/// One request, with a description for errors.
#[derive(Debug)]
pub(crate) struct Request {
    pub what: String,
    pub kind: u16,
    pub flags: u16,
    pub body: Vec<u8>,
}

impl Request {
    /// A rtnetlink request; `flags` besides REQUEST and ACK.
    pub fn route(what: impl Into<String>, flags: u16, message: &RouteNetlinkMessage) -> Self {
        let mut body = Vec::new();
        message
            .emit(&mut body)
            .expect("the attributes are numbers, addresses and skiff's own names");
        Self {
            what: what.into(),
            kind: message.message_type(),
            flags: flags | NLM_F_REQUEST | NLM_F_ACK,
            body,
        }
    }

    /// A rtnetlink request that lists all objects of a kind.
    pub fn dump(what: &str, message: &RouteNetlinkMessage) -> Self {
        Self {
            flags: NLM_F_REQUEST | NLM_F_DUMP,
            ..Self::route(what, 0, message)
        }
    }

    /// A netfilter request. `header` is the `struct nfgenmsg`: family, version and resource ID.
    pub fn netfilter(what: &str, kind: u16, flags: u16, header: [u8; 4], attributes: &Attributes) -> Self {
        Self {
            what: what.into(),
            kind,
            flags: flags | NLM_F_REQUEST,
            body: [&header[..], &attributes.0].concat(),
        }
    }

    fn emit(&self, sequence: u32, buffer: &mut Vec<u8>) {
        // Far below 4 GiB.
        let length = u32::try_from(HEADER_BYTES + self.body.len()).unwrap_or(u32::MAX);
        buffer.extend(length.to_ne_bytes());
        buffer.extend(self.kind.to_ne_bytes());
        buffer.extend(self.flags.to_ne_bytes());
        buffer.extend(sequence.to_ne_bytes());
        buffer.extend(0_u32.to_ne_bytes());
        buffer.extend(&self.body);
        buffer.resize(buffer.len().next_multiple_of(4), 0);
    }
}

/// A message from the kernel.
pub(crate) struct Reply {
    /// Its type.
    pub kind: u16,
    sequence: u32,
    /// Without header.
    pub body: Vec<u8>,
}

impl AsFd for Netlink {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

pub(crate) struct Netlink {
    socket: Arc<Socket>,
    protocol: i32,
    sequence: u32,
    /// For a reusable socket, the inode of its network namespace.
    netns: Option<u64>,
}

/// An idle netfilter socket.
struct IdleSocket {
    since: Instant,
    netns: Option<u64>,
    socket: Arc<Socket>,
    sequence: u32,
}

/// The netfilter sockets that wait for reuse. While the kernel frees replaced packet rules, closing any
/// netfilter socket blocks for some 10 ms, and so does any rule change meanwhile. Sockets are therefore
/// reused, and a thread closes them when the changes are over.
static IDLE: Mutex<Vec<IdleSocket>> = Mutex::new(Vec::new());

static CLOSER: LazyLock<mpsc::Sender<()>> = LazyLock::new(|| {
    let (sender, receiver) = mpsc::channel();
    // Without a thread the receiver goes, and each socket is closed at once.
    let _ = thread::Builder::new().name("nft-close".into()).spawn(move || {
        for () in receiver {
            let first = || IDLE.lock().iter().map(|idle| idle.since).min();
            while let Some(first) = first() {
                thread::sleep(TEARDOWN_TIME.saturating_sub(first.elapsed()));
                let is_over = |idle: &mut IdleSocket| idle.since.elapsed() >= TEARDOWN_TIME;
                let over: Vec<IdleSocket> = IDLE.lock().extract_if(.., is_over).collect();
                drop(over);
            }
        }
    });
    sender
});

/// Closes the idle sockets now, with the nflog groups and tables that they own. Blocks.
pub(crate) fn close_idle() {
    IDLE.lock().clear();
}

impl Drop for Netlink {
    fn drop(&mut self) {
        if self.protocol != NETLINK_NETFILTER {
            return;
        }
        IDLE.lock().push(IdleSocket {
            since: Instant::now(),
            netns: self.netns,
            socket: Arc::clone(&self.socket),
            sequence: self.sequence,
        });
        if CLOSER.send(()).is_err() {
            IDLE.lock().clear();
        }
    }
}

impl Netlink {
    /// A socket in the calling thread's network namespace. `protocol` is `NETLINK_ROUTE` or
    /// `NETLINK_NETFILTER`.
    pub fn open(protocol: i32) -> io::Result<Self> {
        let socket = Socket::new(protocol)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        if protocol == NETLINK_NETFILTER {
            // An ordinary user gets what the host allows (net.core.wmem_max), twice the default.
            setsockopt(&socket, SndBufForce, &SEND_BYTES)
                .or_else(|_| setsockopt(&socket, SndBuf, &SEND_BYTES))?;
        }
        rustix::net::sockopt::set_socket_timeout(
            &socket,
            rustix::net::sockopt::Timeout::Recv,
            Some(REPLY_TIMEOUT),
        )?;
        Ok(Self {
            socket: Arc::new(socket),
            protocol,
            sequence: 0,
            netns: None,
        })
    }

    /// Returns a netfilter socket for queries and changes, possibly a reused one.
    pub fn netfilter() -> io::Result<Self> {
        let netns = Some(rustix::fs::stat("/proc/thread-self/ns/net")?.st_ino);
        let mut idle = IDLE.lock();
        // Sequence numbers must not wrap.
        let has_numbers = |idle: &IdleSocket| idle.sequence < u32::MAX / 2;
        let known = idle
            .iter()
            .rposition(|idle| idle.netns == netns && has_numbers(idle));
        let known = known.map(|index| idle.swap_remove(index));
        drop(idle);
        let Some(IdleSocket { socket, sequence, .. }) = known else {
            let mut made = Self::open(NETLINK_NETFILTER)?;
            made.netns = netns;
            return Ok(made);
        };
        Ok(Self {
            socket,
            protocol: NETLINK_NETFILTER,
            sequence,
            netns,
        })
    }

    /// Sends all requests at once and waits for the answers to those that want one. All are executed; the
    /// first error that is not `harmless` is returned.
    pub fn execute(
        &mut self,
        requests: &[Request],
        harmless: impl Fn(&io::Error) -> bool,
    ) -> Result<(), Error> {
        let Some(last) = requests.last() else {
            return Ok(());
        };
        // The socket is not reusable until all replies have arrived.
        let netns = self.netns.take();
        let first = self.sequence.wrapping_add(1);
        let mut buffer = Vec::new();
        for request in requests {
            self.sequence = self.sequence.wrapping_add(1);
            request.emit(self.sequence, &mut buffer);
        }
        self.socket
            .send(&buffer, 0)
            .map_err(|error| Error::new(&last.what, error))?;
        let mut waiting = requests
            .iter()
            .filter(|request| request.flags & NLM_F_ACK != 0)
            .count();
        let mut outcome = Ok(());
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while waiting > 0 {
            if Instant::now() > deadline {
                return Err(Error::new(&last.what, io::ErrorKind::TimedOut.into()));
            }
            for reply in self.receive().map_err(|error| Error::new(&last.what, error))? {
                let Some(index) = reply.sequence.checked_sub(first) else {
                    continue;
                };
                let (NLMSG_ERROR, Some(request)) = (reply.kind, requests.get(index as usize)) else {
                    continue;
                };
                let answered = request.flags & NLM_F_ACK != 0;
                waiting -= usize::from(answered);
                let refusal = error_of(&reply).filter(|error| !harmless(error));
                if let (Some(error), Ok(())) = (refusal, &outcome) {
                    outcome = Err(Error::new(&request.what, error));
                    if !answered {
                        // The whole batch was refused, and no other answer may come.
                        return outcome;
                    }
                }
            }
        }
        self.netns = netns;
        outcome
    }

    /// Sends one request that asks for data and collects what comes, until the end mark, the acknowledgement
    /// or an error.
    pub fn query(&mut self, request: &Request) -> io::Result<Vec<Reply>> {
        let mut replies = Vec::new();
        self.query_each(request, |reply| replies.push(reply))?;
        Ok(replies)
    }

    /// Queries like [`Self::query`], but passes on one reply at a time, for large results.
    pub fn query_each(&mut self, request: &Request, mut each: impl FnMut(Reply)) -> io::Result<()> {
        let netns = self.netns.take();
        self.sequence = self.sequence.wrapping_add(1);
        let mut buffer = Vec::new();
        request.emit(self.sequence, &mut buffer);
        self.socket.send(&buffer, 0)?;
        loop {
            for reply in self.receive()? {
                if reply.sequence != self.sequence {
                    continue;
                }
                match reply.kind {
                    NLMSG_DONE => {
                        self.netns = netns;
                        return Ok(());
                    }
                    NLMSG_ERROR => return error_of(&reply).map_or(Ok(()), Err),
                    _ => each(reply),
                }
            }
        }
    }

    /// Receives the kernel's next unsolicited messages. `WouldBlock` if there are none and the socket is
    /// non-blocking.
    pub fn receive(&self) -> io::Result<Vec<Reply>> {
        let mut buffer = Vec::with_capacity(RECEIVE_BYTES);
        rustix::net::recv(&self.socket, spare_capacity(&mut buffer), RecvFlags::empty())?;
        let mut rest = buffer.as_slice();
        let mut replies = Vec::new();
        while rest.len() >= HEADER_BYTES {
            let message = NetlinkBuffer::new(rest)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
            let length = message.length() as usize;
            replies.push(Reply {
                kind: message.message_type(),
                sequence: message.sequence_number(),
                body: rest[HEADER_BYTES..length].to_vec(),
            });
            rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        Ok(replies)
    }
}

/// The refusal in an error message, none if it is an acknowledgement.
fn error_of(reply: &Reply) -> Option<io::Error> {
    let code = reply
        .body
        .first_chunk()
        .map_or(0, |bytes| i32::from_ne_bytes(*bytes));
    (code != 0).then(|| io::Error::from_raw_os_error(code.abs()))
}

/// Attributes under construction: type, length and padded value each, numbers in network order.
#[derive(Default, Clone)]
pub(crate) struct Attributes(pub Vec<u8>);

impl Attributes {
    /// Adds a raw value.
    pub fn bytes(mut self, kind: u16, value: &[u8]) -> Self {
        // The longest is a rule of some hundred bytes.
        let length = u16::try_from(value.len() + 4).unwrap_or(u16::MAX);
        self.0.extend(length.to_ne_bytes());
        self.0.extend(kind.to_ne_bytes());
        self.0.extend(value);
        self.0.resize(self.0.len().next_multiple_of(4), 0);
        self
    }

    /// Adds a 32-bit number.
    pub fn number(self, kind: u16, value: u32) -> Self {
        self.bytes(kind, &value.to_be_bytes())
    }

    /// Adds a NUL-terminated string.
    pub fn text(self, kind: u16, value: &str) -> Self {
        self.bytes(kind, &[value.as_bytes(), b"\0"].concat())
    }

    /// Adds nested attributes.
    pub fn nest(self, kind: u16, inner: Self) -> Self {
        self.bytes(kind | NLA_F_NESTED, &inner.0)
    }
}

/// Returns the types and values of a row of attributes, up to the first truncated one.
pub(crate) fn attributes(mut row: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        if row.is_empty() {
            return None;
        }
        let attribute = NlaBuffer::new(row).ok()?;
        let length = usize::from(attribute.length()).next_multiple_of(4);
        row = row.get(length..).unwrap_or_default();
        Some((attribute.kind_bare(), attribute.value()))
    })
}

/// The value of the first attribute of this type in a row of attributes.
pub(crate) fn attribute(row: &[u8], wanted: u16) -> Option<&[u8]> {
    attributes(row)
        .find(|(kind, _)| *kind == wanted)
        .map(|(_, value)| value)
}

/// A number of 32 bits in network order.
pub(crate) fn number(value: &[u8]) -> Option<u32> {
    parse_u32_be(value).ok()
}

/// The value of the first attribute of this type, as a NUL-terminated string.
pub(crate) fn text(row: &[u8], kind: u16) -> Option<String> {
    let text = String::from_utf8_lossy(attribute(row, kind)?);
    Some(text.trim_end_matches('\0').to_owned())
}

/// The value of the first attribute of this type, as an IP address of either family.
pub(crate) fn ip_address(row: &[u8], kind: u16) -> Option<IpAddr> {
    parse_ip(attribute(row, kind)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_padded_and_found_again() {
        let inner = Attributes::default().text(1, "abc").number(2, 7);
        let outer = Attributes::default().bytes(9, &[1]).nest(4, inner);
        assert_eq!(outer.0.len() % 4, 0);
        assert_eq!(attribute(&outer.0, 9), Some(&[1][..]));
        let nested = attribute(&outer.0, 4).unwrap();
        assert_eq!(attribute(nested, 1), Some(&b"abc\0"[..]));
        assert_eq!(attribute(nested, 2).and_then(number), Some(7));
        assert_eq!(attribute(nested, 3), None);
        assert_eq!(
            attribute(&[200, 0, 1, 0], 1),
            None,
            "a length beyond the end is no match"
        );
    }
}
