//! One client's search for a backend.

use std::{io, net::SocketAddr, os::fd::OwnedFd, sync::Arc, time::Instant};

use skiff_socket::budget::{DESCRIPTORS, Holder, OverBudget, Permit, Pool};
use tokio::sync::oneshot;
use tracing::debug;

use crate::{
    accept::is_local_failure,
    balance::Requester,
    hold::{ActivityGuard, Via},
    metrics::add,
    port::{ConnectionGuard, Shared},
    predial::ClientKey,
    relay::{MAX_CONNECT_TIME, abort, has_hung_up},
    remote::RemoteStream,
};

/// Backends tried for one connection.
const MAX_ATTEMPTS: usize = 8;

/// The client that a backend is dialled for.
pub(super) enum Client {
    /// Its handshake is complete.
    Accepted(OwnedFd),
    /// Its SYN is held until a connection is sent here.
    Pending(oneshot::Sender<BackendConnection>),
}

impl Client {
    pub fn has_left(&self) -> bool {
        match self {
            Self::Accepted(socket) => has_hung_up(socket),
            Self::Pending(sender) => sender.is_closed(),
        }
    }
}

/// A connection that a backend has accepted.
pub(crate) struct BackendConnection {
    pub(super) held: ConnectionGuard,
    pub(super) transport: Transport,
}

/// The proxy's end of a connection to a backend.
pub(super) enum Transport {
    Socket(OwnedFd),
    /// Relayed by the backend's node.
    Stream(Box<dyn RemoteStream>),
}

/// A client that looks for a backend.
pub(super) struct Attempt {
    pub port: Arc<Shared>,
    pub client: Client,
    pub from: SocketAddr,
    /// The address by which policies and the backend know the client.
    pub known_as: SocketAddr,
    /// Whether the client connects to a cluster address.
    pub inside: bool,
    begun: Instant,
    tried: Vec<SocketAddr>,
    /// The number of tried backends that policies denied.
    denials: usize,
    /// The client's activity guard; `None` for a client outside the allowed ranges, or with a forged address.
    pub activity: Option<ActivityGuard>,
    /// The backend being tried.
    pub held: Option<ConnectionGuard>,
    permit: Option<Permit>,
}

impl Attempt {
    pub fn new(port: Arc<Shared>, client: Client, from: SocketAddr, via: Via) -> Self {
        let known_as = port.identify(from, via);
        let activity = known_as.and_then(|known_as| port.enter(from.ip(), known_as.ip(), via));
        let (from, known_as) = match via.route_client() {
            Some(route) => (route, route),
            None => (from, known_as.unwrap_or(from)),
        };
        Self {
            port,
            client,
            from,
            known_as,
            inside: activity
                .as_ref()
                .is_some_and(|activity| activity.via == Via::ClusterAddress),
            activity,
            denials: 0,
            begun: Instant::now(),
            tried: Vec::new(),
            held: None,
            permit: None,
        }
    }

    /// Claims the client's pre-dialled connection, which has its descriptors already, or else draws two from
    /// the budget.
    pub fn admit(&mut self) -> Result<Option<BackendConnection>, OverBudget> {
        if let Client::Accepted(_) = self.client
            && let Some(parked) = self.port.parked.claim(ClientKey::new(self.from, self.inside))
        {
            return Ok(Some(parked));
        }
        let (pool, holder) = if self.inside {
            (Pool::ClusterIp, Holder::pod(self.from.ip()))
        } else {
            (Pool::HostTcp, Holder::outside(self.from.ip()))
        };
        self.permit = Some(DESCRIPTORS.take(pool, holder, 2)?);
        Ok(None)
    }

    /// Records that the backend being tried has accepted.
    pub fn taken(&mut self, transport: Transport) -> Option<BackendConnection> {
        let mut held = self.held.take()?;
        held.permit = self.permit.take();
        held.activity = self.activity.take();
        if let Some(activity) = &mut held.activity {
            activity.connected();
        }
        self.port.metrics.connect.observe(self.begun.elapsed());
        if !held.load.is_proven() {
            self.port.succeeded(&held.load);
        }
        Some(BackendConnection { held, transport })
    }

    /// Records that the backend being tried did not accept.
    pub fn refused(&mut self, error: &io::Error) {
        let Some(held) = self.held.take() else { return };
        let backend = held.load.address;
        debug!(service = %self.port.service, %backend, %error, "backend did not take the connection");
        // Neither a policy, which the backend's node knows, nor a shortage on either node is the backend's
        // fault. A held client's many dials would eject a starting backend for seconds.
        if error.kind() == io::ErrorKind::PermissionDenied {
            self.denials += 1;
            add(&held.load.denials, 1);
        } else if !is_local_failure(error) && !self.activity.as_ref().is_some_and(ActivityGuard::is_held) {
            self.port.failed(backend);
        }
        self.tried.push(backend);
    }

    pub fn has_tried(&self) -> bool {
        !self.tried.is_empty()
    }

    /// Whether policies denied every backend that was tried.
    pub fn is_denied(&self) -> bool {
        self.has_tried() && self.denials == self.tried.len()
    }

    /// Begins another round of dials.
    pub fn start_over(&mut self) {
        self.tried.clear();
        self.denials = 0;
        self.begun = Instant::now();
    }

    /// Whether to give up on the backend being tried, whose connect timeout has passed. With no other backend
    /// left, failing early would not help the client.
    pub fn is_late(&self) -> bool {
        let backend = self.held.as_ref().map(|held| held.load.address);
        let balancer = self.port.balancer.lock();
        let is_left = |other| Some(other) != backend && !self.tried.contains(&other);
        self.begun.elapsed() >= MAX_CONNECT_TIME
            || self.activity.as_ref().is_some_and(ActivityGuard::is_overdue)
            || (self.tried.len() + 1 < MAX_ATTEMPTS && balancer.loads().any(|load| is_left(load.address)))
    }

    /// Picks and counts the next backend that policies allow; none when all have been tried.
    pub fn next_backend(&mut self) -> Option<SocketAddr> {
        if self.activity.as_ref()?.must_wait() {
            return None;
        }
        let port = &self.port;
        let asking = Requester {
            client: self.from.ip().to_canonical(),
            inside: self.inside,
        };
        while self.tried.len() < MAX_ATTEMPTS {
            let load = port
                .balancer
                .lock()
                .pick(asking, &self.tried, Instant::now(), &mut rand::rng())?;
            if !self.tried.is_empty() {
                add(&port.metrics.retries, 1);
            }
            let held = ConnectionGuard::new(port, load);
            let backend = held.load.address;
            if port.dialer.allows(crate::Protocol::Tcp, self.known_as, backend) {
                self.held = Some(held);
                return Some(backend);
            }
            // A policy is no fault of the backend's: the balancer learns nothing.
            self.denials += 1;
            add(&held.load.denials, 1);
            self.tried.push(backend);
        }
        None
    }

    /// Counts the failure. The client is refused when the attempt is dropped.
    pub fn give_up(&self) {
        add(&self.port.metrics.failures, 1);
        match &self.client {
            Client::Accepted(socket) => abort(socket),
            // Connections are counted at accept(2), which this one will not reach.
            Client::Pending(_) => add(&self.port.metrics.connections, 1),
        }
    }
}
