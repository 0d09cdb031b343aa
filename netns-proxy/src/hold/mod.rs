//! The data plane of scale to zero: counts the clients of each Service, and holds those that find no backend.
//!
//! ```text
//! Gate::enter ─► ActivityGuard ─► pick and dial ─┬─ accepted ─► connected
//!                                     ▲          └─ no backend, or all refused ─► wait ─► Demand
//!                                     └─ the backends changed, or a short backoff ◄─┘
//! ```
//! A client is counted before it picks a backend. So once the backends are withdrawn and
//! [`Proxy::idle_times`] has found no client, none can reach an old backend.

mod activity_guard;
mod demand;
mod gate;
mod locks;
mod pace;
mod succession;

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::mpsc;

pub use self::{
    activity_guard::{AUTH_CLIENT, ActivityGuard, FOREIGN_CLIENT, HoldError, INGRESS_CLIENT, Next, Via},
    demand::{Demand, WakeReply},
    gate::{Gate, Settings},
};
use crate::{Proxy, exposition::Exposition, netns::Namespace, share::SlotLimiter, succession::Phase};

/// Limits on held clients. Their descriptors also count against the [budget](crate::budget).
const MAX_PER_NODE: usize = 8192;
const MAX_PER_NAMESPACE: usize = 4096;
const MAX_PER_SERVICE: usize = 2048;
const MAX_PER_CLIENT: usize = 1024;
const MAX_HALF_CLOSED: usize = 4096;

/// The capacity of the queue of demands. Further demands wait with their clients, and end with them.
const QUEUED_DEMANDS: usize = 32;

/// The gates of one proxy, and the state that they share.
pub(crate) struct Gates {
    by_service: Mutex<BTreeMap<String, Weak<Gate>>>,
    clients: Arc<SlotLimiter>,
    namespaces: Arc<SlotLimiter>,
    half_closed: Arc<SlotLimiter>,
    demands: mpsc::Sender<Demand>,
    queue: tokio::sync::Mutex<mpsc::Receiver<Demand>>,
    host: Arc<Namespace>,
    lock_file: OnceLock<PathBuf>,
    channel: OnceLock<succession::Channel>,
}

impl Gates {
    pub fn new(host: &Arc<Namespace>) -> Arc<Self> {
        let (demands, queue) = mpsc::channel(QUEUED_DEMANDS);
        Arc::new(Self {
            by_service: Mutex::default(),
            clients: SlotLimiter::new(MAX_PER_NODE, MAX_PER_CLIENT),
            namespaces: SlotLimiter::new(MAX_PER_NODE, MAX_PER_NAMESPACE),
            half_closed: SlotLimiter::new(MAX_HALF_CLOSED, MAX_PER_CLIENT),
            demands,
            queue: queue.into(),
            host: Arc::clone(host),
            lock_file: OnceLock::new(),
            channel: OnceLock::new(),
        })
    }

    /// Finds or creates a gate. Services whose names differ only after the last colon share one.
    pub fn get(self: &Arc<Self>, name: &str) -> Arc<Gate> {
        let service = name.rsplit_once(':').map_or(name, |(service, _)| service);
        let mut gates = self.by_service.lock();
        gates.get(service).and_then(Weak::upgrade).unwrap_or_else(|| {
            let gate = Arc::new(Gate::new(service, self));
            gates.insert(service.to_owned(), Arc::downgrade(&gate));
            gate
        })
    }

    fn all(&self) -> Vec<Arc<Gate>> {
        self.by_service
            .lock()
            .values()
            .filter_map(Weak::upgrade)
            .collect()
    }

    /// Returns the metrics of the Services that have held a client.
    pub fn metrics(&self) -> Exposition {
        let mut held = Vec::new();
        let mut ended = Vec::new();
        for gate in self.all() {
            let state = gate.state.lock();
            let service = || ("service", gate.service.clone());
            let waiting = gate.retry.receiver_count();
            if waiting > 0 || !state.outcomes.is_empty() {
                held.push((vec![service()], waiting as u64));
            }
            for (&outcome, &count) in &state.outcomes {
                ended.push((vec![service(), ("outcome", outcome.to_owned())], count));
            }
        }
        let mut metrics = Exposition::default();
        metrics.gauges(
            "skiff_service_connections_held",
            "Connections and requests that wait for a backend",
            held,
        );
        metrics.counters(
            "skiff_service_holds_total",
            "Waits for a backend that have ended",
            ended,
        );
        metrics
    }
}

impl Proxy {
    /// Returns the gate of the Service `namespace/name`. The gate keeps its settings while a port or a caller
    /// has it.
    pub fn gate(&self, service: &str) -> Arc<Gate> {
        self.environment.gates.get(service)
    }

    /// Waits for the next demand whose clients still wait. Cancel-safe.
    pub async fn next_demand(&self) -> Demand {
        let mut queue = self.environment.gates.queue.lock().await;
        loop {
            let demand = queue.recv().await.expect("the proxy has a sender");
            if !demand.reply.is_closed() {
                return demand;
            }
        }
    }

    /// Returns the time since each gate's last client left, on any path. `None` means that the gate has a
    /// client, may have one, or has no [`Settings`].
    pub async fn idle_times(&self, gates: &[Arc<Gate>]) -> Vec<Option<Duration>> {
        let is_serving = crate::succession::phase() == Phase::Serving;
        // This process's own count is read last, because clients move from a predecessor and from the kernel
        // to this process.
        let predecessors = locks::Reader::open(self.environment.gates.lock_file.get());
        let may_be_idle =
            |gate: &Gate| is_serving && gate.idle_time().is_some() && !predecessors.uses(&gate.service);
        let candidates: Vec<_> = gates
            .iter()
            .map(|gate| may_be_idle(gate).then_some(gate))
            .collect();
        let kernel = match &self.environment.forwarder {
            Some(forwarder) if candidates.iter().any(Option::is_some) => forwarder.idle_times().await,
            _ => BTreeMap::new(),
        };
        let idle = |gate: &Arc<Gate>| {
            let own = gate.idle_time();
            kernel.get(&gate.service).map_or(own, |kernel| own.min(*kernel))
        };
        candidates.into_iter().map(|gate| idle(gate?)).collect()
    }
}
