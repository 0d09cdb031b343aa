//! Load balancers without a cloud provider. A Service of type LoadBalancer gets an address from the [`Pool`],
//! which the agents announce, or without a pool the addresses of the nodes. The nodes' proxies listen there
//! on the Service's own ports.
//!
//! A Service with a `loadBalancerClass` belongs to another controller. Without a pool, only nodes with an
//! endpoint are listed when other nodes would not forward to one: with `externalTrafficPolicy: Local`, and
//! for host-network pods that use the Service's port. Agents annotate their Nodes with what they can listen
//! on. A Node without the annotations, such as the simulated node, is assumed to serve everything.
//!
//! The pool of a kind cluster is served by its switch. There the controller also leaves a Service without a
//! class to another one that writes its status (`yielding`).
//!
//! With `--disable servicelb` it takes its addresses back, and then leaves all Services to other controllers
//! (`disabled`).
//!
//! The controller also reports the `externalIPs` that no node has, for Services of every type.

mod disabled;
#[cfg(test)]
mod histories;
mod missing;
mod pool;
mod sharing;
mod status;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod warning_tests;
mod yielding;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::{
    core::v1::{Node, NodeAddress, Service},
    discovery::v1::EndpointSlice,
};
use parking_lot::Mutex;
use skiff_objects::{Conditions as _, NodeFacts as _, ServiceFacts as _};
use skiff_protocol::names::{
    endpoint_slice::SERVICE_NAME,
    load_balancer::{EXCLUDED, LOCAL_ADDRESSES, LOOPBACK_ADDRESS, LOWEST_PORT, SERVED},
};
use skiff_resources::gaps::{self, Handling};

use crate::{
    Config,
    machinery::{self, Client, Key, Object, Outcome, Queue, Severity, Wait, Worker},
};
pub use pool::{Network, Pool, PoolError, Refusal, address as pool_address};
use sharing::Allocation;
use status::{has_condition, set_conditions, set_ingress};

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    is_enabled: bool,
    handover: disabled::Handover,
    pool: Option<Pool>,
    choices: Mutex<Choices>,
}

/// The allocations that running reconciles have made, and which the cache may not show yet.
#[derive(Default)]
struct Choices {
    addresses: BTreeMap<Key, Allocation>,
    /// The Services that may have been refused an address or a port because of `addresses`. They try again if
    /// one of those is not written.
    refused: BTreeSet<Key>,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let all = || {
            let mut keys = self.client.caches.services.keys();
            keys.push(disabled::marker_key());
            keys
        };
        let reconcile = |key| async move {
            let outcome = self.reconcile(&key).await;
            self.end_choice(&key);
            outcome
        };
        worker.process(&self.queue, 4, all, reconcile).await;
    }
}

impl Controller {
    pub fn new(client: Client, config: &Config) -> Self {
        let pool = config.load_balancer_pool.clone();
        let queue: Arc<Queue<Key>> = Arc::new(Queue::default());
        let caches = &client.caches;
        let q = queue.clone();
        let has_pool = pool.is_some();
        // `dependents` holds the Services whose status depends on the Nodes: those with `externalIPs`, and
        // the load balancers that have no address of a pool.
        let dependents: Arc<Mutex<BTreeSet<Key>>> = Arc::default();
        let keys = dependents.clone();
        caches.listen::<Service>(move |caches, old, new| {
            if new.or(old).is_some_and(|service| disabled::is_marker(service)) {
                q.add(disabled::marker_key());
            }
            let ours = |service: &&Arc<Service>| is_ours(service);
            let followed = |service: &&Arc<Service>| is_followed(service);
            if let Some(service) = new.filter(followed).or(old.filter(followed)) {
                // The cached Service decides, not `new`, because the listeners of two changes may run out of
                // order.
                let key = service.key();
                let mut keys = keys.lock();
                let depends = |now: Arc<Service>| {
                    is_ours(&now) && !(has_pool && pool::address(&now).is_some())
                        || !missing::external_ips(&now).is_empty()
                };
                if caches.services.get_key(&key).is_some_and(depends) {
                    keys.insert(key);
                } else {
                    keys.remove(&key);
                }
            }
            if let Some(service) = new.filter(followed) {
                q.add(service.key());
            }
            let address =
                |service: Option<&Arc<Service>>| service.filter(ours).and_then(|s| pool::address(s));
            let is_freed = address(old).is_some() && address(old) != address(new);
            let shares = [old, new]
                .into_iter()
                .flatten()
                .any(|s| sharing::key(s).is_some());
            let has_new_inputs = shares && old.map(sharing_inputs) != new.map(sharing_inputs);
            if !has_pool || !(is_freed || has_new_inputs) {
                return;
            }
            keys.lock().iter().for_each(|key| q.add(key.clone()));
            if let Some(shared) = address(old) {
                let all = caches.services.all();
                let sharers = all.iter().filter(|other| address(Some(other)) == Some(shared));
                sharers.for_each(|other| q.add(other.key()));
            }
        });
        let q = queue.clone();
        caches.nodes.listen(move |old, new| {
            if old.map(|n| node_inputs(n)) != new.map(|n| node_inputs(n)) {
                dependents.lock().iter().for_each(|key| q.add(key.clone()));
            }
        });
        if has_pool {
            let q = queue.clone();
            caches.listen::<Node>(move |caches, old, new| {
                let affected = missing::affected(old, new, || caches.nodes.all());
                if affected.is_empty() {
                    return;
                }
                for service in caches.services.all() {
                    if pool::address(&service).is_some_and(|address| affected.contains(&address)) {
                        q.add(service.key());
                    }
                }
            });
        }
        let q = queue.clone();
        caches.listen::<EndpointSlice>(move |caches, old, new| {
            for slice in [old, new].into_iter().flatten() {
                let service = slice
                    .labels()
                    .get(SERVICE_NAME)
                    .and_then(|name| caches.services.get(slice.namespace(), name));
                if let Some(service) = service.filter(|s| is_ours(s)) {
                    q.add(service.key());
                }
            }
        });
        Self {
            client,
            queue,
            is_enabled: config.has_load_balancer,
            handover: disabled::Handover::default(),
            pool,
            choices: Mutex::default(),
        }
    }

    async fn reconcile(&self, key: &Key) -> Outcome {
        if *key == disabled::marker_key() {
            return disabled::reconcile_marker(&self.client, &self.handover, self.is_enabled).await;
        }
        let caches = &self.client.caches;
        let Some(service) = caches.services.get_key(key) else {
            return Ok(None);
        };
        let holds_pool_address = self.pool.is_some() && pool::address(&service).is_some();
        if self.is_enabled && service.is_terminating() && !holds_pool_address || !is_followed(&service) {
            return Ok(None);
        }
        let now = self.client.time();
        let mut status = service.status.clone().unwrap_or_default();
        let mut findings = Vec::new();
        let mut wait = None;
        match &self.pool {
            // If the Service was a LoadBalancer, the API server cleared its address when the type changed.
            _ if !is_ours(&service) => {}
            _ if !self.is_enabled => {
                wait = disabled::withdraw(&self.client, &self.handover, &service, &mut status)
            }
            Some(pool) if let Some(network) = pool.network() => {
                if yielding::is_managed_elsewhere(&service, network) {
                    findings.push(status::managed_elsewhere(&service, &now));
                } else {
                    let choice = self.choose(pool, &service);
                    findings = status::findings(&service, &choice, false, &now);
                    // MetalLB keeps an address of its own pool, and rewrites the other fields of the entry.
                    let address = choice.ok().map(|allocation| allocation.address);
                    if address != pool::address(&service) {
                        let entries = address.iter().map(|address| status::ingress(address.to_string()));
                        set_ingress(&mut status, entries.collect());
                    }
                }
            }
            Some(pool) => {
                let nodes = caches.nodes.all();
                let choice = match privileged_port(&service, &nodes) {
                    Some(port) if pool::address(&service).is_none() => Err(Refusal::PrivilegedPort(port)),
                    _ => self.choose(pool, &service),
                };
                let is_unreachable = choice
                    .as_ref()
                    .is_ok_and(|allocation| missing::is_unreachable(allocation.address, &nodes));
                findings = status::findings(&service, &choice, is_unreachable, &now);
                set_ingress(&mut status, choice.iter().map(status::pool_ingress).collect());
            }
            None => {
                let slices = caches.endpoint_slices.labelled(service.namespace(), |labels| {
                    labels
                        .get(SERVICE_NAME)
                        .is_some_and(|name| name == service.name())
                });
                let nodes = caches.nodes.all();
                let addresses = addresses_of_nodes(&service, &nodes, &slices);
                if addresses.is_empty() {
                    wait = Some(wait_for_node(&service, &nodes));
                }
                set_ingress(&mut status, addresses.into_iter().map(status::ingress).collect());
            }
        }
        self.client.note_wait(&self.queue, key, &*service, wait);
        if self.is_enabled {
            self.report_ignored_restriction(&service);
        }
        if let Some(address) = missing::external_ip(&service, || caches.nodes.all()) {
            status::add_missing_external_ip(&mut findings, &service, address, &now);
        }
        for finding in findings.iter().filter(|finding| finding.is_due(&service, &now)) {
            let message = finding.condition.message.clone();
            self.client
                .event(&*service, finding.severity, finding.event_reason, message);
        }
        set_conditions(&mut status, findings);
        if service.status.as_ref() == Some(&status) {
            return Ok(None);
        }
        let mut new = (*service).clone();
        new.status = Some(status);
        self.client.patch(&*service, &new, "status").await?;
        Ok(None)
    }

    /// Warns of an annotation that the API refuses now, on a Service that an earlier release stored.
    fn report_ignored_restriction(&self, service: &Service) {
        let Some(resource) = skiff_resources::find_kind("v1", "Service") else {
            return;
        };
        if service.annotations().is_empty() {
            return;
        }
        let found = gaps::find(resource, &serde_json::json!(service), None);
        if let Some(refused) = found.iter().find(|gap| gap.handling == Handling::Refused) {
            let message = format!("{}: {}", refused.field, refused.message);
            self.client
                .event(service, Severity::Warning, "RestrictionIgnored", message);
        }
    }

    /// Chooses an address that fits with those that other Services have or are being given.
    fn choose(&self, pool: &Pool, service: &Arc<Service>) -> Result<Allocation, Refusal> {
        // A write enters the cache before its choice ends, so under this lock each address is in the cache or
        // in `choices`.
        let mut choices = self.choices.lock();
        let all = self.client.caches.services.all();
        let now = self.client.time().0;
        let choice = pool.choose_beside(service, &all, &choices.addresses, now);
        let may_be_in_the_way = |other: &Allocation| match &choice {
            Ok(own) => own.address == other.address && own.refused_ports().any(|port| other.holds(&port)),
            Err(_) => true,
        };
        if choices.addresses.values().any(may_be_in_the_way) {
            choices.refused.insert(service.key());
        }
        if let Ok(allocation) = &choice {
            choices.addresses.insert(service.key(), allocation.clone());
        }
        choice
    }

    /// Forgets the address that a reconcile has chosen, once its write has succeeded or failed.
    fn end_choice(&self, key: &Key) {
        let mut choices = self.choices.lock();
        let Some(chosen) = choices.addresses.remove(key) else {
            return;
        };
        let service = self.client.caches.services.get_key(key);
        let written = service.and_then(|service| Allocation::from_status(&service, chosen.since));
        let is_written = |written: Allocation| {
            written.address == chosen.address
                && written.ports.unwrap_or_default() == chosen.ports.unwrap_or_default()
        };
        if !written.is_some_and(is_written) {
            for refused in std::mem::take(&mut choices.refused) {
                self.queue.add(refused);
            }
        } else if choices.addresses.is_empty() {
            choices.refused.clear();
        }
    }
}

/// Everything about a Service that decides who may share its address, and with which ports.
fn sharing_inputs(service: &Arc<Service>) -> impl PartialEq + '_ {
    let allocation = Allocation::from_status(service, jiff::Timestamp::UNIX_EPOCH);
    let held = allocation.map(|allocation| (allocation.address, allocation.is_guest, allocation.ports));
    (&service.spec, service.annotations(), held)
}

fn is_ours(service: &Service) -> bool {
    service.is_load_balancer() && service.spec.iter().all(|spec| spec.load_balancer_class.is_none())
}

/// Whether this controller has something to write into a Service's status, or to remove from it.
fn is_followed(service: &Service) -> bool {
    is_ours(service) || has_condition(service) || !missing::external_ips(service).is_empty()
}

/// Whether external clients reach only the endpoints on the node that they connect to.
fn is_local(service: &Service) -> bool {
    service
        .spec
        .as_ref()
        .and_then(|s| s.external_traffic_policy.as_deref())
        == Some("Local")
}

/// Whether host-network endpoints listen on a port of the Service. The proxies of all nodes then leave that
/// port to them.
fn is_on_hosts(service: &Service, nodes: &[Arc<Node>], slices: &[Arc<EndpointSlice>]) -> bool {
    let ports = || service.spec.iter().flat_map(|s| s.ports.iter().flatten());
    let hosts: BTreeSet<&str> = nodes
        .iter()
        .flat_map(|n| listed(n))
        .map(|a| &*a.address)
        .collect();
    slices.iter().any(|slice| {
        let mut targets = slice.ports.iter().flatten();
        let mut endpoints = slice.endpoints.iter().flatten();
        targets.any(|target| {
            let name = target.name.as_deref().unwrap_or_default();
            ports().any(|p| p.name.as_deref().unwrap_or_default() == name && Some(p.port) == target.port)
        }) && endpoints.any(|e| e.addresses.iter().any(|ip| hosts.contains(&**ip)))
    })
}

/// All addresses of a node.
fn listed(node: &Node) -> &[NodeAddress] {
    let status = node.status.as_ref();
    status.and_then(|s| s.addresses.as_deref()).unwrap_or_default()
}

/// Returns a node's addresses for external clients; empty for an excluded node. External addresses take
/// precedence over internal ones.
pub(crate) fn addresses(node: &Node) -> Vec<&str> {
    if !node.is_ready() || node.is_terminating() || node.labels().contains_key(EXCLUDED) {
        return Vec::new();
    }
    let external = Vec::from_iter(node.node_addresses("ExternalIP"));
    if external.is_empty() {
        node.node_addresses("InternalIP").collect()
    } else {
        external
    }
}

/// Returns the addresses at which a node serves load balancers. A node that stays off the network has one on
/// loopback.
fn balancer_addresses(node: &Node) -> Vec<&str> {
    let is_loopback = |text: &&String| text.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
    let usual = addresses(node);
    match node.annotations().get(LOOPBACK_ADDRESS).filter(is_loopback) {
        Some(address) if !usual.is_empty() => vec![address],
        _ => usual,
    }
}

/// Everything about a node that decides which services get its addresses, or are reached at its machine.
fn node_inputs(node: &Node) -> (bool, Vec<&str>, [Option<&String>; 4]) {
    (
        node.is_ready(),
        addresses(node),
        [SERVED, LOWEST_PORT, LOOPBACK_ADDRESS, LOCAL_ADDRESSES].map(|key| node.annotations().get(key)),
    )
}

fn can_listen(node: &Node, service: &Service) -> bool {
    let served = node.annotations().get(SERVED);
    served.is_none_or(|uids| {
        uids.split(',')
            .any(|uid| Some(uid) == service.metadata.uid.as_deref())
    })
}

/// Returns a port of the service that no node may listen on, if there are nodes.
fn privileged_port(service: &Service, nodes: &[Arc<Node>]) -> Option<i32> {
    // A Gateway reports such a port on its listener, and serves the others.
    if service
        .annotations()
        .contains_key(skiff_protocol::gateway::SERVICE_ANNOTATION)
    {
        return None;
    }
    let lowest = |node: &Arc<Node>| {
        let annotated = node.annotations().get(LOWEST_PORT);
        // A node that reports no readable limit is assumed to serve every port.
        annotated.and_then(|port| port.parse().ok()).unwrap_or(0)
    };
    let lowest: i32 = nodes.iter().map(lowest).min()?;
    let ports = service.spec.iter().flat_map(|s| s.ports.iter().flatten());
    ports.map(|p| p.port).find(|port| *port < lowest)
}

/// Returns the node addresses at which a Service is reached, in a stable order.
fn addresses_of_nodes(
    service: &Service,
    nodes: &[Arc<Node>],
    slices: &[Arc<EndpointSlice>],
) -> BTreeSet<String> {
    let endpoints = slices.iter().flat_map(|s| s.endpoints.iter().flatten());
    let ready = endpoints.filter(|e| e.conditions.as_ref().and_then(|c| c.ready).unwrap_or(true));
    let with_endpoint: BTreeSet<&str> = ready.filter_map(|e| e.node_name.as_deref()).collect();
    // A sleeping pod may wake on any node.
    let only_there = (is_local(service) && super::sleep::service::sleep_after(service).is_none())
        || is_on_hosts(service, nodes, slices);
    let named = nodes
        .iter()
        .filter(|n| can_listen(n, service))
        .filter(|n| !only_there || with_endpoint.contains(n.name()));
    named
        .flat_map(|n| balancer_addresses(n))
        .map(str::to_owned)
        .collect()
}

/// Explains why [`addresses_of_nodes`] has found no address for a Service.
fn wait_for_node(service: &Service, nodes: &[Arc<Node>]) -> Wait {
    let mut usable = nodes.iter().filter(|node| !addresses(node).is_empty()).peekable();
    let message = if usable.peek().is_none() {
        format!("Waiting for a ready node that has an address, and lacks the label {EXCLUDED}.")
    } else if usable.any(|node| can_listen(node, service)) {
        "Waiting for a ready endpoint, because only the nodes that have one serve this load balancer."
            .to_owned()
    } else {
        "Waiting for a node that can listen on all ports. The Events with the reason FailedToListen say why none can."
            .to_owned()
    };
    Wait::new("NoAddress", message)
}
