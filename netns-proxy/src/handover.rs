//! Listening sockets outlive the proxy: the service manager that restarts it (the keeper) stores them by the
//! protocol of sd_notify(3), and passes them to the next one. Clients that arrive in between wait in the
//! backlog.
//!
//! close(2) does not close a socket that the keeper also holds, so the socket is shut down first, as a
//! [`worker`](crate::worker) does. The keeper notices and drops it, without a message.

use std::{
    collections::{HashMap, HashSet},
    io,
    net::{SocketAddr, TcpListener},
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixDatagram,
    },
    time::Duration,
};

use parking_lot::Mutex;
use rustix::net::Shutdown;
use tokio::{
    io::Interest,
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
};
use tracing::info;

use crate::{
    guard::serving_addresses,
    netns::Namespace,
    succession::{self, Phase, sockets},
};

/// How long an unclaimed socket is kept after the services are known: pods' ports may be set a little later.
const GRACE: Duration = Duration::from_secs(10);

/// How long a keeper may leave its messages unread.
const KEEPER_TIMEOUT: Duration = Duration::from_secs(1);

/// The sockets inherited from the previous proxy, and the keeper that stores sockets for the next one.
#[derive(Debug, Default)]
pub struct Handover {
    /// Listening sockets with the names they were stored under: the [ids](Namespace::id) of their namespaces.
    pub found: Vec<(String, OwnedFd)>,
    /// A connected socket that takes messages of sd_notify(3).
    pub keeper: Option<UnixDatagram>,
}

impl Handover {
    /// Adds the [`sockets`] of a predecessor that still runs, and gives the keeper the listeners that it
    /// lacks. Blocks.
    pub fn inherit(&mut self, passed: Vec<(String, OwnedFd)>) {
        let kept: HashSet<_> = self
            .found
            .iter()
            .map(|(_, socket)| sockets::file_id(socket))
            .collect();
        // A keeper without a timeout could block the start, so it gets no socket.
        let mut keeper = self
            .keeper
            .as_ref()
            .filter(|keeper| keeper.set_write_timeout(Some(KEEPER_TIMEOUT)).is_ok());
        for (name, socket) in passed {
            match name.parse() {
                Err(_) => sockets::inherit(name, socket),
                Ok(_) if kept.contains(&sockets::file_id(&socket)) => {}
                Ok(namespace) => {
                    if let Some(to) = keeper
                        && let Err(error) = send(to, namespace, &socket)
                    {
                        tracing::warn!(%error, "failed to pass inherited listeners to their keeper");
                        keeper = None;
                    }
                    self.found.push((name, socket));
                }
            }
        }
    }

    /// Closes the sockets of all namespaces but `namespaces`, so that no socket keeps a namespace alive.
    pub fn retain(&mut self, namespaces: &[u64]) {
        let is_known = |name: &str| name.parse().is_ok_and(|id| namespaces.contains(&id));
        for (_, socket) in self.found.extract_if(.., |(name, _)| !is_known(name)) {
            close(socket);
        }
    }

    /// Closes the sockets in `namespace` whose address `is_needed` elsewhere.
    pub fn release(&mut self, namespace: u64, is_needed: impl Fn(SocketAddr) -> bool) {
        let unwanted = self.found.extract_if(.., |(name, socket)| {
            // A socket whose address cannot be read stays open.
            let address = rustix::net::getsockname(socket).ok();
            let address = address.and_then(|address| SocketAddr::try_from(address).ok());
            name.parse() == Ok(namespace) && address.is_some_and(&is_needed)
        });
        for (_, socket) in unwanted {
            close(socket);
        }
    }
}

/// Stops listening for all holders of the socket, unless it is a successor's by now. Connections in its
/// backlog are reset.
pub(crate) fn close(socket: impl AsFd) {
    if succession::phase() < Phase::Draining {
        // The call fails only for a socket that has stopped listening already.
        let _ = rustix::net::shutdown(socket, Shutdown::Both);
    }
}

/// The unclaimed inherited sockets, by namespace and address.
type InheritedListeners = HashMap<(u64, SocketAddr), TcpListener>;

/// Creates listening sockets, or reuses inherited ones.
#[derive(Debug)]
pub(crate) struct Listeners {
    found: Mutex<InheritedListeners>,
    keeper: Option<UnboundedSender<(u64, TcpListener)>>,
}

impl Listeners {
    /// Needs a running tokio runtime.
    pub fn new(handover: Handover) -> io::Result<Self> {
        let mut found = InheritedListeners::new();
        for (name, socket) in handover.found {
            let socket = TcpListener::from(socket);
            // A socket that was shut down just before the exit still reports its address, which another
            // socket may have taken since.
            let listens = rustix::net::sockopt::socket_acceptconn(&socket).unwrap_or(false);
            if let (true, Ok(namespace), Ok(address)) = (listens, name.parse(), socket.local_addr()) {
                sockets::offer(name, &socket);
                found.insert((namespace, address), socket);
            }
        }
        let mut keeper = None;
        if let Some(socket) = handover.keeper {
            socket.set_nonblocking(true)?;
            let (sender, sockets) = unbounded_channel();
            tokio::spawn(store(tokio::net::UnixDatagram::from_std(socket)?, sockets));
            keeper = Some(sender);
        }
        Ok(Self {
            found: Mutex::new(found),
            keeper,
        })
    }

    /// Listens like [`Namespace::listener`], but the socket outlives this process if there is a keeper.
    pub async fn listener(
        &self,
        namespace: &Namespace,
        address: SocketAddr,
        bind: crate::netns::Bind,
    ) -> io::Result<TcpListener> {
        let id = namespace.id()?;
        if let Some(found) = take(&mut self.found.lock(), id, address) {
            return Ok(found);
        }
        let listener = namespace.listener(address, bind).await?;
        sockets::offer(id.to_string(), &listener);
        if let Some(keeper) = &self.keeper {
            match listener.try_clone() {
                Ok(copy) => {
                    let _ = keeper.send((id, copy));
                }
                Err(error) => tracing::debug!(%error, %address, "a listener will not outlive this process"),
            }
        }
        Ok(listener)
    }

    /// Whether connections to `to` reach an inherited socket that no service has taken over yet.
    pub fn is_unclaimed(&self, namespace: &Namespace, to: SocketAddr) -> bool {
        let found = self.found.lock();
        !found.is_empty()
            && namespace.id().is_ok_and(|id| {
                let mut addresses = serving_addresses(to).into_iter();
                addresses.any(|address| found.contains_key(&(id, address)))
            })
    }

    /// Closes this process's copies of the unclaimed sockets.
    pub fn release(&self) {
        self.found.lock().clear();
    }

    /// Closes the unclaimed sockets after a grace period.
    pub async fn close_unwanted(&self) {
        succession::reached(Phase::Serving).await;
        if !self.found.lock().is_empty() {
            tokio::time::sleep(GRACE).await;
        }
        for (_, socket) in self.found.lock().drain() {
            close(socket);
        }
    }
}

/// Takes the socket with this address. If there is none, closes those that would conflict with it.
fn take(found: &mut InheritedListeners, namespace: u64, address: SocketAddr) -> Option<TcpListener> {
    let taken = found.remove(&(namespace, address));
    if taken.is_none() {
        found.retain(|(other, at), socket| {
            let overlaps = at.ip().is_unspecified() || address.ip().is_unspecified();
            // On a machine without IPv6, the IPv4 wildcard is requested next, so its socket stays.
            let may_be_next = address.is_ipv6() && at.is_ipv4() && at.ip().is_unspecified();
            let is_in_the_way =
                *other == namespace && at.port() == address.port() && overlaps && !may_be_next;
            if is_in_the_way {
                close(socket);
            }
            !is_in_the_way
        });
    }
    taken
}

fn send(keeper: impl AsFd, namespace: u64, socket: impl AsFd) -> io::Result<()> {
    let message = format!("FDSTORE=1\nFDNAME={namespace}");
    sockets::send(keeper, &message, socket)
}

/// Sends sockets to the keeper for as long as it accepts them.
#[tracing::instrument(name = "socket keeper", skip_all)]
async fn store(keeper: tokio::net::UnixDatagram, mut sockets: UnboundedReceiver<(u64, TcpListener)>) {
    while let Some((namespace, socket)) = sockets.recv().await {
        let send = || send(&keeper, namespace, &socket);
        if let Err(error) = keeper.async_io(Interest::WRITABLE, send).await {
            info!(%error, "listeners will no longer be handed over to the next agent");
            return;
        }
    }
}
