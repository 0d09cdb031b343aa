//! One port of one service: its balancer and its listeners.
//!
//! The listeners are not in the client pods. That would keep connections on a pod's loopback, but is no
//! faster, and costs a route, a rule set and a listener for each pod.

use std::{
    collections::{HashMap, HashSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4},
    sync::{Arc, OnceLock, Weak, atomic::Ordering::Relaxed},
    time::Instant,
};

use parking_lot::{Mutex, RwLock};
use skiff_socket::budget::{DESCRIPTORS, Holder, Permit, Pool};
use tokio::sync::mpsc::UnboundedSender;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    Backend, ClosedListeners, Dialer, Port, PortDecision, PortGuard, Protocol, Service, WeightedGroup,
    Withheld,
    balance::{Balancer, Load},
    handover::Listeners,
    hold::{ActivityGuard, Gate, Gates, Via},
    kernel::{Counts, Frontend, KernelForwarder},
    metrics::{BackendReport, PortMetrics, PortReport, add},
    netns::{Bind, Locality, Namespace},
    parking::Parking,
    predial::ClientKey,
    succession::Task,
    udp,
    worker::{BackendConnection, ListenerId, Workers},
};

/// The state that the connections of a port share.
pub(crate) struct Shared {
    pub service: String,
    pub port: u16,
    pub protocol: Protocol,
    pub balancer: Mutex<Balancer>,
    pub dialer: Arc<dyn Dialer>,
    pub metrics: PortMetrics,
    /// The addresses that the kernel translates for this port.
    pub frontends: Mutex<Vec<Frontend>>,
    /// Gets the port when the balancer's view of a backend changes; `None` if the kernel translates nothing.
    pub changed: Option<UnboundedSender<Arc<Self>>>,
    /// The timer that notifies `changed` when the next backend pause ends.
    pub pause: Mutex<Option<AbortOnDropHandle<()>>>,
    pub listened: Arc<ListenerRegistry>,
    /// Backend connections whose clients have not been accepted yet.
    pub parked: Parking<ClientKey, BackendConnection>,
    pub gate: Arc<Gate>,
    pub withheld: Arc<Withheld>,
}

type ListenerKey = (Protocol, ListenerScope, SocketAddr);

/// The proxy's listen addresses, for all services. None of them may be a backend: a connection to it would
/// loop forever.
#[derive(Debug, Default)]
pub(crate) struct ListenerRegistry(RwLock<HashMap<ListenerKey, Weak<Shared>>>);

impl ListenerRegistry {
    /// Whether a connection to `to` from outside a pod reaches the proxy. `is_own` says whether `to` is an
    /// address of the connecting namespace.
    pub fn reaches_proxy(&self, protocol: Protocol, to: SocketAddr, is_own: impl FnOnce() -> bool) -> bool {
        let listened = self.0.read();
        let is_listened =
            |place, ip| listened.contains_key(&(protocol, place, SocketAddr::new(ip, to.port())));
        // A cluster address leads here from everywhere, a host address only on that host: every host listens
        // on all external addresses.
        let of_host = [
            (ListenerScope::External, to.ip()),
            (ListenerScope::Host, to.ip()),
            (ListenerScope::Host, Ipv4Addr::UNSPECIFIED.into()),
            (ListenerScope::Host, Ipv6Addr::UNSPECIFIED.into()),
        ];
        is_listened(ListenerScope::Node, to.ip())
            || (of_host.into_iter().any(|(place, ip)| is_listened(place, ip)) && is_own())
    }

    /// Finds the port that listens at `to`: a cluster address in the scope `Node`, else any address of this
    /// host.
    pub fn port_at(&self, protocol: Protocol, to: SocketAddr, scope: ListenerScope) -> Option<Arc<Shared>> {
        let listened = self.0.read();
        let at = |place, ip| listened.get(&(protocol, place, SocketAddr::new(ip, to.port())));
        if scope == ListenerScope::Node {
            return at(ListenerScope::Node, to.ip())?.upgrade();
        }
        let mut port = at(ListenerScope::External, to.ip()).or_else(|| at(ListenerScope::Host, to.ip()));
        if port.is_none() && to.is_ipv4() {
            port = at(ListenerScope::Host, Ipv4Addr::UNSPECIFIED.into());
        }
        port.or_else(|| at(ListenerScope::Host, Ipv6Addr::UNSPECIFIED.into()))?
            .upgrade()
    }

    /// Finds a listening TCP port by its service and number.
    pub fn tcp_port_of(&self, service: &str, number: u16) -> Option<Arc<Shared>> {
        let listened = self.0.read();
        let mut ports = listened.values().filter_map(Weak::upgrade);
        ports.find(|port| port.protocol == Protocol::Tcp && port.port == number && port.service == service)
    }
}

impl Shared {
    /// Whether a client of a listener on the host has asked for an address that is [withheld](Withheld) from
    /// this port.
    pub fn is_withheld(&self, destination: impl FnOnce() -> io::Result<SocketAddr>) -> bool {
        self.withheld
            .refuses(Some(&self.service), self.protocol, destination)
    }

    /// Whether clients wait for a backend instead of being refused.
    pub fn holds(&self) -> bool {
        self.protocol == Protocol::Tcp && self.gate.holds()
    }

    /// Returns the address by which the dialer and the gate know a client; `None` if the client's own is
    /// forged.
    pub fn identify(&self, client: SocketAddr, via: Via) -> Option<SocketAddr> {
        match via {
            Via::HostAddress => self.dialer.origin(client.ip()).known_as(client),
            // The node namespace lets no pod forge its address, and the HTTP proxy has checked its clients.
            Via::ClusterAddress | Via::OwnRoute | Via::ForeignRoute | Via::ForeignAuth => Some(client),
        }
    }

    /// Counts a client by the address that it is `known_as`, unless it is outside the allowed ranges.
    pub fn enter(&self, client: IpAddr, known_as: IpAddr, via: Via) -> Option<ActivityGuard> {
        let is_admitted = self.balancer.lock().admits(client.to_canonical());
        if !is_admitted {
            return None;
        }
        Some(self.gate.enter(self.port, known_as, via))
    }

    /// Returns the port's counters, including the kernel's.
    pub fn report(&self, forwarded: &HashMap<Frontend, Counts>) -> PortReport {
        let forwarded: Vec<&Counts> = self
            .frontends
            .lock()
            .iter()
            .filter_map(|frontend| forwarded.get(frontend))
            .collect();
        let all = |of: fn(&Counts) -> u64| forwarded.iter().map(|counts| of(counts)).sum::<u64>();
        let of_backend = |address: SocketAddr, of: fn(&Counts) -> &HashMap<SocketAddrV4, u64>| {
            let SocketAddr::V4(address) = address else {
                return 0;
            };
            forwarded
                .iter()
                .filter_map(|counts| of(counts).get(&address))
                .sum::<u64>()
        };
        let balancer = self.balancer.lock();
        let backends = balancer.loads().map(|load| BackendReport {
            address: load.address,
            connections: load.connections.load(Relaxed) + of_backend(load.address, |counts| &counts.given),
            in_flight: u64::from(load.in_flight.load(Relaxed))
                + of_backend(load.address, |counts| &counts.in_flight),
            failures: load.denials.load(Relaxed) + of_backend(load.address, |counts| &counts.denied),
            failing: load.has_failed() || load.resets(),
        });
        let own = self.metrics.report();
        PortReport {
            service: self.service.clone(),
            port: self.port,
            protocol: match self.protocol {
                Protocol::Tcp => "tcp",
                Protocol::Udp => "udp",
            },
            connections: own.connections + all(|counts| counts.connections),
            in_flight: own.in_flight + all(|counts| counts.in_flight.values().sum()),
            failures: own.failures + all(|counts| counts.failures),
            received: own.received + all(|counts| counts.received),
            sent: own.sent + all(|counts| counts.sent),
            backends: backends.collect(),
            ..own
        }
    }

    /// Records that a backend did not accept a connection.
    pub fn failed(self: &Arc<Self>, backend: SocketAddr) {
        self.balancer.lock().failed(backend, Instant::now());
        self.notify_changed();
    }

    /// Records that a policy denied a UDP flow to its backend, which is not to blame.
    pub fn denied(&self, backend: &Load) {
        add(&self.metrics.failures, 1);
        add(&backend.denials, 1);
    }

    /// Records that a failed backend accepted a connection.
    pub fn succeeded(self: &Arc<Self>, backend: &Load) {
        self.balancer.lock().succeeded(backend);
        self.notify_changed();
    }

    /// Records that a backend reset a connection that it had accepted.
    pub fn reset(self: &Arc<Self>, backend: SocketAddr) {
        self.balancer.lock().reset(backend, Instant::now());
        self.notify_changed();
    }

    /// Records that a backend sent data on a connection.
    pub fn answered(self: &Arc<Self>, backend: &Load) {
        let had_reset = backend.resets();
        backend.answered();
        if had_reset {
            self.notify_changed();
        }
    }

    fn notify_changed(self: &Arc<Self>) {
        if let Some(changed) = &self.changed {
            let _ = changed.send(Arc::clone(self));
        }
    }
}

/// Counts a connection on its backend for as long as it lives.
pub(crate) struct ConnectionGuard {
    pub port: Arc<Shared>,
    pub load: Arc<Load>,
    /// The descriptors for both sockets of a TCP connection, once the backend has accepted it.
    pub permit: Option<Permit>,
    pub activity: Option<ActivityGuard>,
}

impl ConnectionGuard {
    /// For a connection that was counted when `load` was picked.
    pub fn new(port: &Arc<Shared>, load: Arc<Load>) -> Self {
        port.metrics.in_flight.fetch_add(1, Relaxed);
        Self {
            port: Arc::clone(port),
            load,
            permit: None,
            activity: None,
        }
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.port.metrics.in_flight.fetch_sub(1, Relaxed);
        self.load.finished();
    }
}

/// The namespace and kind of address of a listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum ListenerScope {
    /// The node namespace.
    Node,
    /// The host namespace.
    Host,
    /// The host namespace, on an address that may not be the host's yet.
    External,
}

impl ListenerScope {
    pub fn via(self) -> Via {
        match self {
            Self::Node => Via::ClusterAddress,
            Self::Host | Self::External => Via::HostAddress,
        }
    }
}

/// The dependencies of every port.
pub(crate) struct Environment {
    pub node: Arc<Namespace>,
    pub host: Arc<Namespace>,
    pub dialer: Arc<dyn Dialer>,
    pub workers: Workers,
    pub gates: Arc<Gates>,
    pub listened: Arc<ListenerRegistry>,
    /// Programs the kernel's translation, if there is any.
    pub forwarder: Option<Arc<KernelForwarder>>,
    pub listeners: Listeners,
    pub guard: OnceLock<Arc<dyn PortGuard>>,
    pub closed: Arc<ClosedListeners>,
    pub withheld: Arc<Withheld>,
}

impl Environment {
    pub fn namespace(&self, place: ListenerScope) -> &Namespace {
        match place {
            ListenerScope::Node => &self.node,
            ListenerScope::Host | ListenerScope::External => &self.host,
        }
    }

    /// Asks the guard, if there is one, about a listener in the host namespace.
    pub fn rule(&self, name: &str, protocol: Protocol, address: SocketAddr) -> PortDecision {
        let guard = self.guard.get();
        guard.map_or(PortDecision::Granted, |guard| guard.rule(name, protocol, address))
    }
}

enum Listener {
    Tcp(ListenerId),
    Udp { task: Task, flows: Arc<udp::Flows> },
}

impl Listener {
    /// Returns when the socket is closed.
    async fn close(self, environment: &Environment) {
        match self {
            Self::Tcp(listening) => environment.workers.unlisten(listening).await,
            Self::Udp { task, flows } => {
                task.cancel().await;
                flows.close().await;
            }
        }
    }
}

/// The external addresses of a service, filtered once for all its ports.
pub(crate) struct ExternalAddresses {
    all: HashSet<IpAddr>,
    /// Those at which the guard may grant or refuse a listener.
    ruled: Vec<IpAddr>,
}

impl ExternalAddresses {
    pub fn new(environment: &Environment, service: &Service) -> Self {
        let mut ruled = service.external.clone();
        if let Some(guard) = environment.guard.get() {
            guard.retain_claimed(&service.name, &mut ruled);
        }
        Self {
            all: service.external.iter().copied().collect(),
            ruled,
        }
    }
}

/// A port with its open listeners.
pub(crate) struct RunningPort {
    pub shared: Arc<Shared>,
    listeners: HashMap<(ListenerScope, SocketAddr), (Listener, Permit)>,
}

impl RunningPort {
    pub fn new(environment: &Environment, service: &str, port: &Port) -> Self {
        let shared = Shared {
            service: service.to_owned(),
            port: port.port,
            protocol: port.protocol,
            balancer: Mutex::default(),
            dialer: Arc::clone(&environment.dialer),
            metrics: PortMetrics::default(),
            frontends: Mutex::default(),
            changed: environment
                .forwarder
                .as_ref()
                .map(|forwarder| forwarder.changed.clone()),
            pause: Mutex::default(),
            listened: Arc::clone(&environment.listened),
            parked: Parking::default(),
            gate: environment.gates.get(service),
            withheld: Arc::clone(&environment.withheld),
        };
        Self {
            shared: Arc::new(shared),
            listeners: HashMap::new(),
        }
    }

    /// Closes the listeners that the port no longer wants.
    pub async fn close_obsolete(
        &mut self,
        environment: &Environment,
        service: &Service,
        external: &ExternalAddresses,
        port: &Port,
    ) {
        let wanted: HashSet<_> = self
            .wanted_listeners(service, external, port)
            .into_iter()
            .collect();
        let unwanted: Vec<_> = self
            .listeners
            .keys()
            .filter(|key| !wanted.contains(key))
            .copied()
            .collect();
        for key in unwanted {
            self.close_listener(environment, key).await;
        }
    }

    fn wanted_listeners(
        &self,
        service: &Service,
        external: &ExternalAddresses,
        port: &Port,
    ) -> Vec<(ListenerScope, SocketAddr)> {
        let is_deferred = self.shared.gate.fetch().is_some_and(|fetch| !fetch.has_arrived());
        let mut wanted = wanted_listeners(service, external, port, is_deferred || self.shared.holds());
        // External addresses wait for the endpoints: only the backends tell whether a host-network pod needs
        // that port.
        wanted.retain(|(place, _)| !is_deferred || *place != ListenerScope::External);
        wanted
    }

    /// Closes the listeners that the guard no longer grants.
    pub async fn close_revoked(&mut self, environment: &Environment) {
        let mut revoked: Vec<_> = self.listeners.keys().copied().collect();
        revoked.retain(|(place, address)| self.rule(environment, *place, *address) != PortDecision::Granted);
        for key in revoked {
            self.close_listener(environment, key).await;
        }
    }

    fn rule(&self, environment: &Environment, place: ListenerScope, address: SocketAddr) -> PortDecision {
        match place {
            ListenerScope::Node => PortDecision::Granted,
            ListenerScope::Host | ListenerScope::External => {
                environment.rule(&self.shared.service, self.shared.protocol, address)
            }
        }
    }

    /// Checks that a listener may be opened, and counts it against the service's namespace. Returns `None` if
    /// the guard omits it.
    fn admit(
        &self,
        environment: &Environment,
        place: ListenerScope,
        address: SocketAddr,
    ) -> io::Result<Option<Permit>> {
        match self.rule(environment, place, address) {
            PortDecision::Granted => {
                let holder = Holder::namespace_of(&self.shared.service);
                Ok(Some(DESCRIPTORS.take(Pool::Listeners, holder, 1)?))
            }
            PortDecision::Omitted => Ok(None),
            PortDecision::Refused(reserved) => Err(reserved.into()),
        }
    }

    async fn close_listener(&mut self, environment: &Environment, key: (ListenerScope, SocketAddr)) {
        if let Some((listener, _permit)) = self.listeners.remove(&key) {
            listener.close(environment).await;
            if self.shared.protocol == Protocol::Tcp && key.0 != ListenerScope::Node {
                environment.closed.note(key.1);
            }
            let mut listened = environment.listened.0.write();
            listened.remove(&(self.shared.protocol, key.0, key.1));
        }
    }

    /// Gives the balancer its new backends, and ends the UDP flows to those that have gone.
    pub fn set_backends(&self, backends: &[Backend], service: &Service, groups: &[WeightedGroup]) {
        let is_waking = self.shared.holds() && self.shared.gate.has_held_clients();
        let mut balancer = self.shared.balancer.lock();
        balancer.is_waking = is_waking;
        balancer.set(backends, service.affinity);
        balancer.clients.clone_from(&service.clients);
        balancer.groups = groups.to_vec();
        drop(balancer);
        self.shared.gate.backends_changed();
        for (listener, _) in self.listeners.values() {
            if let Listener::Udp { flows, .. } = listener {
                let kept: HashSet<_> = backends.iter().map(|backend| backend.address).collect();
                flows.retain(|backend| kept.contains(&backend));
            }
        }
    }

    /// Opens the listeners that are missing. All are tried; the first failure is reported.
    pub async fn open(
        &mut self,
        environment: &Environment,
        service: &Service,
        external: &ExternalAddresses,
        port: &Port,
    ) -> Result<(), (SocketAddr, io::Error)> {
        let mut outcome = Ok(());
        for (place, address) in self.wanted_listeners(service, external, port) {
            if self.listeners.contains_key(&(place, address)) {
                continue;
            }
            let permit = match self.admit(environment, place, address) {
                Ok(Some(permit)) => permit,
                Ok(None) => continue,
                Err(error) => {
                    outcome = outcome.and(Err((address, error)));
                    continue;
                }
            };
            // Registered before the socket listens, so that no pod is accepted without a pre-dial.
            let key = (self.shared.protocol, place, address);
            let own = Arc::downgrade(&self.shared);
            let is_free = {
                let mut listened = environment.listened.0.write();
                listened.entry(key).or_insert_with(|| own.clone()).ptr_eq(&own)
            };
            match self.listen(environment, place, address).await {
                Ok(listener) => {
                    environment.listened.0.write().insert(key, own);
                    self.listeners.insert((place, address), (listener, permit));
                }
                Err(error) => {
                    if is_free {
                        environment.listened.0.write().remove(&key);
                    }
                    outcome = outcome.and(Err((address, error)));
                }
            }
        }
        outcome
    }

    async fn listen(
        &self,
        environment: &Environment,
        place: ListenerScope,
        address: SocketAddr,
    ) -> io::Result<Listener> {
        let namespace = environment.namespace(place);
        let shared = Arc::clone(&self.shared);
        let locality = match place {
            ListenerScope::External => Locality::Foreign,
            _ => Locality::Assigned,
        };
        match shared.protocol {
            Protocol::Tcp => {
                let bind = Bind {
                    locality,
                    overlapping: false,
                };
                let listen = |address| environment.listeners.listener(namespace, address, bind);
                let listener = match listen(address).await {
                    Err(error) if no_ipv6(&error, address) => {
                        listen((Ipv4Addr::UNSPECIFIED, address.port()).into()).await?
                    }
                    other => other?,
                };
                let id = environment.workers.listen(listener.into(), &shared, place.via());
                Ok(Listener::Tcp(id))
            }
            Protocol::Udp => {
                let flows = Arc::new(udp::Flows::new(place.via()));
                let socket = udp::listen(namespace, address, locality).await?;
                let task = Task::spawn(udp::serve(shared, socket, Arc::clone(&flows)));
                Ok(Listener::Udp { task, flows })
            }
        }
    }

    /// Closes the listeners, and leaves the kernel's translation as it is.
    pub async fn close_listeners(&mut self, environment: &Environment) {
        for key in self.listeners.keys().copied().collect::<Vec<_>>() {
            self.close_listener(environment, key).await;
        }
    }
}

/// Whether binding a wildcard address failed because the machine has no IPv6.
fn no_ipv6(error: &io::Error, address: SocketAddr) -> bool {
    address.is_ipv6()
        && address.ip().is_unspecified()
        && matches!(
            error.raw_os_error(),
            Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL)
        )
}

/// The cluster addresses of a port that the kernel may translate.
pub(crate) fn frontends(service: &Service, port: &Port) -> Vec<Frontend> {
    let addresses = service.addresses.iter().filter_map(|ip| match ip {
        IpAddr::V4(ip) => Some(SocketAddrV4::new(*ip, port.port)),
        IpAddr::V6(_) => None,
    });
    let frontend = |address| Frontend {
        protocol: port.protocol,
        address,
    };
    addresses.map(frontend).collect()
}

/// Returns a port's listeners. Without backends there are none, so a connection is refused at once, unless
/// the port `holds` clients.
fn wanted_listeners(
    service: &Service,
    external: &ExternalAddresses,
    port: &Port,
    holds: bool,
) -> Vec<(ListenerScope, SocketAddr)> {
    if port.backends.is_empty() && !holds {
        return Vec::new();
    }
    let mut wanted: Vec<_> = service
        .addresses
        .iter()
        .map(|&ip| (ListenerScope::Node, SocketAddr::new(ip, port.port)))
        .collect();
    if let Some(node_port) = port.node_port {
        if service.host_addresses.is_empty() {
            let is_v6 = service.addresses.first().is_some_and(IpAddr::is_ipv6);
            let all = match port.protocol {
                // IPv4 too.
                Protocol::Tcp => SocketAddr::from(([0_u16; 8], node_port)),
                // UDP has one socket per family, because each reports the destination address differently.
                Protocol::Udp if is_v6 => SocketAddr::from(([0_u16; 8], node_port)),
                Protocol::Udp => SocketAddr::from(([0_u8; 4], node_port)),
            };
            wanted.push((ListenerScope::Host, all));
        }
        let each = service.host_addresses.iter();
        wanted.extend(each.map(|&ip| (ListenerScope::Host, SocketAddr::new(ip, node_port))));
    }
    // Host-network pods may bind the port themselves, and the next one may be scheduled on any node.
    let is_host = |backend: &Backend| {
        backend.address.port() == port.port && external.all.contains(&backend.address.ip())
    };
    if !port.backends.iter().any(is_host) {
        let external = external.ruled.iter();
        wanted.extend(external.map(|&ip| (ListenerScope::External, SocketAddr::new(ip, port.port))));
    }
    wanted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_of_another_host_leads_there_though_each_host_listens_on_it() {
        let to: SocketAddr = "192.0.2.1:80".parse().unwrap();
        let reaches_proxy = |place, address, is_own| {
            let listened = ListenerRegistry(RwLock::new(
                [((Protocol::Tcp, place, address), Weak::new())].into(),
            ));
            listened.reaches_proxy(Protocol::Tcp, to, || is_own)
        };
        for (place, address) in [
            (ListenerScope::External, to),
            (ListenerScope::Host, to),
            (ListenerScope::Host, "[::]:80".parse().unwrap()),
        ] {
            assert!(reaches_proxy(place, address, true) && !reaches_proxy(place, address, false));
        }
        assert!(reaches_proxy(ListenerScope::Node, to, false), "a cluster address");
    }

    #[test]
    fn ports_of_pods_on_the_hosts_network_are_left_to_them() {
        let external: Vec<IpAddr> = [1, 2].map(|last| IpAddr::from([192, 0, 2, last])).into();
        let listened = |backend: &str| {
            let port = Port {
                name: String::new(),
                protocol: Protocol::Tcp,
                port: 80,
                node_port: None,
                backends: vec![Backend {
                    address: backend.parse().unwrap(),
                    terminating: false,
                }],
            };
            let service = Service {
                name: "default/web".into(),
                addresses: vec![[10, 43, 0, 10].into()],
                ports: Vec::new(),
                affinity: None,
                host_addresses: Vec::new(),
                external: external.clone(),
                clients: None,
            };
            let external = ExternalAddresses {
                all: external.iter().copied().collect(),
                ruled: external.clone(),
            };
            wanted_listeners(&service, &external, &port, false).len()
        };
        assert_eq!(listened("10.42.0.2:80"), 3);
        assert_eq!(listened("192.0.2.1:8080"), 3, "another port");
        assert_eq!(listened("192.0.2.1:80"), 1, "on no node: the pod may move");
    }
}
