//! Applies changed Services: their claims to the table of ports, and then their listeners, names and events.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt as _;
use skiff_netns_proxy::{PortGuard as _, Protocol, Ruling};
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
    ports::notice::{self, Notice},
};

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
        context.tasks.spawn(annotation::publish(
            Arc::clone(context),
            notice::ANNOTATION,
            notice.subscribe(),
        ));
        Self {
            notice,
            proxied: BTreeSet::new(),
            lacking: BTreeMap::new(),
            health_ports: HealthPorts::new(context.config.node_port_addresses.clone()),
            announcer,
            balancers: Balancers::start(Arc::clone(context)),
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

    /// Applies the current state of the Services `names`. Returns each name, and whether all its ports could
    /// be bound.
    pub async fn apply(
        &mut self,
        context: &Context,
        cache: &ServiceCache,
        names: BTreeSet<String>,
        outputs: &Outputs,
    ) -> Vec<(String, bool)> {
        let ports = &context.ports;
        let proxy = &*outputs.proxy;
        ports.note_servers(
            &cache.slices_of(API_SERVICE),
            &Vec::from_iter(cache.location.machine.addresses()),
        );
        let outcomes = claims::update(cache, names, ports, proxy).await;
        ports.commit(proxy).await;
        self.withhold(context, cache, &outcomes, outputs);
        let mut applied = Vec::new();
        for outcome in outcomes {
            let name = &outcome.name;
            let failures = self.apply_one(context, cache, &outcome, outputs).await;
            report(
                context,
                name,
                cache.services.get(name).map(Arc::as_ref),
                &failures,
            );
            applied.push((outcome.name, failures.is_empty()));
        }
        // The spare addresses that turned out to be other programs' have been released.
        ports.commit(proxy).await;
        self.balancers.publish(context, &cache.location.machine);
        applied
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
                let namespace = name.split('/').next().unwrap_or_default();
                sockets.iter().map(move |socket| (*socket, namespace.to_owned()))
            });
            outputs.proxy.withheld().set(entries.collect());
        }
    }

    /// Applies a Service to the proxy and to DNS. Returns the ports that could not be bound.
    async fn apply_one(
        &mut self,
        context: &Context,
        cache: &ServiceCache,
        outcome: &Outcome,
        outputs: &Outputs,
    ) -> Vec<ListenFailure> {
        let name = outcome.name.as_str();
        let proxied = &outcome.proxied;
        let service = cache.services.get(name);
        outputs.dns.set(name, cache.record(name));
        let announced = service.and_then(|service| {
            let address = convert::announced(service, &cache.slices_of(name), &cache.location)?;
            Some((address, Arc::clone(service)))
        });
        self.announcer.set(name, announced);
        // Removed services are closed first, because an address may move from one to another.
        for part in convert::names(name) {
            let stays = proxied.services.iter().any(|service| service.name == part);
            if !stays && self.proxied.remove(&part) {
                outputs.proxy.remove(&part).await;
            }
        }
        let mut failures = Vec::new();
        for part in &proxied.services {
            self.proxied.insert(part.name.clone());
            if let Err(error) = context.ports.listen(&outputs.proxy, part.clone()).await {
                failures.push(ListenFailure::new(
                    &error.to_string(),
                    error.address,
                    &error.source,
                ));
            }
        }
        let obstacle = outcome.obstacle(cache, &context.ports, &*outputs.proxy).await;
        let served = service.filter(|service| convert::wants_node_addresses(service) && obstacle.is_none());
        self.balancers.set(name, served.and_then(|service| service.uid()));
        self.balancers
            .check_pool_address(context, name, service.map(Arc::as_ref), &cache.location)
            .await;
        self.balancers.note_external_ips(name, service.map(Arc::as_ref));
        failures.extend(obstacle);
        failures.extend(self.answer_health_checks(context, name, proxied.health).await);
        failures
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
                Ruling::Refused(reserved) => Some((address, reserved.into())),
                Ruling::Granted | Ruling::Omitted => None,
            }
        });
        let opened = self
            .health_ports
            .set(name, wanted.filter(|_| refusal.is_none()))
            .await;
        let (address, error) = refusal.or(opened.err())?;
        let attempt = format!("listen on {address} for health checks of service {name}");
        Some(ListenFailure::new(&attempt, address, &error))
    }
}

/// Replaces the faults of the Service `name`, which need not exist any more.
fn report(context: &Context, name: &str, service: Option<&Service>, failures: &[ListenFailure]) {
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
            Problem::of(service, "UnsupportedProtocol", message)
        });
    context
        .problems
        .set::<Service>(&format!("{name} protocols"), failures::SHARED, unsupported);
}
