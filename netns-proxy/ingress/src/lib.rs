//! A reverse proxy for HTTP, TLS and TCP, configured with plain values (`model/`) and independent of
//! Kubernetes types.
//!
//! A [`Proxy`] holds routes, backends and counters, and a [`Server`] runs it on listeners. The path of a
//! request is in `request/mod.rs`:
//!
//! ```text
//! downstream ──► routing ────► request ─────────► backend ─────────► Connector
//! accept, TLS    host, path    guards, filters    balance, pool
//! ```
//!
//! Terms of this crate:
//! - *Target*: a route together with its backend groups and counters.
//! - *Tenant*: the namespaces whose routes on one host compete by path; see [`Tenancy`].
//! - *Guards*: the access rules of a route.
//! - *Exchange*: a routed request, until its response has ended.
//! - *Hold*: the wait of a request for a sleeping Service to wake.
//! - *Monitor*: a request, such as an uptime check, that does not keep a Service awake.
//! - *Successor*: the process that takes over the listeners during a [drain](Proxy::drain).

mod access_log;
mod backend;
mod buffer;
mod config;
mod downstream;
mod fault;
mod headers;
mod htpasswd;
mod keepalive;
mod model;
mod path;
mod peer;
mod refusal;
mod report;
mod request;
mod routing;
mod stats;
mod tls;

use std::{
    collections::HashSet,
    io,
    net::TcpListener,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use parking_lot::Mutex;
use skiff_netns_proxy::{accept::ShedCounter, exposition::Exposition};
use tracing::warn;

use self::{
    access_log::AccessLog,
    buffer::Disk,
    downstream::{Admission, Memory, Servers},
    report::RouteLabels,
    request::RateLimiter,
    routing::{HostMatching, Ports, Registry},
};
pub use self::{
    config::{Challenges, Config, Connector, DiskFloor, DiskSpace, Reach, Timeouts},
    downstream::Server,
    fault::{Fault, FaultSink},
    htpasswd::Passwords,
    model::*,
    report::RouteReport,
    routing::Table,
    tls::{
        BackendTls, BackendTlsOptions, Certificate, CertificateError, ClientValidation, Roots, SubjectName,
    },
};

/// The configuration and counters of a reverse proxy. Clones share them. Only a [`Server`] or an access log
/// gives it threads.
///
/// Updates apply to the next request, also on open connections, and never disturb a request in flight.
#[derive(Clone)]
pub struct Proxy(Arc<Shared>);

struct Shared {
    config: Config,
    connector: Arc<dyn Connector>,
    ports: Ports,
    registry: Arc<Mutex<Registry>>,
    servers: Servers,
    challenges: OnceLock<Arc<dyn Challenges>>,
    faults: OnceLock<Arc<dyn FaultSink>>,
    rate_limiter: RateLimiter,
    access_log: Option<AccessLog>,
    unrouted: AtomicU64,
    shed: ShedCounter,
    admission: Admission,
    memory: Memory,
    disk: Arc<Disk>,
}

impl Proxy {
    /// Creates a proxy without routes.
    pub fn new(config: Config, connector: Arc<dyn Connector>) -> Self {
        let registry = Arc::default();
        let start_log = |path| {
            AccessLog::start(path)
                .inspect_err(|error| warn!(%error, "cannot start the access log"))
                .ok()
        };
        Self(Arc::new(Shared {
            admission: Admission::new(config.budget),
            memory: Memory::new(config.memory),
            disk: Disk::new(&config),
            access_log: config.access_log.clone().and_then(start_log),
            config,
            connector,
            ports: Ports::new(Table::new(&registry, HostMatching::Ingress)),
            registry,
            servers: Servers::default(),
            challenges: OnceLock::new(),
            faults: OnceLock::new(),
            rate_limiter: RateLimiter::default(),
            unrouted: AtomicU64::new(0),
            shed: ShedCounter::new(
                "skiff_ingress_connections_shed_total",
                "Connections reset for lack of file descriptors, or of a share of them",
            ),
        }))
    }

    /// Replaces the Ingress table, as [`Table::set`] does.
    pub fn set_table(&self, table: RouteTable) {
        self.0.ports.set_ingress(table);
    }

    /// Sets where the Ingress table is served. A connection to a port with neither that nor a site is reset.
    pub fn set_ingress_ports(&self, ports: IngressPorts) {
        self.0.ports.ingress_ports.store(Arc::new(ports));
    }

    /// Returns an empty table for a [`SiteListener`].
    pub fn new_table(&self) -> Table {
        Table::new(&self.0.registry, HostMatching::Gateway)
    }

    /// Replaces all sites.
    pub fn set_sites(&self, sites: Vec<Site>) {
        self.0.ports.set_sites(sites);
    }

    /// Adds or replaces a backend group, and touches no table. Backends that stay keep their pooled
    /// connections.
    pub fn set_backends(&self, name: &str, backends: BackendGroup) {
        self.set_backends_with(name, backends, Reach::Own);
    }

    /// Adds or replaces a backend group as [`Self::set_backends`] does, but with any [`Reach`].
    pub fn set_backends_with(&self, name: &str, backends: BackendGroup, reach: Reach) {
        self.0.registry.lock().set_backends(name, &backends, reach);
    }

    /// Removes a backend group. Its routes answer 503.
    pub fn remove_backends(&self, name: &str) {
        self.0.registry.lock().remove_backends(name);
    }

    /// Sets the source of answers to ACME challenges. Only the first call counts.
    pub fn set_challenges(&self, challenges: Arc<dyn Challenges>) {
        self.0.challenges.get_or_init(|| challenges);
    }

    /// Sets the receiver of the reasons for 502 responses. Only the first call counts.
    pub fn set_fault_sink(&self, sink: Arc<dyn FaultSink>) {
        self.0.faults.get_or_init(|| sink);
    }

    /// Accepts connections on `listeners`. All servers share one set of threads, which ends with the last of
    /// them.
    ///
    /// # Errors
    /// If threads or file descriptors have run out.
    pub fn serve(&self, listeners: Vec<TcpListener>) -> io::Result<Server> {
        Server::start(&self.0, listeners)
    }

    /// Lets the running servers outlive their [`Server`] values, until a [drain](Self::drain).
    pub fn detach(&self) {
        self.0.servers.detach();
    }

    /// Leaves the listeners to another process, moves clients there between requests, and returns when no
    /// connection is left.
    pub async fn drain(&self) {
        self.0.servers.drain().await;
    }

    /// Returns the traffic of each route to each of its Services, without routes that lost a conflict.
    pub fn report(&self) -> Vec<RouteReport> {
        self.map_series(|labels, counters| RouteReport::new(labels, &counters))
    }

    /// Returns the metrics of all routes, of shed and evicted connections, and of the clients' memory.
    pub fn metrics(&self) -> Exposition {
        let routes = report::bounded_series(self.map_series(|labels, counters| (labels, counters)));
        let mut metrics = report::metrics(&routes, self.0.unrouted.load(Relaxed));
        metrics.append(self.0.shed.metrics());
        metrics.append(self.0.admission.evicted.metrics());
        metrics.append(self.0.memory.refused.metrics());
        metrics.gauge(
            "skiff_ingress_memory_bytes",
            "Memory that requests in progress and unread responses hold",
            self.0.memory.held() as u64,
        );
        metrics.gauge(
            "skiff_ingress_buffered_bytes",
            "Disk space that buffered request bodies hold",
            self.0.disk.held(),
        );
        if let Some(log) = &self.0.access_log {
            metrics.counter(
                "skiff_ingress_access_log_lost_total",
                "Lines that could not be written",
                log.lost.load(Relaxed),
            );
        }
        metrics
    }

    fn map_series<T>(&self, convert: impl Fn(RouteLabels, stats::Counters) -> T) -> Vec<T> {
        let targets = self.0.ports.targets();
        let now = Instant::now();
        let mut seen = HashSet::new();
        let series = targets
            .iter()
            .flat_map(|target| RouteLabels::for_route(&target.route).zip(&target.stats));
        series
            .filter(|(_, stats)| seen.insert(Arc::as_ptr(stats)))
            .map(|(labels, stats)| convert(labels, stats.snapshot(now)))
            .collect()
    }
}
