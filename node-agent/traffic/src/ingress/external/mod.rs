//! Gives the proxy the backends of ExternalName Services, and the servers of `auth-url` that are outside the
//! namespaces of their Ingresses.
//!
//! ```text
//! a Service's name ─► its endpoints ─┐
//! any other name ───► lookup ────────┴─► checks (nodes, cluster ranges, egress) ─► a group of the proxy
//! ```
//!
//! The proxy dials from the node, on behalf of a tenant who chooses the name and its DNS answers. So it never
//! sees the name, only the addresses that have passed the checks. The group of another namespace's
//! Service is foreign, so that a policy which admits the ingress controller does not admit it.

mod egress;
mod groups;
mod lookup;
mod restrictions;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::networking::v1::NetworkPolicy;
use skiff_ingress::{BackendProtocol, Proxy};
use skiff_pod_network::local_addresses::LocalAddresses;
use tokio::{
    sync::watch,
    time::{Interval, MissedTickBehavior, interval},
};

use self::{
    egress::{Egress, Policy},
    groups::ExternalGroups,
    lookup::Lookups,
    restrictions::Restrictions,
};
use super::translate::{MAX_PROBLEMS, Plan};
use crate::{
    context::Context, events::Problem, mirror::Mirror, ports::notice::KnownNode,
    services::subscription::Services,
};

/// The interval at which the addresses of this machine's interfaces are read.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(5);

/// One port of an ExternalName Service or of an authentication server, as one namespace uses it.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ExternalName {
    /// The namespace of the Ingresses.
    pub namespace: String,
    pub host: String,
    pub port: u16,
    pub protocol: BackendProtocol,
    pub purpose: Purpose,
}

/// The use to which Ingresses put a name.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Purpose {
    Backend,
    /// The name may lead to a node, because the public name of such a server often leads to the Ingress.
    AuthServer,
}

pub(super) struct Externals {
    context: Arc<Context>,
    pub groups: ExternalGroups,
    /// Set only while an Ingress uses such a name.
    watches: Option<Watches>,
}

/// The sources of the [`Restrictions`].
struct Watches {
    policies: Mirror<NetworkPolicy, Option<Arc<Policy>>>,
    nodes: watch::Receiver<Option<Vec<KnownNode>>>,
    services: watch::Receiver<Option<BTreeSet<IpAddr>>>,
    address_checks: Interval,
    has_changed: bool,
}

impl Watches {
    fn new(context: &Context) -> Self {
        let mut address_checks = interval(ADDRESS_INTERVAL);
        address_checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            policies: Mirror::all(context.node.client.clone(), |policy| {
                Policy::new(policy).map(Arc::new)
            }),
            nodes: context.nodes.subscribe(),
            services: context.service_addresses.subscribe(),
            address_checks,
            has_changed: true,
        }
    }

    /// Returns the restrictions, or `None` while a part of them is unknown.
    fn restrictions(&self, context: &Context) -> Option<Restrictions> {
        let mut egress = HashMap::<_, Egress>::new();
        for policy in self.policies.store.listed()?.values().flatten() {
            egress.entry(policy.namespace.clone()).or_default().add(policy);
        }
        let mut hosts = machine_addresses(self.nodes.borrow().as_ref()?);
        hosts.extend(self.services.borrow().as_ref()?);
        // The addresses of this machine are unknown after a failed read, which the next check repeats.
        hosts.extend(LocalAddresses::read().ok()?.all().chain(context.config.router));
        let network = context.network_now()?;
        let mut service_ranges = network.added_service_ranges();
        service_ranges.extend(context.config.service_cidr.all());
        let mut pod_ranges = network.added_ranges();
        pod_ranges.push(context.config.cluster_cidr);
        Some(Restrictions {
            hosts,
            pod_ranges,
            service_ranges,
            egress,
        })
    }
}

/// Returns the addresses of the cluster's machines, none of which an ExternalName may lead to.
fn machine_addresses(nodes: &[KnownNode]) -> BTreeSet<IpAddr> {
    nodes.iter().flat_map(KnownNode::addresses).collect()
}

impl Externals {
    pub fn new(context: Arc<Context>) -> Self {
        let lookups = Lookups::new(Arc::new(lookup::ask_system));
        Self {
            groups: ExternalGroups::new(context.config.cluster_domain.clone(), lookups),
            watches: None,
            context,
        }
    }

    /// Stores the external names of `plans`, and returns the names of the groups that are no longer
    /// used.
    pub fn replace<'a>(&mut self, plans: impl Iterator<Item = &'a Plan>) -> Vec<String> {
        let unused = self
            .groups
            .replace(plans.flat_map(|plan| &plan.externals).collect());
        if self.groups.is_empty() {
            self.watches = None;
            self.groups.restrict(None);
        } else if self.watches.is_none() {
            self.watches = Some(Watches::new(&self.context));
        }
        unused
    }

    /// Returns when [`Self::apply`] may have work to do. Cancel-safe.
    pub async fn changed(&mut self) {
        let Some(watches) = &mut self.watches else {
            return std::future::pending().await;
        };
        tokio::select! {
            () = self.groups.answered() => return,
            () = watches.policies.changed() => {}
            Ok(()) = watches.nodes.changed() => {}
            Ok(()) = watches.services.changed() => {}
            _ = watches.address_checks.tick() => {}
        }
        watches.has_changed = true;
    }

    /// Gives the proxy the groups that have changed, and returns whether there was one.
    pub fn apply(&mut self, services: &Services, proxy: &Proxy) -> bool {
        if let Some(watches) = &mut self.watches
            && std::mem::take(&mut watches.has_changed)
        {
            self.groups.restrict(watches.restrictions(&self.context));
        }
        let changed = self.groups.update(services);
        let has_changed = !changed.is_empty();
        for (name, group, reach) in changed {
            proxy.set_backends_with(&name, group, reach);
        }
        has_changed
    }

    /// Returns a problem for each use of a name that has a fault.
    pub fn problems<'a>(&self, plans: impl Iterator<Item = &'a Plan>) -> Vec<Problem> {
        let users: BTreeSet<_> = plans.flat_map(|plan| &plan.external_users).collect();
        let mut problems = Vec::new();
        let mut counts = HashMap::<_, usize>::new();
        for (group, subject) in users {
            let Some(fault) = self.groups.fault(group) else {
                continue;
            };
            let count = counts.entry((&subject.namespace, &subject.name)).or_default();
            if *count < MAX_PROBLEMS {
                *count += 1;
                let mut problem = subject.clone();
                problem.message = format!("{}, which {fault}", subject.message);
                problems.push(problem);
            }
        }
        problems
    }
}
