//! Follows all Services and the EndpointSlices of a `selection`, and hands them to the proxy and to DNS as
//! plain values.

mod announce;
mod apply;
mod balancer;
pub(crate) mod cache;
pub(crate) mod claims;
pub(crate) mod convert;
mod failures;
mod foreign;
#[cfg(test)]
mod growth;
mod health;
pub(crate) mod host_network;
mod links;
pub(crate) mod machine;
mod proxy_health;
mod queue;
mod ranges;
pub(crate) mod redirects;
mod retry;
mod selection;
mod sleepers;
pub(crate) mod subscription;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt as _, future::OptionFuture};
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use kube::{
    Api, ResourceExt as _,
    runtime::watcher::{self, Event},
};
use parking_lot::RwLock;
use serde_json::json;
use skiff_netns_proxy::{
    Fetch, PortReport, Proxy,
    dns::Dns,
    namespace_of,
    succession::{self, Loading},
};
use skiff_node_client::readiness::Obstacle;
use skiff_objects::ServiceFacts as _;
use skiff_pod_network::{AddressChanges, HostAddresses};
use skiff_pod_spec::pod;
use skiff_protocol::names::{
    load_balancer::{DISABLED_MARKER, EXCLUDED, SERVED},
    topology::ZONE,
};
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
};
use tracing::warn;

use self::{
    announce::Announcer,
    apply::{AppliedState, Change},
    cache::ServiceCache,
    convert::NodeLocation,
    machine::Machine,
    queue::Queue,
    retry::Retries,
    selection::Selection,
};
pub use self::{
    convert::{client_ranges, owner_of},
    links::ServiceLinks,
};
use crate::{
    context::Context,
    ports::notice,
    sleep::{self, Sleepers},
};

/// The service of the API servers.
const API_SERVICE: &str = "default/kubernetes";

/// The services as last seen, for service links.
#[derive(Debug, Default)]
pub(crate) struct Table {
    services: RwLock<BTreeMap<String, Arc<Service>>>,
    synced: watch::Sender<bool>,
    pub sleepers: Sleepers,
    pub redirects: redirects::Redirects,
    pub host_pods: host_network::Requests,
    pub subscription: subscription::Subscription,
    pub gateway_subscription: subscription::Subscription,
    /// Whether the cluster has Gateways to serve; `None` until the Services have been applied.
    pub has_gateways: watch::Sender<Option<bool>>,
}

impl Table {
    /// Returns the subscriptions, each with whether it gets UDP ports besides the TCP ones.
    fn subscriptions(&self) -> [(&subscription::Subscription, bool); 2] {
        [(&self.subscription, false), (&self.gateway_subscription, true)]
    }

    /// Waits until the HTTP proxy has the endpoints that were published before the first poll.
    pub async fn routes_applied(&self) {
        self.subscription.settled().await;
        self.gateway_subscription.settled().await;
    }

    /// Waits for the first list of Services.
    pub async fn listed(&self) {
        let _ = self.synced.subscribe().wait_for(|synced| *synced).await;
    }

    /// Returns the Services as last seen.
    pub fn all(&self) -> Vec<Arc<Service>> {
        self.services.read().values().cloned().collect()
    }

    /// Returns the Services of a namespace that are wanted, as last seen.
    fn in_namespace(&self, namespace: &str, is_wanted: impl Fn(&Service) -> bool) -> Vec<Arc<Service>> {
        let prefix = format!("{namespace}/");
        let services = self.services.read();
        let own = services
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(&prefix));
        own.map(|(_, service)| service)
            .filter(|service| is_wanted(service))
            .cloned()
            .collect()
    }

    /// Returns the links of `default/kubernetes` and, unless the pod disables them, of the Services in its
    /// namespace. `api` replaces the cluster address of the API server.
    #[expect(clippy::disallowed_fields, reason = "it writes the cluster IP")]
    fn links(&self, pod: &Pod, api: Option<SocketAddr>) -> ServiceLinks {
        let mut of_api = self.services.read().get(API_SERVICE).cloned();
        if let Some((api, service)) = api.zip(of_api.as_mut()) {
            let spec = Arc::make_mut(service).spec.get_or_insert_default();
            spec.cluster_ip = Some(api.ip().to_string());
            for port in spec.ports.iter_mut().flatten() {
                port.port = api.port().into();
            }
        }
        let is_disabled = pod.spec.as_ref().and_then(|spec| spec.enable_service_links) == Some(false);
        let namespace = pod::namespace(pod);
        let own = if is_disabled {
            Vec::new()
        } else {
            self.in_namespace(namespace, |service| {
                (namespace, service.metadata.name.as_deref()) != ("default", Some("kubernetes"))
            })
        };
        ServiceLinks::new(of_api.iter().chain(&own).map(Arc::as_ref))
    }
}

/// Returns the service links of a pod, with an address of the API server that it can reach. Waits for the
/// first list of Services.
pub(crate) async fn links(context: &Context, table: &Table, pod: &Pod) -> ServiceLinks {
    let api = host_network::is_outside(context, pod).then_some(context.node.forwarder);
    table.listed().await;
    table.links(pod, api)
}

/// The consumers of Services.
#[derive(Clone)]
pub(crate) struct Outputs {
    pub proxy: Arc<Proxy>,
    pub dns: Arc<Dns>,
}

/// Watches until the agent stops, and applies Services once `outputs` is set. The receiver resolves after the
/// stop, when this node has released the addresses that another node may take over.
pub(crate) fn start(
    context: Arc<Context>,
    table: Arc<Table>,
    outputs: watch::Receiver<Option<Outputs>>,
) -> oneshot::Receiver<()> {
    let (announcer, announcing) = Announcer::start(Arc::clone(&context));
    let selection = Selection::new(&context, &table);
    context
        .tasks
        .spawn_until_stop(redirects::follow(Arc::clone(&context), Arc::clone(&table)));
    if !context.config.rootless {
        let task = foreign::forward(Arc::clone(&context), Arc::clone(&table));
        context.tasks.spawn_until_stop(task);
    }
    let task = run(
        Arc::clone(&context),
        table,
        outputs,
        announcer,
        selection,
        succession::loading(crate::SERVICES),
        context.node.readiness.require("Services and their endpoints"),
    );
    context.tasks.spawn_essential("services", task);
    announcing
}

/// The changes of one namespace that are applied together.
#[derive(Default)]
struct Batch {
    changes: Vec<Change>,
    /// The requests whose clients wait for these changes.
    arrived: Vec<Arc<Fetch>>,
}

/// The state of the loop that applies Services.
struct ServiceLoop {
    context: Arc<Context>,
    table: Arc<Table>,
    cache: ServiceCache,
    selection: Selection,
    applied: AppliedState,
    names: host_network::Names,
    retries: Retries,
    /// The Services of a list that is not complete yet.
    listing: BTreeMap<String, Arc<Service>>,
    /// The Services that have changed since the last pass.
    dirty: BTreeSet<String>,
    /// Whether the frontends of foreign load balancers may have changed since the last pass.
    has_outdated_frontends: bool,
    queue: Queue,
    /// The tasks that give batches to the proxy. Each returns its namespace and its batch.
    listening: JoinSet<(String, Batch)>,
    /// The namespaces whose first batches are under way; `None` before the first pass.
    starting: Option<BTreeSet<String>>,
    /// Lasts until every Service has been applied once.
    loading: Option<Loading>,
    proxy_health: proxy_health::ProxyHealth,
    ranges: ranges::Ranges,
}

async fn run(
    context: Arc<Context>,
    table: Arc<Table>,
    mut outputs: watch::Receiver<Option<Outputs>>,
    announcer: Announcer,
    selection: Selection,
    loading: Loading,
    first_list: Obstacle,
) {
    let mut first_list = Some(first_list);
    let services: Api<Service> = Api::all(context.node.client.clone());
    let mut services = skiff_node_client::retry::watch_needed(
        services,
        watcher::Config::default(),
        context.node.readiness.clone(),
    );
    let mut own = context.node.object.subscribe();
    own.mark_changed();
    let mut cache = ServiceCache::default();
    cache.location = NodeLocation {
        node: context.node.name.clone(),
        node_port_addresses: context.config.node_port_addresses.clone(),
        published_at: context.config.loopback.published_at,
        balances_localhost: context.config.loopback.balances_localhost,
        server: context.node.local_server(),
        ..NodeLocation::default()
    };
    let applied = AppliedState::new(&context, announcer);
    let addresses = AddressChanges::subscribe()
        .inspect_err(|error| warn!(%error, "this machine's addresses are read only when the Node changes"))
        .ok();
    let ports = Arc::clone(&context.ports);
    let mut state = ServiceLoop {
        context,
        table: Arc::clone(&table),
        cache,
        selection,
        applied,
        names: host_network::Names::default(),
        retries: Retries::default(),
        listing: BTreeMap::new(),
        dirty: BTreeSet::new(),
        has_outdated_frontends: false,
        queue: Queue::default(),
        listening: JoinSet::new(),
        starting: None,
        loading: Some(loading),
        proxy_health: proxy_health::ProxyHealth::default(),
        ranges: ranges::Ranges::default(),
    };
    state.relocate(state.cache.location.clone());
    let mut waiting = true;
    loop {
        let due = state.retries.next();
        let mut finished = None;
        tokio::select! {
            Some(ended) = state.listening.join_next() => match ended {
                Ok(batch) => finished = Some(batch),
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // Only the end of the runtime cancels a task.
                Err(_) => {}
            },
            Some(event) = services.next() => state.observe_service(event),
            update = state.selection.next() => {
                if let Some(update) = update {
                    state.dirty.extend(state.cache.update(update));
                }
            }
            Ok(()) = own.changed() => {
                let Some(node) = own.borrow_and_update().clone() else { continue };
                state.observe_node(&node);
            }
            () = tokio::time::sleep_until(due.unwrap_or_else(tokio::time::Instant::now)), if due.is_some() => {
                state.dirty.extend(state.retries.take_due(tokio::time::Instant::now()));
            }
            Some(()) = OptionFuture::from(addresses.as_ref().map(AddressChanges::changed)) => state.relocate(state.cache.location.clone()),
            () = ports.changed.notified() => {
                let affected = ports.take_affected().into_iter().map(|owner| owner.to_string());
                state.dirty.extend(affected.filter(|name| state.cache.services.contains_key(name)));
            }
            () = table.sleepers.outdated.notified() => state.dirty.extend(table.sleepers.stale()),
            () = state.ranges.changed() => {}
            () = table.host_pods.arrived.notified() => {}
            () = table.subscription.requested.notified() => {}
            () = table.gateway_subscription.requested.notified() => {}
            changed = outputs.changed(), if waiting => waiting = changed.is_ok() && outputs.borrow().is_none(),
        }
        state.update_frontends();
        state
            .selection
            .select(&state.cache, &mut state.dirty, state.names.is_used());
        let has_slices = state.cache.covered.is_some();
        if state.cache.services_listed && has_slices {
            drop(first_list.take());
        }
        if !has_slices || !state.learn_holders() {
            continue;
        }
        let Some(outputs) = outputs.borrow_and_update().clone() else {
            continue;
        };
        let has_changed = finished.is_some();
        if let Some((namespace, batch)) = finished {
            state.finish_batch(&outputs, &namespace, batch).await;
        }
        state.start_batches(&outputs).await;
        state.publish(&outputs, has_changed).await;
    }
}

impl ServiceLoop {
    /// Records an event of the Service watch, and marks the affected Services as dirty.
    fn observe_service(&mut self, mut event: Event<Service>) {
        if self.context.config.aliases.is_some()
            && let Event::Apply(service) | Event::InitApply(service) = &mut event
        {
            convert::reduce_to_node_ports(service);
        }
        match event {
            Event::Init => self.listing.clear(),
            Event::InitApply(service) => {
                self.listing.insert(key(&service), Arc::new(service));
            }
            Event::InitDone => {
                self.dirty.extend(self.cache.services.keys().cloned());
                self.cache.services = std::mem::take(&mut self.listing);
                self.dirty.extend(self.cache.services.keys().cloned());
                self.cache.services_listed = true;
                self.table.services.write().clone_from(&self.cache.services);
                self.table.synced.send_replace(true);
                self.table.redirects.outdate_all();
                self.has_outdated_frontends = true;
            }
            Event::Apply(service) => {
                let key = key(&service);
                let service = Arc::new(service);
                self.table
                    .services
                    .write()
                    .insert(key.clone(), Arc::clone(&service));
                self.note_addresses(&service);
                if let Some(old) = self.cache.services.insert(key.clone(), service) {
                    self.note_addresses(&old);
                }
                self.dirty.insert(key);
            }
            Event::Delete(service) => {
                let key = key(&service);
                self.table.services.write().remove(&key);
                if let Some(old) = self.cache.services.remove(&key) {
                    self.note_addresses(&old);
                }
                self.dirty.insert(key);
            }
        }
        let (namespace, name) = DISABLED_MARKER;
        let is_balancer_disabled = self.cache.services.contains_key(&format!("{namespace}/{name}"));
        if is_balancer_disabled != self.cache.location.is_balancer_disabled {
            self.relocate(NodeLocation {
                is_balancer_disabled,
                ..self.cache.location.clone()
            });
        }
    }

    /// Notes the outside addresses of a Service that is or was as given.
    fn note_addresses(&mut self, service: &Service) {
        self.table.redirects.note_service(service);
        self.has_outdated_frontends |= foreign::has_addresses(service, &self.cache.location);
    }

    fn update_frontends(&mut self) {
        if self.cache.services_listed && std::mem::take(&mut self.has_outdated_frontends) {
            let services = self.cache.services.values().map(Arc::as_ref);
            let frontends = foreign::frontends(services, &self.cache.location);
            self.table.redirects.set_frontends(frontends);
        }
    }

    /// Records a change of this node's Node.
    fn observe_node(&mut self, node: &Node) {
        self.relocate(NodeLocation {
            zone: node.labels().get(ZONE).cloned(),
            is_excluded: node.labels().contains_key(EXCLUDED),
            listed: notice::listed_addresses(node),
            ..self.cache.location.clone()
        });
    }

    /// Sets the node's location, with the addresses that it has now. A new location makes all Services dirty.
    fn relocate(&mut self, mut location: NodeLocation) {
        location.host_ips = self.context.node.host_ips();
        match Machine::read() {
            Ok(machine) => location.machine = machine,
            Err(error) => {
                warn!(%error, "failed to list this machine's addresses; Services keep the previous ones")
            }
        }
        if self.cache.location != location {
            self.cache.location = location;
            self.has_outdated_frontends = true;
            self.dirty.extend(self.cache.services.keys().cloned());
        }
    }

    /// Returns whether the table of ports knows who held them under the previous agent. If that agent left no
    /// record, they are inferred from the Node and the Services, once both are known.
    fn learn_holders(&self) -> bool {
        let ports = &self.context.ports;
        let cache = &self.cache;
        if ports.knows_holders() {
            return true;
        }
        let node = match self.context.node.object.borrow().clone() {
            Some(node) if cache.services_listed => node,
            _ => return false,
        };
        let mut presumed = Vec::new();
        if node.annotations().contains_key(SERVED) {
            for (name, service) in &cache.services {
                presumed.push((name.as_str(), claims::presumed(service, &cache.location)));
            }
        }
        ports.infer_holders(&node, presumed.into_iter());
        true
    }

    /// Queues the dirty Services, and starts a batch for each namespace that has none under way. A batch is
    /// applied to DNS and to the subscribers at once, and to the proxy by a task.
    async fn start_batches(&mut self, outputs: &Outputs) {
        let context = &self.context;
        let table = &self.table;
        let is_first = self.starting.is_none();
        let mut dirty = std::mem::take(&mut self.dirty);
        if let Some(network) = context.network_now() {
            self.ranges
                .update(context, &network, &self.cache, &mut dirty)
                .await;
        }
        for name in &dirty {
            self.queue.push(name);
            let service = self.cache.services.get(name);
            let addresses = service.map_or(Vec::new(), |service| service.cluster_ips());
            outputs.proxy.assign_addresses(name, addresses);
        }
        if !is_first && !dirty.is_empty() {
            for name in &dirty {
                claims::release_returned(&context.ports, &self.cache, name);
            }
            context.ports.close_revoked(&outputs.proxy).await;
        }
        // The first pass takes all Services, because their order decides who gets a port.
        let names = if is_first {
            self.queue.start_all()
        } else {
            self.queue.start(|name| self.cache.size_of(name))
        };
        let mut batches: BTreeMap<String, Batch> = BTreeMap::new();
        for name in &names {
            let arrived = self.selection.prepare(&mut self.cache, &outputs.proxy, name);
            let batch = batches.entry(namespace_of(name).to_owned()).or_default();
            batch.arrived.extend(arrived);
            let service = self.cache.services.get(name).map(Arc::as_ref);
            table
                .sleepers
                .prepare(&outputs.proxy, name, service, &self.cache.slices_of(name));
        }
        for (subscription, has_udp) in table.subscriptions() {
            subscription.publish(&self.cache, &names, has_udp, &outputs.proxy);
        }
        if is_first {
            // All records are replaced at once, because a name that is briefly missing would be reported as
            // nonexistent.
            outputs.dns.replace(self.cache.records());
            outputs.dns.set_address_fetcher(self.selection.address_fetcher());
            self.starting = Some(batches.keys().cloned().collect());
        }
        // DNS does not wait for a Service's turn, because its reverse lookups span all namespaces.
        for name in dirty.difference(&names) {
            outputs.dns.set(name, self.cache.record(name));
        }
        if is_first || !names.is_empty() {
            if let Some(network) = context.network_now() {
                let mut addresses = self.cache.balancer_addresses();
                context.service_addresses.send_replace(Some(addresses.clone()));
                addresses.extend(self.cache.location.machine.addresses());
                network
                    .set_host_addresses(HostAddresses::Services, addresses)
                    .await;
            }
            for change in self.applied.plan(context, &self.cache, names, outputs).await {
                let namespace = namespace_of(&change.outcome.name).to_owned();
                batches.entry(namespace).or_default().changes.push(change);
            }
        }
        self.selection.release_addresses(&self.cache);
        for (namespace, mut batch) in batches {
            let ports = Arc::clone(&context.ports);
            let proxy = Arc::clone(&outputs.proxy);
            let location = self.cache.location.clone();
            self.listening.spawn(async move {
                for change in &mut batch.changes {
                    change.listen(&ports, &proxy, &location).await;
                }
                (namespace, batch)
            });
        }
    }

    /// Records that the proxy has the batch of a namespace.
    async fn finish_batch(&mut self, outputs: &Outputs, namespace: &str, batch: Batch) {
        for change in batch.changes {
            let name = change.outcome.name.clone();
            let slices = Vec::from_iter(change.slices.iter().map(Arc::as_ref));
            self.table.sleepers.note_applied(&name, &slices);
            let is_listening = self
                .applied
                .finish(&self.context, &self.cache.location, change)
                .await;
            self.retries
                .record(&name, is_listening, tokio::time::Instant::now());
        }
        // The spare addresses that turned out to be other programs' have been released.
        self.context.ports.commit(&outputs.proxy).await;
        self.selection.release(batch.arrived);
        self.queue.finish(namespace);
        if let Some(starting) = &mut self.starting {
            starting.remove(namespace);
        }
    }

    /// Publishes the facts that follow from all Services together, once each has been applied. `has_changed`
    /// says whether a batch has been finished since the last call.
    async fn publish(&mut self, outputs: &Outputs, has_changed: bool) {
        if !self.starting.as_ref().is_some_and(BTreeSet::is_empty) {
            return;
        }
        let context = &self.context;
        let table = &self.table;
        let changed = has_changed || self.loading.is_some();
        self.applied.publish_notice(context, &self.cache.location);
        if changed {
            self.applied.publish_balancers(context, &self.cache.location);
            self.proxy_health.note_update(context).await;
            let (namespace, name) = skiff_protocol::gateway::MARKER_SERVICE;
            let has_gateways = self.cache.services.contains_key(&format!("{namespace}/{name}"));
            table
                .has_gateways
                .send_if_modified(|known| known.replace(has_gateways) != *known);
        }
        let records = || self.cache.has_all_names().then(|| self.cache.records());
        self.names
            .update(context, &table.host_pods, &outputs.dns, changed, records)
            .await;
        if let Some(loading) = self.loading.take() {
            let proxy = Arc::clone(&outputs.proxy);
            context.tasks.spawn(async move { proxy.close_unwanted().await });
            if let Some(translation) = context.network_now().and_then(|network| network.translation()) {
                translation.complete().await;
            }
            drop(loading);
        }
    }
}

/// Returns a port's traffic as `skiff services` reads it. Times are in microseconds.
pub(crate) fn report(table: &Table, port: &PortReport) -> serde_json::Value {
    let service = table.services.read().get(&port.service).cloned();
    let micros = |time: Option<Duration>| time.map(|time| time.as_micros() as u64);
    let backends = port.backends.iter().map(|backend| {
        json!({
            "address": backend.address, "connections": backend.connections, "inFlight": backend.in_flight,
            "failures": backend.failures, "failing": backend.failing,
        })
    });
    json!({
        "service": port.service, "port": port.port, "protocol": port.protocol, "connections": port.connections,
        "inFlight": port.in_flight, "failures": port.failures, "retries": port.retries, "received": port.received,
        "sent": port.sent, "connectP50": micros(port.connect_p50), "connectP99": micros(port.connect_p99),
        "backends": backends.collect::<Vec<_>>(), "sleep": service.as_deref().and_then(sleep::state),
    })
}

fn key(service: &Service) -> String {
    format!(
        "{}/{}",
        service.metadata.namespace.as_deref().unwrap_or("default"),
        service.name_any()
    )
}
