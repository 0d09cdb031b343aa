//! An HTTP reverse proxy, configured with plain values and independent of Kubernetes types.
//!
//! A [`Proxy`] holds routes, backends and counters, and a [`Server`] runs it on listeners. The path of a request is in
//! `forward.rs`:
//!
//! ```text
//! server ─► client ─► forward ─► exchange ─► pool ─► Connector
//! accept    TLS,      route,     balance,    keep-alive
//!           timeouts  rewrite    retry
//! ```

mod admission;
mod body;
mod client;
mod config;
mod exchange;
mod forward;
mod group;
mod headers;
mod path;
mod pool;
mod refusal;
mod report;
mod router;
mod server;
mod socket;
mod stats;
mod table;
mod tls;

use std::{
    collections::HashMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use admission::Admission;
use arc_swap::ArcSwap;
pub use config::{Config, Connector, Timeouts};
use group::Group;
use parking_lot::Mutex;
pub use report::RouteReport;
use router::Router;
pub use server::{Listener, Server};
use skiff_netns_proxy::{accept::ShedCounter, exposition::Exposition};
pub use table::{BackendGroup, BackendProtocol, Host, PathMatch, Route, RouteTable};
pub use tls::{Certificate, CertificateError};

/// The configuration and counters of a reverse proxy. Clones share them. It has no thread or timer of its own.
///
/// Updates apply to the next request, also on open connections, and never disturb a request in flight.
#[derive(Clone)]
pub struct Proxy(Arc<Shared>);

struct Shared {
    config: Config,
    connector: Arc<dyn Connector>,
    router: Arc<ArcSwap<Router>>,
    /// Also serializes updates. Requests never take this lock.
    groups: Mutex<Groups>,
    unrouted: AtomicU64,
    shed: ShedCounter,
    admission: Admission,
}

/// Backend groups by name. A name in both maps is the same group, whichever side named it first.
#[derive(Default)]
struct Groups {
    configured: HashMap<String, Arc<Group>>,
    routed: HashMap<String, Arc<Group>>,
}

impl Groups {
    fn get_or_new(&self, name: &str) -> Arc<Group> {
        let known = self.configured.get(name).or_else(|| self.routed.get(name));
        known.cloned().unwrap_or_default()
    }
}

impl Proxy {
    /// Creates a proxy without routes.
    pub fn new(config: Config, connector: Arc<dyn Connector>) -> Self {
        Self(Arc::new(Shared {
            admission: Admission::new(config.budget),
            config,
            connector,
            router: Arc::default(),
            groups: Mutex::default(),
            unrouted: AtomicU64::new(0),
            shed: ShedCounter::new(
                "skiff_ingress_connections_shed_total",
                "Connections reset for lack of file descriptors, or of a share of them",
            ),
        }))
    }

    /// Replaces all routes and certificates. Unchanged routes keep their counters.
    pub fn set_table(&self, table: RouteTable) {
        let mut groups = self.0.groups.lock();
        let mut routed = HashMap::new();
        let router = Router::new(table, &self.0.router.load(), |name| {
            Arc::clone(
                routed
                    .entry(name.to_owned())
                    .or_insert_with(|| groups.get_or_new(name)),
            )
        });
        groups.routed = routed;
        self.0.router.store(Arc::new(router));
    }

    /// Adds or replaces a backend group. Backends that stay keep their pooled connections.
    pub fn set_backends(&self, name: &str, backends: BackendGroup) {
        let mut groups = self.0.groups.lock();
        let group = groups.get_or_new(name);
        group.set(&backends);
        groups.configured.insert(name.to_owned(), group);
    }

    /// Removes a backend group. Its routes answer 503.
    pub fn remove_backends(&self, name: &str) {
        self.retain_backends(|other| other != name);
    }

    /// Removes the backend groups whose name `keep` rejects.
    pub fn retain_backends(&self, keep: impl Fn(&str) -> bool) {
        for (_, group) in self.0.groups.lock().configured.extract_if(|name, _| !keep(name)) {
            group.set(&BackendGroup::default());
        }
    }

    /// Starts threads that serve `listeners`.
    ///
    /// # Errors
    /// If threads or file descriptors have run out.
    pub fn serve(&self, listeners: Vec<Listener>) -> io::Result<Server> {
        Server::start(&self.0, listeners)
    }

    /// Returns the traffic of each route in table order, without routes that lost a conflict.
    pub fn report(&self) -> Vec<RouteReport> {
        self.map_routes(|route, counters| RouteReport::new(route, &counters))
    }

    /// Returns the metrics of all routes, and of shed and evicted connections.
    pub fn metrics(&self) -> Exposition {
        let routes = self.map_routes(|route, counters| (report::labels(route), counters));
        let mut metrics = report::metrics(&routes, self.0.unrouted.load(Relaxed));
        metrics.append(self.0.shed.metrics());
        metrics.append(self.0.admission.evicted.metrics());
        metrics
    }

    fn map_routes<T>(&self, convert: impl Fn(&Route, stats::Counters) -> T) -> Vec<T> {
        let (router, now) = (self.0.router.load(), Instant::now());
        let targets = router.targets.iter();
        targets
            .map(|target| convert(&target.route, target.stats.snapshot(now)))
            .collect()
    }
}
