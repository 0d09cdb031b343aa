//! The Service proxy: one set of listeners per service inside a network namespace, balancing over ready
//! backends, the TCP and UDP data path, and cluster DNS. It takes services and endpoints as plain values and
//! knows no Kubernetes objects.
//!
//! A socket keeps the namespace it was created in: [`netns::Namespace`] is a thread that entered a namespace
//! once and hands out sockets created there; epoll and splice then work on them from any thread.
//!
//! The main path starts at [`Proxy::set`] in `change.rs`: `port` opens the listeners, a `worker` accepts,
//! asks `balance` for backends until one accepts, and moves the bytes with `pump`. `udp` does the same for
//! datagrams. Connections that the kernel can forward by itself bypass the proxy (`kernel`). For pods, the
//! backend is dialled before the listener accepts (`predial`). Clients of a Service that sleeps wait in
//! [`hold`].
//!
//! The crate's own terms:
//!
//! - A *gate* counts and holds the clients of one Service, and a *demand* asks to wake the Service.
//! - A *fetch* is a request for endpoints that this node does not have yet.
//! - The *predecessor* and the *successor* are the processes before and after this one in a graceful restart.
//!   The *keeper* is the service manager, which stores listening sockets across a restart.

pub mod accept;
mod balance;
mod batch;
mod change;
pub mod dns;
pub mod exposition;
mod fetch;
mod guard;
mod handover;
pub mod hold;
mod kernel;
mod lease;
mod metrics;
pub mod netns;
mod owners;
pub mod parking;
pub mod percentile;
mod port;
mod predial;
mod pump;
pub mod relay;
pub mod remote;
pub mod share;
pub mod source;
pub mod succession;
pub mod udp;
mod weights;
mod withheld;
mod worker;

use std::{
    collections::{BTreeMap, HashMap},
    io,
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

pub use change::namespace_of;
use exposition::Exposition;
pub use fetch::Fetch;
use futures::future::BoxFuture;
pub use guard::{ClosedListeners, PortDecision, PortGuard, Reserved};
pub use handover::Handover;
use handover::Listeners;
use kernel::KernelForwarder;
pub use kernel::{Counts, Failure, FailureKind, Frontend, RoundRobin, Translator};
pub use lease::{Lease, SharedBalancer};
pub use metrics::{BackendReport, PortReport};
use parking_lot::RwLock;
use port::{Environment, RunningPort, Shared};
pub use predial::{Predial, Predialer};
use rustix::net::sockopt::set_socket_reuseport;
use skiff_tasks::{
    Locks,
    shares::{Limiter, Limits},
};
use tokio_util::task::AbortOnDropHandle;
pub use weights::WeightedGroup;
pub use withheld::Withheld;
use worker::Workers;

/// Transport protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

/// A backend of a port.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Backend {
    /// Address and port.
    pub address: SocketAddr,
    /// Being terminated: keeps its connections, gets new ones only when no other is ready.
    pub terminating: bool,
}

/// One port of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// Name, empty when the service has one unnamed port.
    pub name: String,
    /// Protocol.
    pub protocol: Protocol,
    /// Port on the service addresses.
    pub port: u16,
    /// Port on the host, if any.
    pub node_port: Option<u16>,
    /// Ready backends.
    pub backends: Vec<Backend>,
}

/// A service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    /// `namespace/name`.
    pub name: String,
    /// Cluster addresses; empty: headless (DNS only).
    pub addresses: Vec<IpAddr>,
    /// Ports.
    pub ports: Vec<Port>,
    /// `sessionAffinity: ClientIP` with its timeout.
    pub affinity: Option<Duration>,
    /// Host IPs the host port listens on, empty: all.
    pub host_addresses: Vec<IpAddr>,
    /// Addresses from outside the cluster (of a load balancer, external IPs) that the host listens on, with
    /// the service's ports. They need not be the host's yet.
    pub external: Vec<IpAddr>,
    /// Inclusive address ranges that clients must be in; `None` allows all. All ports share the list.
    pub clients: Option<Arc<[RangeInclusive<IpAddr>]>>,
}

/// Decides how a backend is dialled: from which namespace, with which source address, and whether policies
/// allow it.
pub trait Dialer: Send + Sync + 'static {
    /// The namespace to connect from.
    fn namespace(&self, backend: IpAddr) -> Arc<netns::Namespace>;

    /// Returns the opener of streams to a backend on another node; `None` to connect from
    /// [`Dialer::namespace`]. For TCP only.
    fn remote(&self, _backend: IpAddr) -> Option<Arc<dyn remote::Opener>> {
        None
    }

    /// Returns the address of `client` if `backend` is to see it; `None` to dial with an address of the
    /// namespace.
    fn source(&self, _client: IpAddr, _backend: IpAddr) -> Option<IpAddr> {
        None
    }

    /// Returns the [`udp::relay`] through which the datagrams of `client` reach a backend on another node;
    /// `None` to send them directly.
    fn datagram_relay(&self, _client: IpAddr, _backend: IpAddr) -> Option<SocketAddr> {
        None
    }

    /// Classifies a client of a listener in the host namespace.
    fn origin(&self, _client: IpAddr) -> source::Origin {
        source::Origin::Outside
    }

    /// Whether `client` may reach `backend`. A denied connection is reset, a denied datagram dropped.
    fn allows(&self, _protocol: Protocol, _client: SocketAddr, _backend: SocketAddr) -> bool {
        true
    }

    /// Has the node that owns the host address `to` pre-dial for a connection that is about to come from
    /// `client`.
    fn predial_remote(&self, _client: IpAddr, _to: SocketAddr) -> BoxFuture<'_, Predial> {
        Box::pin(async move { Predial::Proceed(None) })
    }
}

/// Proxy settings.
pub struct Config {
    /// The node namespace, where cluster addresses are local.
    pub node: Arc<netns::Namespace>,
    /// The host namespace, where node ports listen.
    pub host: Arc<netns::Namespace>,
    /// Selects the namespace to dial each backend from.
    pub dialer: Arc<dyn Dialer>,
    /// Offloads connections to the kernel where possible; with `None` the proxy forwards everything.
    pub translator: Option<Arc<dyn Translator>>,
    /// The previous proxy's listening sockets, and the keeper for this one's.
    pub handover: Handover,
}

type PortKey = (Protocol, u16, String);

/// The proxy of one node. Needs a running tokio runtime.
pub struct Proxy {
    environment: Arc<Environment>,
    /// Held for a whole change of the service with that name, so that its changes never mix.
    changing: Locks<String>,
    owners: parking_lot::Mutex<owners::AddressOwners>,
    /// Lets namespaces take turns with the slices of their changes.
    slices: Limiter,
    /// Held while listeners change.
    services: tokio::sync::Mutex<HashMap<String, HashMap<PortKey, RunningPort>>>,
    /// The ports to report on, by service.
    ports: RwLock<BTreeMap<String, Vec<Arc<Shared>>>>,
    /// Ends with the proxy.
    _forwarder: Option<AbortOnDropHandle<()>>,
}

impl Proxy {
    /// Starts without any service.
    ///
    /// # Errors
    /// When no thread can be started or descriptors have run out.
    pub fn start(config: Config) -> io::Result<Self> {
        let (forwarder, task) = config.translator.map(KernelForwarder::start).unzip();
        let environment = Environment {
            workers: Workers::start(&config.node)?,
            listened: Arc::default(),
            gates: hold::Gates::new(&config.host),
            node: config.node,
            host: config.host,
            dialer: config.dialer,
            forwarder,
            guard: OnceLock::new(),
            closed: Arc::default(),
            withheld: Arc::default(),
            listeners: Listeners::new(config.handover)?,
        };
        let proxy = Self {
            environment: Arc::new(environment),
            changing: Locks::new(),
            owners: parking_lot::Mutex::default(),
            slices: Limiter::new(Limits::new(1)),
            services: tokio::sync::Mutex::default(),
            ports: RwLock::default(),
            _forwarder: task,
        };
        proxy.inherit_channel()?;
        Ok(proxy)
    }

    /// Returns a handle for dialling backends before a client's handshake completes.
    pub fn predialer(&self) -> Predialer {
        Predialer(Arc::downgrade(&self.environment))
    }

    /// Sets the guard of the host's ports. Call it once, before the first service is set.
    pub fn set_guard(&self, guard: Arc<dyn PortGuard>) {
        self.environment.guard.get_or_init(|| guard);
    }

    /// Closes the listeners that the guard no longer grants.
    pub async fn close_revoked(&self) {
        let mut services = self.services.lock().await;
        for port in services.values_mut().flat_map(HashMap::values_mut) {
            port.close_revoked(&self.environment).await;
        }
    }

    /// Checks that one of the services `names` listens on an address of the host, or that the kernel would
    /// let it. The guard is not asked.
    ///
    /// # Errors
    /// As bind(2): `AddrInUse`, `PermissionDenied`.
    pub async fn can_listen(
        &self,
        names: &[String],
        protocol: Protocol,
        address: SocketAddr,
    ) -> io::Result<()> {
        let Environment {
            listened,
            listeners,
            host,
            ..
        } = &*self.environment;
        let holder = listened.port_at(protocol, address, port::ListenerScope::Host);
        if holder.is_some_and(|port| names.contains(&port.service))
            || (protocol == Protocol::Tcp && listeners.is_unclaimed(host, address))
        {
            return Ok(());
        }
        host.try_bind(protocol, address).await
    }

    /// Whether a TCP connection to the host's address `to`, begun at `since` or later, may have reached a
    /// listener of a service, an inherited listener, or a closed one of [`Self::host_listener`].
    pub fn may_have_accepted(&self, to: SocketAddr, since: Instant) -> bool {
        let environment = &*self.environment;
        // A listener moves from the inherited ones to the open ones and then to the closed ones, so they are
        // checked in that order.
        environment.listeners.is_unclaimed(&environment.host, to)
            || (environment
                .listened
                .port_at(Protocol::Tcp, to, port::ListenerScope::Host))
            .is_some()
            || environment.closed.served(to, since)
    }

    /// Returns the record that a caller of [`Self::host_listener`] notes its closed listeners in.
    pub fn closed_listeners(&self) -> Arc<ClosedListeners> {
        Arc::clone(&self.environment.closed)
    }

    /// Returns the addresses whose clients the listeners on the host turn away. A caller of
    /// [`Self::host_listener`] must check them itself.
    pub fn withheld(&self) -> Arc<Withheld> {
        Arc::clone(&self.environment.withheld)
    }

    /// Listens on an address of the host for another server in this process. The guard knows that server as
    /// `name`. Like a node port, the socket survives an agent restart. `siblings` are the server's other
    /// sockets with this port, whose addresses may overlap with the new one: the more specific socket gets a
    /// connection.
    ///
    /// # Errors
    /// As bind(2): `AddrInUse`, `PermissionDenied`.
    pub async fn host_listener(
        &self,
        name: &str,
        address: SocketAddr,
        locality: netns::Locality,
        siblings: &[&std::net::TcpListener],
    ) -> io::Result<std::net::TcpListener> {
        let Environment { listeners, host, .. } = &*self.environment;
        match self.environment.rule(name, Protocol::Tcp, address) {
            PortDecision::Granted => {}
            PortDecision::Omitted => return Err(io::ErrorKind::AddrNotAvailable.into()),
            PortDecision::Refused(reserved) => return Err(reserved.into()),
        }
        // SO_REUSEPORT is set only while binding. Otherwise another process of this user could take a share
        // of the clients.
        for socket in siblings {
            set_socket_reuseport(socket, true)?;
        }
        let bind = netns::Bind {
            locality,
            overlapping: !siblings.is_empty(),
        };
        let listener = listeners.listener(host, address, bind).await;
        for socket in siblings {
            set_socket_reuseport(socket, false)?;
        }
        listener
    }

    /// Closes the previous proxy's listeners that no service has taken over. Call it once all services are
    /// set; pods' ports can still be claimed until it returns.
    pub async fn close_unwanted(&self) {
        self.environment.listeners.close_unwanted().await;
    }

    /// Leaves new TCP connections to the other holders of the listeners.
    pub async fn stop_accepting(&self) {
        self.environment.workers.stop_accepting().await;
    }

    /// Closes this process's copies of all listeners, and its UDP flows, once it is
    /// [draining](succession::Phase::Draining).
    pub async fn release(&self) {
        for port in self
            .services
            .lock()
            .await
            .values_mut()
            .flat_map(HashMap::values_mut)
        {
            port.close_listeners(&self.environment).await;
        }
        self.environment.listeners.release();
    }

    /// Returns the counters of every port, ordered by service.
    pub async fn report(&self) -> Vec<PortReport> {
        let forwarded = match &self.environment.forwarder {
            Some(forwarder) => {
                forwarder.observe().await;
                forwarder.counts().await
            }
            None => HashMap::new(),
        };
        let ports = self.ports.read();
        let ports = ports.values().flatten();
        ports.map(|port| port.report(&forwarded)).collect()
    }

    /// Returns the metrics of all ports.
    pub async fn metrics(&self) -> Exposition {
        let mut metrics = metrics::collect(&self.report().await, self.environment.workers.shed());
        metrics.append(self.environment.gates.metrics());
        metrics
    }
}

/// A port that could not be listened on.
#[derive(Debug, thiserror::Error)]
#[error("listen on {address} for service {service}")]
pub struct PortError {
    /// Service.
    pub service: String,
    /// Address.
    pub address: SocketAddr,
    /// The cause.
    #[source]
    pub source: io::Error,
}
