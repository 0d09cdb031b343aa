//! One Service's settings and clients.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::{sync::watch, time::Instant};

use super::{Gates, demand::DemandTasks, pace::Pacer};
use crate::Fetch;

/// How long the attempts of a denied client are not counted, and for how many clients. A stream of attempts,
/// each of which waits for another node's denial, would otherwise look like an open connection.
const DENIAL_TTL: Duration = Duration::from_secs(2);
const MAX_DENIALS: usize = 256;

/// The hold settings of a Service that may sleep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The longest time for which a client is held.
    pub timeout: Duration,
    /// Clients that are neither counted nor held.
    pub excluded: Vec<IpNet>,
}

/// Counts the clients of a Service, and holds them if the Service has [`Settings`]. Every Service has a gate,
/// so that connections which are older than the settings count too.
pub struct Gate {
    pub(crate) service: String,
    pub(super) gates: Arc<Gates>,
    pub(super) state: Mutex<State>,
    /// Tells held clients to try again. Each held client has one receiver.
    pub(super) retry: watch::Sender<()>,
    pub(super) pacer: Pacer,
}

pub(super) struct State {
    pub settings: Option<Settings>,
    fetch: Option<Arc<Fetch>>,
    /// The number of counted clients.
    pub open: usize,
    /// The number of held clients that have not half-closed.
    pub held: usize,
    pub last_used: Instant,
    pub backends_changed: Instant,
    pub demand_tasks: DemandTasks,
    /// The number of ended holds, by their metric label.
    pub outcomes: BTreeMap<&'static str, u64>,
    denials: HashMap<(u16, IpAddr), Instant>,
}

impl State {
    pub fn fetch(&mut self) -> Option<Arc<Fetch>> {
        self.fetch.take_if(|fetch| fetch.is_released());
        self.fetch.clone()
    }

    pub fn was_denied(&self, port: u16, client: IpAddr) -> bool {
        self.denials
            .get(&(port, client))
            .is_some_and(|at| at.elapsed() < DENIAL_TTL)
    }

    pub fn deny(&mut self, port: u16, client: IpAddr) {
        let now = Instant::now();
        self.denials.retain(|_, at| now - *at < DENIAL_TTL);
        if self.denials.len() < MAX_DENIALS {
            self.denials.insert((port, client), now);
        }
    }
}

impl Gate {
    pub(super) fn new(service: &str, gates: &Arc<Gates>) -> Self {
        Self {
            service: service.to_owned(),
            gates: Arc::clone(gates),
            state: Mutex::new(State {
                settings: None,
                fetch: None,
                open: 0,
                held: 0,
                last_used: Instant::now(),
                backends_changed: Instant::now(),
                demand_tasks: DemandTasks::default(),
                outcomes: BTreeMap::new(),
                denials: HashMap::new(),
            }),
            retry: watch::Sender::default(),
            pacer: Pacer::new(),
        }
    }

    /// Replaces the settings. Listeners and the kernel follow at the next [`Proxy::set`](crate::Proxy::set).
    /// Held clients keep their deadlines.
    pub fn configure(&self, settings: Option<Settings>) {
        let mut state = self.state.lock();
        // The idle time starts with the first settings, because the kernel has recorded nothing so far.
        if std::mem::replace(&mut state.settings, settings).is_none() {
            state.last_used = Instant::now();
        }
    }

    /// Makes clients wait for the Service's endpoints. From the next [`Proxy::set`](crate::Proxy::set) on,
    /// the Service's cluster addresses and node ports listen without backends.
    pub fn defer(&self, fetch: Arc<Fetch>) {
        self.state.lock().fetch = Some(fetch);
    }

    /// Returns the request that clients must wait for, if any.
    pub fn fetch(&self) -> Option<Arc<Fetch>> {
        self.state.lock().fetch()
    }

    /// Lets held clients try again. Call it after a balancer of the Service has new backends.
    pub fn backends_changed(&self) {
        self.state.lock().backends_changed = Instant::now();
        self.retry.send_replace(());
    }

    pub(crate) fn holds(&self) -> bool {
        self.state.lock().settings.is_some()
    }

    pub(crate) fn has_held_clients(&self) -> bool {
        self.retry.receiver_count() > 0
    }

    /// Returns the excluded clients, or `None` without settings.
    pub(crate) fn excluded(&self) -> Option<Vec<IpNet>> {
        Some(self.state.lock().settings.as_ref()?.excluded.clone())
    }

    pub(super) fn idle_time(&self) -> Option<Duration> {
        let state = self.state.lock();
        (state.settings.is_some() && state.open == 0).then(|| state.last_used.elapsed())
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        let mut gates = self.gates.by_service.lock();
        // A new gate may have the name already.
        if gates
            .get(&self.service)
            .is_some_and(|gate| gate.strong_count() == 0)
        {
            gates.remove(&self.service);
        }
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Gate").field(&self.service).finish()
    }
}

impl PartialEq for Gate {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Gate {}
