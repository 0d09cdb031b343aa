//! Opens the cluster's NodePorts, load balancers, Ingress ports, Gateway ports and mapped ports on the
//! machine, with the Service proxy. The backends are the nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Result;
use k8s_openapi::api::{core::v1::Service, networking::v1::Ingress};
use skiff_netns_proxy::{self as proxy, Dialer, Handover, Proxy, netns::Namespace, succession::Loading};
use skiff_traffic::{
    Finder, Problem, Problems, listen_cause, owner_of,
    ports::{self, Claim, Policy, Ports},
};
use tokio::{sync::watch, time::sleep};

use super::{
    Directory, SwitchConfig,
    balancers::Nodes,
    demand::{self, Demand},
    forwarder::Routes,
    publications::{Owner, Publication, balancers, for_kind_network, publications},
};

/// The delay before ports that are taken are tried again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const FINDER: Finder = Finder::Shared("skiff-switch");

struct RouterDialer(Arc<Namespace>);

impl Dialer for RouterDialer {
    fn namespace(&self, _backend: IpAddr) -> Arc<Namespace> {
        Arc::clone(&self.0)
    }
}

/// Keeps the machine's listeners equal to the demand.
pub(super) struct Publisher {
    pub config: Arc<SwitchConfig>,
    pub router: Arc<Namespace>,
    pub machine: Arc<Namespace>,
    pub nodes: watch::Receiver<Vec<Ipv4Addr>>,
    pub directory: watch::Receiver<Directory>,
    /// `None` unless the cluster is in the network `kind`.
    pub routes: Option<Arc<Routes>>,
    pub errors: watch::Sender<Vec<String>>,
}

impl Publisher {
    /// Publishes the ports, and puts the proxy into `slot` once it is needed. Returns only if it cannot
    /// start.
    #[tracing::instrument(name = "machine_ports", skip_all)]
    pub async fn run(
        mut self,
        slot: &OnceLock<Arc<Proxy>>,
        handover: Handover,
        loading: Loading,
    ) -> Result<Infallible> {
        let (sender, mut demand) = watch::channel(Demand::default());
        let problems = Problems::new("");
        tokio::spawn(demand::follow(Arc::clone(&self.config), sender, problems.clone()));
        demand.changed().await?;
        let has_inherited = !handover.found.is_empty();
        let has_mapped = !self.config.mapped_ports.is_empty();
        let needs_proxy = |demand: &Demand| has_inherited || has_mapped || *demand != Demand::default();
        let mut loading = needs_proxy(&demand.borrow()).then_some(loading);
        demand.wait_for(needs_proxy).await?;
        let proxy = Proxy::start(proxy::Config {
            node: Arc::clone(&self.router),
            host: Arc::clone(&self.machine),
            dialer: Arc::new(RouterDialer(Arc::clone(&self.router))),
            translator: None,
            handover,
        })?;
        let proxy = slot.get_or_init(|| Arc::new(proxy));
        let policy = Policy {
            is_local_only: false,
            registry_services: self.config.registries.services.clone(),
        };
        let own = ports::for_programs(&self.config.loopback_ports, &self.config.registries.addresses);
        let ports = Arc::new(Ports::open(self.config.holders_file.clone(), policy, own));
        proxy.set_guard(Arc::clone(&ports) as _);
        let mut published = BTreeSet::<String>::new();
        loop {
            let current = demand.borrow_and_update().clone();
            let nodes = self.nodes.borrow_and_update().clone();
            let mut wanted = publications(&self.config, &current, &nodes);
            if let Some(routes) = &self.routes {
                let directory = self.directory.borrow_and_update().clone();
                let nodes = Nodes {
                    aliases: routes.aliases,
                    directory: &directory,
                    serving: &nodes,
                };
                let balancers = balancers(&current, &nodes);
                wanted.extend(for_kind_network(&self.config, &current, &nodes, &balancers));
                let faults = balancers.iter().flat_map(|(service, balancer)| {
                    let problem =
                        |fault: &String| Problem::for_object(*service, "FailedToListen", fault.clone());
                    balancer.faults.iter().map(problem)
                });
                problems.set::<Service>("balancers", FINDER, Vec::from_iter(faults));
                let balancers = balancers.into_iter().map(|(_, balancer)| balancer);
                routes.balancers.send_replace(balancers.collect());
            }
            let names: BTreeSet<_> = wanted.iter().map(|one| one.service.name.clone()).collect();
            // Services are removed first, because a port may move from one to another.
            for name in published.difference(&names) {
                proxy.remove(name).await;
            }
            claim(&ports, &wanted, &published);
            ports.commit(proxy).await;
            published = names;
            let is_complete = self.publish(proxy, &ports, wanted, &current, &problems).await;
            ports.commit(proxy).await;
            if loading.take().is_some() {
                let proxy = Arc::clone(proxy);
                tokio::spawn(async move { proxy.close_unwanted().await });
            }
            tokio::select! {
                changed = demand.changed() => changed?,
                changed = self.nodes.changed() => changed?,
                changed = self.directory.changed() => changed?,
                () = sleep(RETRY_DELAY), if !is_complete => {}
            }
        }
    }

    /// Opens the listeners, and reports those that fail. Returns whether all are open.
    async fn publish(
        &self,
        proxy: &Proxy,
        ports: &Ports,
        wanted: Vec<Publication<'_>>,
        demand: &Demand,
        problems: &Problems,
    ) -> bool {
        let mut errors = Vec::new();
        let mut service_problems = Vec::new();
        let mut ingress_problems = Vec::new();
        let mut is_complete = true;
        for Publication { service, owner, .. } in wanted {
            let Err(error) = ports.listen(proxy, service).await else {
                continue;
            };
            is_complete = false;
            let cause = listen_cause(&error.source, error.address.port());
            let failure = format!("cannot listen on {}: {cause}", error.address);
            let message = format!("the machine {failure}");
            match owner {
                Owner::Service(kind, service) => {
                    errors.push(format!("{kind}: {failure}"));
                    service_problems.push(Problem::for_object(service, "FailedToListen", message));
                }
                Owner::Balancer(service) => {
                    let message = format!("{message}; the cluster's pods still reach that port");
                    service_problems.push(Problem::for_object(service, "FailedToListen", message));
                }
                Owner::Layout => errors.push(format!("mapped port: {failure}")),
                Owner::Ingresses => {
                    errors.push(format!("Ingress: {failure}"));
                    let problem = |ingress: &Arc<Ingress>| {
                        Problem::for_object(&**ingress, "FailedToListen", message.clone())
                    };
                    ingress_problems.extend(demand.ingresses.iter().map(problem));
                }
            }
        }
        problems.set::<Service>("ports", FINDER, service_problems);
        problems.set::<Ingress>("ports", FINDER, ingress_problems);
        self.errors.send_replace(errors);
        is_complete
    }
}

/// Replaces the claims of the services `published` with those of `wanted`. A load balancer that shows no node
/// only keeps what it holds.
fn claim(ports: &Ports, wanted: &[Publication<'_>], published: &BTreeSet<String>) {
    let mut claims: BTreeMap<&str, Vec<Claim>> = published
        .iter()
        .map(|name| (owner_of(name), Vec::new()))
        .collect();
    for Publication { service, role, .. } in wanted {
        let owner = owner_of(&service.name);
        let mut own = Claim::for_host_ports(*role, service);
        let has_nodes = service.ports.iter().any(|port| !port.backends.is_empty());
        own.retain(|claim| has_nodes || ports.holds(owner, claim));
        claims.entry(owner).or_default().extend(own);
    }
    ports.forget(|owner, _| !claims.contains_key(owner));
    for (owner, claims) in claims {
        ports.claim(owner, claims);
    }
    // Every service is set in each round, so the switch has no use for this list.
    ports.take_affected();
}
