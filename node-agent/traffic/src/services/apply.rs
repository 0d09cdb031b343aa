//! Applies changed Services: their claims to the table of ports, and then their listeners, names and events.
//!
//! ```text
//! plan (claims, names) ─► listen (a task for each namespace) ─► finish (events, load balancers)
//! ```
//! Only `listen` waits for the proxy, so the Service loop goes on while a wide Service is applied.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use kube::ResourceExt as _;
use skiff_netns_proxy::{PortDecision, PortGuard as _, Protocol, Proxy, namespace_of};
use tokio::sync::watch;
use tracing::warn;

use super::{
    API_SERVICE, Outputs,
    announce::Announcer,
    balancer::Balancers,
    cache::ServiceCache,
    claims::{self, Outcome, Sockets},
    convert::{self, NodeLocation},
    failures::{self, ListenFailure},
    health::{self, HealthPorts},
};
use crate::{
    annotation,
    context::Context,
    events::{Finder, Problem},
    ports::{
        Ports,
        notice::{self, Notice},
    },
};

/// One version of a Service on its way to the proxy.
pub(super) struct Change {
    pub outcome: Outcome,
    /// The slices that the version was made from.
    pub slices: Vec<Arc<EndpointSlice>>,
    /// The names of the proxy's services that the Service no longer has.
    removed: Vec<String>,
    /// The ports that could not be bound.
    failures: Vec<ListenFailure>,
    /// The reason why a LoadBalancer cannot have this node's address.
    obstacle: Option<ListenFailure>,
}

impl Change {
    /// Gives the version to the proxy, and notes the ports that could not be bound.
    pub async fn listen(&mut self, ports: &Ports, proxy: &Proxy, location: &NodeLocation) {
        // Removed services are closed first, because an address may move from one to another.
        for part in &self.removed {
            proxy.remove(part).await;
        }
        for part in &self.outcome.proxied.services {
            if let Err(error) = ports.listen(proxy, part.clone()).await {
                let failure = ListenFailure::new(&error.to_string(), error.address, &error.source);
                self.failures.push(failure);
            }
        }
        self.obstacle = self.outcome.obstacle(location, ports, proxy).await;
        if self.failures.is_empty() {
            let excess = ports.excess(&self.outcome.name);
            self.failures
                .extend(excess.as_ref().map(ListenFailure::from_excess));
        }
    }
}

/// The state that has been applied for Services.
pub(super) struct AppliedState {
    /// The names of the services in the proxy.
    proxied: BTreeSet<String>,
    /// The ports that Services lack at their addresses from the pool, by name.
    lacking: BTreeMap<String, Sockets>,
    health_ports: HealthPorts,
    announcer: Announcer,
    balancers: Balancers,
    notice: watch::Sender<Option<Notice>>,
}

impl AppliedState {
    pub fn new(context: &Arc<Context>, announcer: Announcer) -> Self {
        let notice = watch::Sender::default();
        annotation::publish(context, notice.subscribe(), annotation::json(notice::ANNOTATION));
        Self {
            notice,
            proxied: BTreeSet::new(),
            lacking: BTreeMap::new(),
            health_ports: HealthPorts::new(context.config.node_port_addresses.clone()),
            announcer,
            balancers: Balancers::start(context),
        }
    }

    /// Tells the other nodes this machine's further addresses, and the ports that it keeps for registries.
    pub fn publish_notice(&self, context: &Context, location: &NodeLocation) {
        let further = location
            .machine
            .lasting
            .iter()
            .filter(|ip| !location.host_ips.contains(ip));
        let new = Notice {
            addresses: further.copied().take(notice::MAX_ADDRESSES).collect(),
            registry_ports: context.ports.registry_ports(),
        };
        self.notice.send_if_modified(|known| known.replace(new) != *known);
    }

    /// Makes the claims and the names of the Services `names` follow their current state. Each change must
    /// then [listen](Change::listen), in this order within a namespace, and be [finished](Self::finish).
    pub async fn plan(
        &mut self,
        context: &Context,
        cache: &ServiceCache,
        names: BTreeSet<String>,
        outputs: &Outputs,
    ) -> Vec<Change> {
        let ports = &context.ports;
        let proxy = &*outputs.proxy;
        ports.note_servers(
            &cache.slices_of(API_SERVICE),
            &Vec::from_iter(cache.location.machine.addresses()),
        );
        let outcomes = claims::update(cache, names, ports, proxy).await;
        ports.commit(proxy).await;
        self.withhold(context, cache, &outcomes, outputs);
        let plan = |outcome| self.plan_one(cache, outcome, outputs);
        outcomes.into_iter().map(plan).collect()
    }

    /// Keeps the clients of a load balancer from the listener that has its port on all addresses.
    fn withhold(&mut self, context: &Context, cache: &ServiceCache, outcomes: &[Outcome], outputs: &Outputs) {
        let mut has_changed = false;
        for Outcome { name, .. } in outcomes {
            let lacking = claims::lacking_at_pool_address(cache, name, &context.ports);
            has_changed |= self.lacking.remove(name).unwrap_or_default() != lacking;
            if !lacking.is_empty() {
                self.lacking.insert(name.clone(), lacking);
            }
        }
        if has_changed {
            let entries = self.lacking.iter().flat_map(|(name, sockets)| {
                let namespace = namespace_of(name);
                sockets.iter().map(move |socket| (*socket, namespace.to_owned()))
            });
            outputs.proxy.withheld().set(entries.collect());
        }
    }

    fn plan_one(&mut self, cache: &ServiceCache, outcome: Outcome, outputs: &Outputs) -> Change {
        let name = outcome.name.as_str();
        let service = outcome.service.as_ref();
        outputs.dns.set(name, cache.record(name));
        let announced = service.and_then(|service| {
            let address = convert::announced(service, &cache.slices_of(name), &cache.location)?;
            Some((address, Arc::clone(service)))
        });
        self.announcer.set(name, announced);
        let mut removed = Vec::new();
        for part in convert::names(name) {
            if outcome
                .proxied
                .services
                .iter()
                .any(|service| service.name == part)
            {
                self.proxied.insert(part);
            } else if self.proxied.remove(&part) {
                removed.push(part);
            }
        }
        Change {
            slices: cache.shared_slices_of(name),
            outcome,
            removed,
            failures: Vec::new(),
            obstacle: None,
        }
    }

    /// Records and reports the result of a change that has listened. Returns whether all its ports could be
    /// bound.
    pub async fn finish(&mut self, context: &Context, location: &NodeLocation, change: Change) -> bool {
        let Change {
            outcome,
            mut failures,
            obstacle,
            ..
        } = change;
        let name = outcome.name.as_str();
        let service = outcome.service.as_deref();
        let served =
            service.filter(|service| convert::wants_node_addresses(service, location) && obstacle.is_none());
        self.balancers.set(name, served.and_then(|service| service.uid()));
        self.balancers
            .check_pool_address(context, name, service, location)
            .await;
        self.balancers.note_external_ips(name, service);
        failures.extend(obstacle);
        failures.extend(
            self.answer_health_checks(context, name, outcome.proxied.health)
                .await,
        );
        report(context, &outcome, &failures);
        failures.is_empty()
    }

    /// Tells the controller which load balancers this node serves. Call it only once every Service has been
    /// finished, because the others would lose the node's address.
    pub fn publish_balancers(&self, context: &Context, location: &NodeLocation) {
        self.balancers.publish(context, &location.machine);
    }

    /// Opens or closes a Service's health-check port. Returns the failure if it cannot be opened.
    async fn answer_health_checks(
        &mut self,
        context: &Context,
        name: &str,
        wanted: Option<(u16, usize)>,
    ) -> Option<ListenFailure> {
        let refusal = wanted.and_then(|(port, _)| {
            let first = context.config.node_port_addresses.first();
            let address = first.map_or(health::everywhere(port), |ip| (*ip, port).into());
            match context.ports.rule(name, Protocol::Tcp, address) {
                PortDecision::Refused(reserved) => Some((address, reserved.into())),
                PortDecision::Granted | PortDecision::Omitted => None,
            }
        });
        let granted = if refusal.is_none() { wanted } else { None };
        let opened = self.health_ports.set(name, granted).await;
        let (address, error) = refusal.or(opened.err())?;
        let attempt = format!("listen on {address} for health checks of service {name}");
        Some(ListenFailure::new(&attempt, address, &error))
    }
}

/// Replaces the faults of a Service, which need not exist any more.
fn report(context: &Context, outcome: &Outcome, failures: &[ListenFailure]) {
    let name = outcome.name.as_str();
    let service = outcome.service.as_deref();
    for failure in failures {
        warn!(
            service = name,
            error = failure.message,
            "failed to listen on a Service port"
        );
    }
    let nodes = context.nodes.borrow().as_ref().map_or(0, Vec::len);
    let (finder, problems) = match service {
        Some(service) => failures::problems(service, failures, nodes),
        None => (Finder::Node, Vec::new()),
    };
    context.problems.set::<Service>(name, finder, problems);
    let unsupported = service
        .filter(|service| convert::has_unserved_ports(service))
        .map(|service| {
            let message = "SCTP ports are not supported: skiff proxies only TCP and UDP".to_owned();
            Problem::for_object(service, "UnsupportedProtocol", message)
        });
    context
        .problems
        .set::<Service>(&format!("{name} protocols"), failures::SHARED, unsupported);
    let shared = service.zip(outcome.proxied.endpoint_share).map(|(service, _)| {
        let message = "the Service has too many ports and endpoints, so each port uses only some of the endpoints; split it into Services with fewer ports";
        Problem::for_object(service, "TooManyEndpoints", message.to_owned())
    });
    context
        .problems
        .set::<Service>(&format!("{name} endpoints"), failures::SHARED, shared);
}
