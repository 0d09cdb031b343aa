//! Finds a backend that accepts the connection.
//!
//! Pods are dialled from the node namespace. A socket inside the pod would save a veth pair and connection
//! tracking, which cost up to 12 % of the proxy's rate in `tests/bench/proxy`. But it would bypass the pod's
//! own firewall and a sidecar's redirect.

use std::{
    io,
    net::{IpAddr, SocketAddr, UdpSocket},
    os::fd::OwnedFd,
    sync::Arc,
    time::{Duration, Instant},
};

use rustix::io::Errno;
use tracing::warn;

use super::{
    Command, Entry, Pair, Side, Worker,
    attempt::{Attempt, BackendConnection, Client, Transport},
    relayed,
};
use crate::{
    accept::is_exhaustion,
    metrics::add,
    netns::{set_tcp_options, tcp_socket, unspecified},
    port::Shared,
    source::bind_as,
};

/// How long one backend may take to accept before the next one is tried. Without a next one, this is the
/// interval for checking that the client still waits.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct PendingConnect {
    attempt: Box<Attempt>,
    socket: OwnedFd,
}

/// Whether an address is one of the calling thread's namespace. Sends nothing.
fn is_own(ip: IpAddr) -> bool {
    let from = UdpSocket::bind((unspecified(ip), 0)).and_then(|socket| {
        socket.connect((ip, 9))?;
        socket.local_addr()
    });
    from.is_ok_and(|from| from.ip() == ip)
}

/// Creates a socket for connecting to `to` in the calling thread's namespace, with the address of `client` if
/// there is one.
fn make_socket(port: &Shared, to: SocketAddr, client: Option<IpAddr>) -> io::Result<OwnedFd> {
    // A client's address is kept only towards pods, which are never the proxy itself.
    if client.is_none() && port.listened.reaches_proxy(port.protocol, to, || is_own(to.ip())) {
        return Err(Errno::LOOP.into());
    }
    let socket = tcp_socket(to)?;
    set_tcp_options(&socket)?;
    if let Some(client) = client {
        bind_as(&socket, client)?;
    }
    Ok(socket.into())
}

impl Worker {
    /// Tries backends until one accepts, a connect is in progress, or none is left.
    pub(super) fn dial(&mut self, mut attempt: Box<Attempt>) {
        loop {
            let Some(backend) = attempt.next_backend() else {
                self.hold(attempt);
                return;
            };
            if let Some(opener) = attempt.port.dialer.remote(backend.ip()) {
                let mailbox = Arc::clone(self.mailbox());
                self.runtime.spawn(relayed::carry(attempt, opener, mailbox));
                return;
            }
            let namespace = attempt.port.dialer.namespace(backend.ip());
            let client = attempt.port.dialer.source(attempt.known_as.ip(), backend.ip());
            let is_home = |home| Arc::ptr_eq(home, namespace.descriptor());
            if !self.home.as_ref().is_some_and(is_home) {
                let mailbox = Arc::clone(self.mailbox());
                let port = Arc::clone(&attempt.port);
                namespace.send(
                    move || make_socket(&port, backend, client),
                    move |made| mailbox.post(Command::Made(attempt, made.flatten())),
                );
                return;
            }
            let made = make_socket(&attempt.port, backend, client);
            match self.connect(attempt, made) {
                Some(refused) => attempt = refused,
                None => return,
            }
        }
    }

    /// Continues with a socket that another thread created.
    pub(super) fn connect_made(&mut self, attempt: Box<Attempt>, socket: io::Result<OwnedFd>) {
        if let Some(refused) = self.connect(attempt, socket) {
            self.dial(refused);
        }
    }

    /// Connects; gives the attempt back if the backend refused.
    fn connect(&mut self, mut attempt: Box<Attempt>, socket: io::Result<OwnedFd>) -> Option<Box<Attempt>> {
        let Some(held) = &attempt.held else {
            return None;
        };
        let backend = held.load.address;
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) if is_exhaustion(&error) => {
                // Our own fault, and the next backend would not help.
                warn!(service = %attempt.port.service, %error, "cannot connect to a backend: too many open files");
                add(&self.shed, 1);
                attempt.give_up();
                return None;
            }
            Err(error) => {
                attempt.refused(&error);
                return Some(attempt);
            }
        };
        // Within the machine the handshake is complete when connect(2) returns; a second call reports that.
        let outcome = match rustix::net::connect(&socket, &backend) {
            Err(Errno::INPROGRESS) => rustix::net::connect(&socket, &backend),
            other => other,
        };
        match outcome {
            Ok(()) | Err(Errno::ISCONN) => {
                self.connected(*attempt, socket);
                None
            }
            Err(Errno::INPROGRESS | Errno::ALREADY) => {
                self.wait_for(attempt, socket);
                None
            }
            Err(error) => {
                attempt.refused(&error.into());
                Some(attempt)
            }
        }
    }

    /// Waits for a connect to end.
    fn wait_for(&mut self, attempt: Box<Attempt>, socket: OwnedFd) {
        let dialling = PendingConnect { attempt, socket };
        let (index, generation) = self.insert(Entry::PendingConnect(Box::new(dialling)));
        let Some((_, Entry::PendingConnect(dialling))) = self.entries.get(index as usize) else {
            return;
        };
        if let Err(error) = self.watch(&dialling.socket, index, Side::Backend, generation) {
            self.refuse(index, &error);
            return;
        }
        self.deadlines
            .insert((Instant::now() + CONNECT_TIMEOUT, index, generation));
    }

    /// Handles an event on a connecting socket.
    pub(super) fn connect_ended(&mut self, index: u32) {
        let Some((_, Entry::PendingConnect(dialling))) = self.entries.get(index as usize) else {
            return;
        };
        match rustix::net::sockopt::socket_error(&dialling.socket) {
            Ok(Ok(())) if rustix::net::getpeername(&dialling.socket).is_err() => {}
            Ok(Ok(())) => {
                if let Some(Entry::PendingConnect(dialling)) = self.remove(index) {
                    // The socket is registered again under its new token.
                    let _ = rustix::event::epoll::delete(&self.epoll, &dialling.socket);
                    let PendingConnect { attempt, socket } = *dialling;
                    self.connected(*attempt, socket);
                }
            }
            Ok(Err(error)) | Err(error) => self.refuse(index, &error.into()),
        }
    }

    /// Tries the next backend for a connection that waited for one.
    fn refuse(&mut self, index: u32, error: &io::Error) {
        if let Some(Entry::PendingConnect(dialling)) = self.remove(index) {
            let PendingConnect { mut attempt, socket } = *dialling;
            drop(socket);
            attempt.refused(error);
            self.dial(attempt);
        }
    }

    /// Skips backends whose connect has timed out, and drops clients that have left meanwhile.
    pub(super) fn give_up_late_connects(&mut self) {
        if self.deadlines.is_empty() {
            return;
        }
        let now = Instant::now();
        while let Some(&(deadline, index, generation)) = self.deadlines.first() {
            if deadline > now && self.dialling(index, generation).is_some() {
                return;
            }
            self.deadlines.pop_first();
            let Some(dialling) = self.dialling(index, generation) else {
                continue;
            };
            if dialling.attempt.client.has_left() {
                self.remove(index);
            } else if dialling.attempt.is_late() {
                self.refuse(index, &io::ErrorKind::TimedOut.into());
            } else {
                self.deadlines
                    .insert((deadline + CONNECT_TIMEOUT, index, generation));
            }
        }
    }

    /// Continues with a socket that the backend has accepted.
    pub(super) fn connected(&mut self, mut attempt: Attempt, socket: OwnedFd) {
        if let Some(dialled) = attempt.taken(Transport::Socket(socket)) {
            self.join(attempt.client, dialled);
        }
    }

    /// Begins to move bytes, or hands a pre-dialled connection over to be parked.
    pub(super) fn join(&mut self, client: Client, dialled: BackendConnection) {
        match (client, dialled.transport) {
            (Client::Accepted(client), Transport::Socket(socket)) => {
                self.pair(Pair::new(client, socket, dialled.held))
            }
            (Client::Accepted(client), Transport::Stream(stream)) => {
                self.runtime
                    .spawn(relayed::move_bytes(client, dialled.held, stream));
            }
            (Client::Pending(sender), transport) => {
                let _ = sender.send(BackendConnection { transport, ..dialled });
            }
        }
    }

    fn pair(&mut self, pair: Pair) {
        let (index, generation) = self.insert(Entry::Pair(pair));
        let Some((_, Entry::Pair(pair))) = self.entries.get(index as usize) else {
            return;
        };
        let watched = self
            .watch(&pair.client, index, Side::Client, generation)
            .and_then(|()| self.watch(&pair.backend, index, Side::Backend, generation));
        match watched {
            Ok(()) => self.pump(index),
            Err(error) => {
                warn!(%error, "failed to register a connection with epoll");
                self.remove(index);
            }
        }
    }
}
