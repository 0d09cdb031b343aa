//! Connections that the kernel forwards by itself: for pods of this node it translates a service's address to
//! a backend's, and the proxy sees neither the connection's bytes nor its end.
//!
//! ```text
//! client ─► service address ─┬─ round robin ─► a healthy backend that it reaches   the kernel, by a [`Translator`]
//!                            └─ all others ─► the proxy's listener ─► any backend
//! ```
//!
//! The proxy still decides: [`KernelForwarder`] gives slots in the kernel's round robin to the backends that
//! the kernel reaches and that have not failed lately. A backend that refuses, stays silent or resets is
//! reported back and loses its slots at once, and the connection is retried. It regains them once the proxy
//! has connected to it, or for UDP after a pause. Services that need a decision per connection (client
//! affinity) stay with the proxy, and so do the ports of a namespace beyond its share of the kernel's table.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    io,
    net::{IpAddr, SocketAddr, SocketAddrV4},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::future::BoxFuture;
use ipnet::IpNet;
use skiff_tasks::shares::{Allowance, Charge};
use tokio::sync::{
    Mutex,
    mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use crate::{Protocol, change::namespace_of, metrics::add, port::Shared};

/// The budget of chains in the kernel's table. The kernel checks the whole table in every transaction, so
/// the chains of one namespace slow the changes of all.
pub(crate) const MAX_CHAINS: usize = 32_768;
/// The chains of a frontend, besides one for each backend.
const CHAINS_PER_FRONTEND: usize = 3;
/// The backends that a UDP frontend keeps if its namespace has no room for all.
const FEWEST_UDP_BACKENDS: usize = 4;

/// The most connections between two resets by a backend with which the resets still count as consecutive.
const BETWEEN_RESETS: u64 = 3;

/// A service address that the kernel may translate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Frontend {
    /// The transport protocol.
    pub protocol: Protocol,
    /// Service address and port.
    pub address: SocketAddrV4,
}

/// How a backend failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// Nothing listens at the backend's address.
    Refused,
    /// The backend has not answered for a second.
    Silent,
    /// The backend accepted the connection and reset it without an answer.
    Reset,
    /// A policy on the backend's node denied the flow.
    Denied,
}

/// A connection that a backend did not accept.
#[derive(Debug)]
pub struct Failure {
    /// The address that the client connected to.
    pub frontend: Frontend,
    /// The backend that the kernel chose.
    pub backend: SocketAddrV4,
    /// The kind of failure.
    pub kind: FailureKind,
    /// Whether the client has not seen the failure, and waits for another backend.
    pub waits: bool,
    /// The packet that revealed the failure, from its IP header on.
    pub packet: Box<[u8]>,
}

/// The round-robin schedule for new connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoundRobin {
    /// One entry per slot; a backend that is listed twice has two.
    pub backends: Vec<SocketAddrV4>,
    /// Slots of the proxy.
    pub others: u32,
    /// Whether there is no other backend, not even a failed one. The only backend's refusal reaches the
    /// client.
    pub is_alone: bool,
}

/// The kernel's counters for a frontend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Bytes from clients.
    pub received: u64,
    /// Bytes to clients.
    pub sent: u64,
    /// Total connections (or UDP flows).
    pub connections: u64,
    /// Connections that a policy of this node denied, and UDP flows that were dropped because their client
    /// had too many.
    pub failures: u64,
    /// Total connections of each backend that currently has slots.
    pub given: HashMap<SocketAddrV4, u64>,
    /// The connections in `given` that a policy of this node denied.
    pub denied: HashMap<SocketAddrV4, u64>,
    /// Open connections of each backend that has any.
    pub in_flight: HashMap<SocketAddrV4, u64>,
}

/// Programs the kernel's address translation.
pub trait Translator: Send + Sync + 'static {
    /// Whether it can send packets to a backend.
    fn reaches(&self, protocol: Protocol, backend: IpAddr) -> bool;

    /// Distributes new connections to each frontend over backends by round robin. Without backends,
    /// translation stops. Established TCP connections continue. No frontend may be listed twice.
    ///
    /// Returns the outcome of each change. Where the kernel refused it, the previous setting stays in force.
    fn set<'a>(&'a self, changes: &'a [(Frontend, RoundRobin)]) -> BoxFuture<'a, Vec<io::Result<()>>>;

    /// Waits for the next failure.
    ///
    /// # Errors
    /// No further failures will be reported.
    fn failure(&self) -> BoxFuture<'_, io::Result<Failure>>;

    /// Retries the failed connection with the current slots.
    fn retry(&self, failure: Failure) -> BoxFuture<'_, ()>;

    /// Returns the counters.
    ///
    /// # Errors
    /// The kernel refused the request.
    fn counts(&self) -> BoxFuture<'_, io::Result<HashMap<Frontend, Counts>>>;

    /// Returns TCP connect times: a sample of the connections since the last call, from the last minute at
    /// most.
    ///
    /// # Errors
    /// The kernel refused the request.
    fn connect_times(&self) -> BoxFuture<'_, io::Result<Vec<(Frontend, Duration)>>>;

    /// Records when the connections to these TCP frontends end, except those of `excluded` clients. `None`
    /// stops that. The frontends of one address share the list that was given last.
    ///
    /// # Errors
    /// The kernel refused the change.
    fn watch<'a>(
        &'a self,
        frontends: &'a [Frontend],
        excluded: Option<Vec<IpNet>>,
    ) -> BoxFuture<'a, io::Result<()>>;

    /// Returns the watched frontends that have no connection, not even a SYN under way, with the time since
    /// their last.
    ///
    /// # Errors
    /// The kernel refused the request.
    fn idle_times(&self) -> BoxFuture<'_, io::Result<HashMap<Frontend, Duration>>>;
}

/// The state of a frontend as programmed into the kernel.
struct FrontendState {
    port: Arc<Shared>,
    round_robin: RoundRobin,
    /// Whether the kernel refused the last change.
    is_stale: bool,
    /// The connection count at the last check.
    connections: u64,
    in_flight: HashMap<SocketAddrV4, u64>,
    /// The number of chains that the frontend is charged for, and the charge.
    charge: Option<(usize, Charge)>,
}

impl FrontendState {
    fn new(port: &Arc<Shared>) -> Self {
        Self {
            port: Arc::clone(port),
            round_robin: RoundRobin::default(),
            is_stale: false,
            connections: 0,
            in_flight: HashMap::new(),
            charge: None,
        }
    }

    /// Charges the port's namespace for the chains of `round_robin`, and returns whether it has room for
    /// them.
    fn charge(&mut self, chains: &Allowance, round_robin: &RoundRobin) -> bool {
        if round_robin.backends.is_empty() {
            self.charge = None;
            return true;
        }
        // The slots of one backend are adjacent.
        let needed = CHAINS_PER_FRONTEND + round_robin.backends.chunk_by(|one, other| one == other).count();
        if self.charge.as_ref().is_none_or(|(charged, _)| *charged != needed) {
            // The old charge is returned first, because it counts against the new one.
            self.charge = None;
            let charge = chains.take(namespace_of(&self.port.service), needed);
            self.charge = charge.map(|charge| (needed, charge));
        }
        self.charge.is_some()
    }
}

/// Bounds of the interval between rebalancing checks, which give more slots to backends with fewer
/// connections. The interval grows while no new connections arrive.
const MIN_REBALANCE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_REBALANCE_INTERVAL: Duration = Duration::from_secs(16);

/// Keeps the kernel's round robins in sync with the balancers.
pub(crate) struct KernelForwarder {
    translator: Arc<dyn Translator>,
    /// The programmed frontends. The lock is held during kernel updates, so that the last update is the
    /// newest.
    frontends: Mutex<HashMap<Frontend, FrontendState>>,
    chains: Allowance,
    /// Takes the ports whose balancer state has changed.
    pub changed: UnboundedSender<Arc<Shared>>,
}

impl KernelForwarder {
    /// Starts listening to failures. Ends with the handle.
    pub fn start(translator: Arc<dyn Translator>) -> (Arc<Self>, AbortOnDropHandle<()>) {
        let (changed, changes) = unbounded_channel();
        let forwarder = Arc::new(Self {
            translator,
            frontends: Mutex::default(),
            chains: Allowance::new(MAX_CHAINS),
            changed,
        });
        let task = tokio::spawn(Arc::clone(&forwarder).follow(changes));
        (forwarder, AbortOnDropHandle::new(task))
    }

    /// Has the kernel forward each of these ports, which are of one service, on exactly its frontends.
    pub async fn forward(&self, ports: &[(Arc<Shared>, Vec<Frontend>)]) {
        let mut frontends = self.frontends.lock().await;
        let mut ended = Vec::new();
        let mut emptied = Vec::new();
        for (port, wanted) in ports {
            let before = std::mem::replace(&mut *port.frontends.lock(), wanted.clone());
            for frontend in before.into_iter().filter(|frontend| !wanted.contains(frontend)) {
                // Another service may have got the address meanwhile.
                if let Entry::Occupied(entry) = frontends.entry(frontend)
                    && Arc::ptr_eq(&entry.get().port, port)
                {
                    ended.push(frontend);
                    if entry.remove().round_robin != RoundRobin::default() {
                        emptied.push((frontend, RoundRobin::default()));
                    }
                }
            }
        }
        self.set_round_robins(&emptied).await;
        self.watch(&ended, None).await;
        let wanted = ports.iter().flat_map(|(_, wanted)| wanted).copied();
        let streams = Vec::from_iter(wanted.filter(|frontend| frontend.protocol == Protocol::Tcp));
        if let Some((port, _)) = ports.first() {
            self.watch(&streams, port.gate.excluded()).await;
        }
        self.renew(&mut frontends, ports).await;
    }

    /// Returns the ports that have these frontends.
    pub async fn ports_at(&self, wanted: &[Frontend]) -> Vec<Arc<Shared>> {
        let frontends = self.frontends.lock().await;
        let found = wanted.iter().filter_map(|frontend| frontends.get(frontend));
        found.map(|state| Arc::clone(&state.port)).collect()
    }

    async fn watch(&self, frontends: &[Frontend], excluded: Option<Vec<IpNet>>) {
        let Some(first) = frontends.first() else { return };
        if let Err(error) = self.translator.watch(frontends, excluded).await {
            warn!(frontend = %first.address, %error, "failed to watch a Service's kernel-forwarded connections");
        }
    }

    /// Returns the idle times of the Services that hold clients; `None` for one that may have a connection.
    pub async fn idle_times(&self) -> BTreeMap<String, Option<Duration>> {
        let frontends: Vec<_> = {
            let frontends = self.frontends.lock().await;
            let holding = frontends.iter().filter(|(_, state)| state.port.holds());
            holding
                .map(|(frontend, state)| (*frontend, state.port.gate.service.clone(), state.is_stale))
                .collect()
        };
        let mut services = BTreeMap::new();
        if frontends.is_empty() {
            return services;
        }
        let times = self.translator.idle_times().await.unwrap_or_else(|error| {
            warn!(%error, "failed to list kernel-forwarded connections");
            HashMap::new()
        });
        for (frontend, service, is_stale) in frontends {
            let time = if is_stale {
                None
            } else {
                times.get(&frontend).copied()
            };
            let least = services.entry(service).or_insert(time);
            *least = time.min(*least);
        }
        services
    }

    /// Gives the listed frontends of each port the slots that its balancer has now.
    async fn renew(
        &self,
        frontends: &mut HashMap<Frontend, FrontendState>,
        ports: &[(Arc<Shared>, Vec<Frontend>)],
    ) {
        let mut changes = Vec::new();
        for (port, wanted) in ports {
            for frontend in wanted {
                let state = frontends
                    .entry(*frontend)
                    .or_insert_with(|| FrontendState::new(port));
                state.port = Arc::clone(port);
                let round_robin = self.plan(*frontend, state);
                state.is_stale = false;
                if round_robin != state.round_robin {
                    changes.push((*frontend, round_robin));
                }
            }
        }
        let accepted = self.set_round_robins(&changes).await;
        for ((frontend, round_robin), is_accepted) in changes.into_iter().zip(accepted) {
            if let Some(state) = frontends.get_mut(&frontend) {
                state.is_stale = !is_accepted;
                if is_accepted {
                    state.round_robin = round_robin;
                }
            }
        }
    }

    /// Returns the slots that a frontend is to have, and starts the timer for their next change.
    fn plan(&self, frontend: Frontend, state: &mut FrontendState) -> RoundRobin {
        let port = Arc::clone(&state.port);
        let now = Instant::now();
        let reaches = |backend| self.translator.reaches(frontend.protocol, backend);
        let mut balancer = port.balancer.lock();
        let (mut round_robin, mut ends) =
            balancer.round_robin(frontend.protocol, now, reaches, &state.in_flight);
        let mut has_room = state.charge(&self.chains, &round_robin);
        // The proxy cannot stand in for the kernel under another node's policy, so UDP keeps a few backends.
        if !has_room && frontend.protocol == Protocol::Udp {
            round_robin.backends.dedup();
            round_robin.backends.truncate(FEWEST_UDP_BACKENDS);
            round_robin.others = 0;
            has_room = state.charge(&self.chains, &round_robin);
        }
        if !has_room {
            (round_robin, ends) = balancer.round_robin(frontend.protocol, now, |_| false, &state.in_flight);
        }
        drop(balancer);
        // A refused client is sent to the listener, to be held.
        round_robin.is_alone &= !port.holds();
        // Assigning the new timer cancels the previous one.
        *port.pause.lock() = ends.map(|until| {
            let changed = self.changed.clone();
            let port = Arc::downgrade(&port);
            AbortOnDropHandle::new(tokio::spawn(async move {
                tokio::time::sleep_until(until.into()).await;
                if let Some(port) = port.upgrade() {
                    let _ = changed.send(port);
                }
            }))
        });
        round_robin
    }

    /// Updates the kernel, and returns whether it has accepted each change.
    async fn set_round_robins(&self, changes: &[(Frontend, RoundRobin)]) -> Vec<bool> {
        if changes.is_empty() {
            return Vec::new();
        }
        let outcomes = self.translator.set(changes).await;
        let mut refused = changes.iter().zip(&outcomes);
        if let Some(((frontend, _), Err(error))) = refused.find(|(_, outcome)| outcome.is_err()) {
            warn!(frontend = %frontend.address, error = error as &dyn std::error::Error, "failed to update a Service's kernel forwarding rules");
        }
        outcomes.iter().map(Result::is_ok).collect()
    }

    /// Rebalances the services that have several backends with slots. Returns whether there were new
    /// connections.
    async fn rebalance(&self) -> bool {
        let has_choice = |state: &FrontendState| state.round_robin.backends.len() > 1;
        if !self.frontends.lock().await.values().any(has_choice) {
            return false;
        }
        let counts = self.counts().await;
        let mut frontends = self.frontends.lock().await;
        let mut changed = Vec::new();
        for (frontend, counts) in counts {
            let Some(state) = frontends.get_mut(&frontend).filter(|state| has_choice(state)) else {
                continue;
            };
            if state.connections != counts.connections || state.in_flight != counts.in_flight {
                state.connections = counts.connections;
                state.in_flight = counts.in_flight;
                changed.push((Arc::clone(&state.port), vec![frontend]));
            }
        }
        self.renew(&mut frontends, &changed).await;
        !changed.is_empty()
    }

    /// Runs three loops, none of which cancels another: a received failure must be handled to its end.
    #[tracing::instrument(name = "kernel forwarding", skip_all)]
    async fn follow(self: Arc<Self>, mut changes: UnboundedReceiver<Arc<Shared>>) {
        let changes = async {
            while let Some(port) = changes.recv().await {
                self.refresh(&port).await;
            }
        };
        let failures = async {
            loop {
                match self.translator.failure().await {
                    Ok(failure) => self.failed(failure).await,
                    Err(error) => {
                        warn!(
                            error = &error as &dyn std::error::Error,
                            "cannot detect backends that refuse kernel-forwarded connections"
                        );
                        return;
                    }
                }
            }
        };
        let rebalancing = async {
            let mut pause = MIN_REBALANCE_INTERVAL;
            loop {
                tokio::time::sleep(pause).await;
                self.observe().await;
                pause = if self.rebalance().await {
                    MIN_REBALANCE_INTERVAL
                } else {
                    skiff_support::backoff::doubled(pause, MAX_REBALANCE_INTERVAL)
                };
            }
        };
        // The last loop never returns; all end with the proxy.
        tokio::join!(changes, failures, rebalancing);
    }

    async fn refresh(&self, port: &Arc<Shared>) {
        let mut frontends = self.frontends.lock().await;
        let wanted = port.frontends.lock().clone();
        self.renew(&mut frontends, &[(Arc::clone(port), wanted)]).await;
    }

    async fn failed(&self, failure: Failure) {
        let port = self
            .frontends
            .lock()
            .await
            .get(&failure.frontend)
            .map(|state| Arc::clone(&state.port));
        if let Some(port) = port {
            let backend = SocketAddr::V4(failure.backend);
            debug!(service = %port.service, %backend, kind = ?failure.kind, "a backend failed a kernel-forwarded connection");
            match failure.kind {
                FailureKind::Reset => self.reset(&port, &failure).await,
                FailureKind::Denied => {
                    let balancer = port.balancer.lock();
                    if let Some(load) = balancer.loads().find(|load| load.address == backend) {
                        port.denied(load);
                    }
                    return;
                }
                FailureKind::Refused | FailureKind::Silent => {
                    let metrics = &port.metrics;
                    let counter = if failure.waits {
                        &metrics.retries
                    } else {
                        &metrics.failures
                    };
                    add(counter, 1);
                    port.balancer.lock().failed(backend, Instant::now());
                }
            }
            self.refresh(&port).await;
        }
        if failure.waits {
            self.translator.retry(failure).await;
        }
    }

    /// Counts a backend's reset. Resets with answered connections between them are not consecutive.
    async fn reset(&self, port: &Shared, failure: &Failure) {
        let counts = self.counts().await;
        let given = counts
            .get(&failure.frontend)
            .and_then(|counts| counts.given.get(&failure.backend).copied());
        let backend = SocketAddr::V4(failure.backend);
        let mut balancer = port.balancer.lock();
        if let (Some(given), Some(load)) = (given, balancer.loads().find(|load| load.address == backend)) {
            load.reset_after(given, BETWEEN_RESETS);
        }
        balancer.reset(backend, Instant::now());
    }

    /// Adds the kernel's connect times to the ports' histograms.
    pub async fn observe(&self) {
        if self.frontends.lock().await.is_empty() {
            return;
        }
        match self.translator.connect_times().await {
            Ok(times) => {
                let frontends = self.frontends.lock().await;
                for (frontend, time) in times {
                    if let Some(state) = frontends.get(&frontend) {
                        state.port.metrics.connect.observe(time);
                    }
                }
            }
            Err(error) => debug!(%error, "failed to read the kernel's connect times"),
        }
    }

    /// Returns the kernel's counters.
    pub async fn counts(&self) -> HashMap<Frontend, Counts> {
        self.translator.counts().await.unwrap_or_else(|error| {
            warn!(
                error = &error as &dyn std::error::Error,
                "failed to read the kernel's forwarding counters"
            );
            HashMap::new()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::{Backend, Dialer, netns::Namespace};

    /// A translator that accepts everything and reports nothing.
    struct Quiet;

    impl Translator for Quiet {
        fn reaches(&self, _: Protocol, _: IpAddr) -> bool {
            true
        }
        fn set<'a>(&'a self, changes: &'a [(Frontend, RoundRobin)]) -> BoxFuture<'a, Vec<io::Result<()>>> {
            Box::pin(async move { changes.iter().map(|_| Ok(())).collect() })
        }
        fn failure(&self) -> BoxFuture<'_, io::Result<Failure>> {
            Box::pin(pending())
        }
        fn retry(&self, _: Failure) -> BoxFuture<'_, ()> {
            Box::pin(async move {})
        }
        fn watch<'a>(&'a self, _: &'a [Frontend], _: Option<Vec<IpNet>>) -> BoxFuture<'a, io::Result<()>> {
            Box::pin(async move { Ok(()) })
        }
        fn idle_times(&self) -> BoxFuture<'_, io::Result<HashMap<Frontend, Duration>>> {
            Box::pin(async move { Ok(HashMap::new()) })
        }
        fn counts(&self) -> BoxFuture<'_, io::Result<HashMap<Frontend, Counts>>> {
            Box::pin(async move { Ok(HashMap::new()) })
        }
        fn connect_times(&self) -> BoxFuture<'_, io::Result<Vec<(Frontend, Duration)>>> {
            Box::pin(async move { Ok(Vec::new()) })
        }
    }

    struct Nowhere;

    impl Dialer for Nowhere {
        fn namespace(&self, _: IpAddr) -> Arc<Namespace> {
            unreachable!("nothing is dialled")
        }
    }

    #[tokio::test]
    async fn a_port_has_one_timer_however_often_its_backends_fail() {
        let (forwarder, _task) = KernelForwarder::start(Arc::new(Quiet));
        let port = Arc::new(Shared {
            service: "default/web".into(),
            port: 80,
            protocol: Protocol::Tcp,
            balancer: parking_lot::Mutex::default(),
            dialer: Arc::new(Nowhere),
            metrics: crate::metrics::PortMetrics::default(),
            frontends: parking_lot::Mutex::default(),
            changed: Some(forwarder.changed.clone()),
            pause: parking_lot::Mutex::default(),
            listened: Arc::default(),
            withheld: Arc::default(),
            parked: crate::parking::Parking::default(),
            gate: crate::hold::Gates::new(&Namespace::current("test").unwrap()).get("default/web"),
        });
        let addresses = [1, 2].map(|last| SocketAddrV4::new([10, 42, 0, last].into(), 80));
        let backends = addresses.map(|address| Backend {
            address: address.into(),
            terminating: false,
        });
        port.balancer.lock().set(&backends, None);
        let frontend = Frontend {
            protocol: Protocol::Tcp,
            address: "10.43.0.10:80".parse().unwrap(),
        };
        forwarder.forward(&[(Arc::clone(&port), vec![frontend])]).await;
        let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
        let before = tasks();
        for address in addresses.iter().cycle().take(100) {
            let failure = Failure {
                frontend,
                backend: *address,
                kind: FailureKind::Refused,
                waits: false,
                packet: Box::default(),
            };
            forwarder.failed(failure).await;
        }
        // Aborted tasks are dropped when they are next scheduled.
        tokio::task::yield_now().await;
        assert_eq!(tasks(), before + 1);
    }
}
