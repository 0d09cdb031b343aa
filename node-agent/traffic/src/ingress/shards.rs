//! Divides the Ingresses into shards that are translated separately, so that a change costs a small part of a
//! whole translation.
//!
//! Ingresses affect each other only through their hosts, so Ingresses that are linked by exact names share a
//! shard. A *broad* Ingress has a wildcard, no host or too many paths, and can affect any other. The broad
//! ones have a shard of their own, and are also translated with every other shard.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use skiff_ingress::{Host, RouteTable};

use super::{
    secrets::SecretState,
    source::Source,
    translate::{Inputs, Plan, translate},
};

/// The number of shards besides the broad one, which has index 0.
const SHARDS: usize = 32;

#[derive(Default)]
struct Shard {
    /// The shard's own Ingresses, then the broad ones, each sorted by name.
    ingresses: Vec<Arc<Source>>,
    services: BTreeSet<String>,
    /// The Secrets that the Ingresses need, as the last translation saw them.
    secrets: BTreeMap<String, Option<SecretState>>,
    is_stale: bool,
    /// The last translation, reduced to the routes and certificates of the shard's own hosts.
    plan: Plan,
}

#[derive(Default)]
pub(super) struct Shards {
    shards: Vec<Shard>,
    /// The served Ingresses, and the shard of each.
    served: Vec<Arc<Source>>,
    division: Vec<usize>,
    /// The exact names of the broad shard.
    broad_names: HashSet<String>,
    certificates: Vec<(Host, skiff_ingress::Certificate)>,
}

fn names(ingress: &Source) -> impl Iterator<Item = &str> {
    ingress.claimed_hosts().chain(ingress.tls_hosts())
}

/// Returns the shard of each Ingress, by union-find.
fn divide(ingresses: &[&Arc<Source>]) -> Vec<usize> {
    fn root(parents: &mut [usize], mut node: usize) -> usize {
        while parents[node] != node {
            parents[node] = parents[parents[node]];
            node = parents[node];
        }
        node
    }
    // Node 0 stands for all broad hosts, and the Ingresses follow. The lowest node of a set is its root.
    let mut parents: Vec<_> = (0..=ingresses.len()).collect();
    let mut first_with = HashMap::with_capacity(ingresses.len());
    for (node, ingress) in (1..).zip(ingresses) {
        let linked = names(ingress).map(|name| {
            let is_broad = name.is_empty() || name.starts_with('*');
            if is_broad {
                0
            } else {
                *first_with.entry(name).or_insert(node)
            }
        });
        for other in linked.chain(ingress.exceeded.as_ref().map(|_| 0)) {
            let one = root(&mut parents, node);
            let other = root(&mut parents, other);
            parents[one.max(other)] = one.min(other);
        }
    }
    let hash =
        |ingress: &Source| BuildHasherDefault::<DefaultHasher>::default().hash_one(&ingress.uid) as usize;
    let shards = (1..=ingresses.len()).map(|node| {
        root(&mut parents, node)
            .checked_sub(1)
            .map_or(0, |first| 1 + hash(ingresses[first]) % SHARDS)
    });
    let mut shards: Vec<_> = shards.collect();
    // Every shard repeats the broad Ingresses. If those are a large part of the whole, sharding costs more
    // than it saves.
    let cost = |ingress: &Source| 1 + ingress.cost.plain;
    let broad = shards.iter().zip(ingresses).filter(|(shard, _)| **shard == 0);
    let broad: usize = broad.map(|(_, ingress)| cost(ingress)).sum();
    if broad > ingresses.iter().map(|ingress| cost(ingress)).sum::<usize>() / 8 {
        shards.fill(0);
    }
    shards
}

impl Shards {
    /// Replaces the served Ingresses, which are sorted by name. Returns whether they may need other Services
    /// or Secrets.
    pub fn assign(&mut self, ingresses: &[&Arc<Source>], cluster_domain: &str) -> bool {
        self.update_division(ingresses);
        let mut members = vec![Vec::new(); 1 + SHARDS];
        for (shard, ingress) in self.division.iter().copied().zip(ingresses) {
            members[shard].push(*ingress);
        }
        self.broad_names = members[0]
            .iter()
            .flat_map(|ingress| names(ingress))
            .map(str::to_owned)
            .collect();
        self.shards.resize_with(members.len(), Shard::default);
        let mut has_new_needs = false;
        for (number, (shard, own)) in self.shards.iter_mut().zip(&members).enumerate() {
            let context = if number == 0 || own.is_empty() {
                &[][..]
            } else {
                &members[0]
            };
            let all = own.iter().chain(context).copied();
            if all
                .clone()
                .map(Arc::as_ptr)
                .eq(shard.ingresses.iter().map(Arc::as_ptr))
            {
                continue;
            }
            let services = all
                .clone()
                .flat_map(|ingress| ingress.services(cluster_domain))
                .collect();
            let secrets: BTreeMap<_, _> = all
                .clone()
                .flat_map(|ingress| ingress.secret_keys())
                .map(|key| (key, None))
                .collect();
            has_new_needs |= shard.services != services || !shard.secrets.keys().eq(secrets.keys());
            shard.ingresses = all.cloned().collect();
            shard.services = services;
            shard.secrets = secrets;
            shard.is_stale = true;
        }
        has_new_needs
    }

    /// Divides the Ingresses again, unless all have kept their hosts and about their size.
    fn update_division(&mut self, ingresses: &[&Arc<Source>]) {
        let mut holds = self.served.len() == ingresses.len();
        let pairs = self.served.iter_mut().zip(ingresses);
        for (old, new) in pairs.filter(|(old, new)| !Arc::ptr_eq(old, new)) {
            holds = holds
                && old.exceeded == new.exceeded
                && old.cost.plain.checked_ilog2() == new.cost.plain.checked_ilog2()
                && names(old).eq(names(new));
            *old = Arc::clone(new);
        }
        if !holds {
            self.served = ingresses.iter().copied().cloned().collect();
            self.division = divide(ingresses);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.ingresses().next().is_none()
    }

    pub fn ingresses(&self) -> impl Iterator<Item = &Arc<Source>> {
        self.served.iter()
    }

    /// Returns the Services that the Ingresses need. Like [`Self::secrets`], it may repeat a name.
    pub fn services(&self) -> impl Iterator<Item = &String> {
        self.shards.iter().flat_map(|shard| &shard.services)
    }

    pub fn secrets(&self) -> impl Iterator<Item = &String> {
        self.shards.iter().flat_map(|shard| shard.secrets.keys())
    }

    pub fn plans(&self) -> impl Iterator<Item = &Plan> {
        self.shards.iter().map(|shard| &shard.plan)
    }

    /// Marks the shards that use a Service as stale, or all shards for `None`.
    pub fn invalidate(&mut self, service: Option<&str>) {
        for shard in &mut self.shards {
            shard.is_stale = shard.is_stale || service.is_none_or(|name| shard.services.contains(name));
        }
    }

    /// Marks the shards whose Secrets have changed as stale.
    pub fn compare_secrets(&mut self, loaded: &BTreeMap<String, SecretState>) {
        for shard in &mut self.shards {
            shard.is_stale |= shard
                .secrets
                .iter()
                .any(|(key, seen)| loaded.get(key) != seen.as_ref());
        }
    }

    /// Whether [`Self::translate`] has work to do.
    pub fn is_stale(&self) -> bool {
        self.shards.iter().any(|shard| shard.is_stale)
    }

    /// Whether the next translation needs a Service that is not among `inputs`.
    pub fn lacks_service(&self, inputs: Inputs<'_>) -> bool {
        let mut needed = self
            .shards
            .iter()
            .filter(|shard| shard.is_stale)
            .flat_map(|shard| &shard.services);
        needed.any(|name| !inputs.services.contains_key(name))
    }

    /// Translates the stale shards. If there was one, returns the whole table, and whether the backend groups
    /// differ.
    pub fn translate(&mut self, inputs: Inputs<'_>) -> Option<(RouteTable, bool)> {
        let mut has_new_groups = None;
        for (number, shard) in self.shards.iter_mut().enumerate() {
            if !shard.is_stale {
                continue;
            }
            let mut ingresses: Vec<&Source> = shard.ingresses.iter().map(Arc::as_ref).collect();
            ingresses.sort_by_key(|ingress| ingress.seniority());
            let mut plan = translate(&ingresses, inputs);
            plan.bridge_certificates(&self.certificates);
            let is_own = |host: &Host| {
                number == 0 || matches!(host, Host::Exact(name) if !self.broad_names.contains(name))
            };
            plan.table.routes.retain(|route| is_own(&route.host));
            plan.table.certificates.retain(|(host, _)| is_own(host));
            plan.keep_equal_routes(&shard.plan);
            *has_new_groups.get_or_insert(false) |=
                plan.groups != shard.plan.groups || plan.externals != shard.plan.externals;
            for (key, seen) in &mut shard.secrets {
                *seen = inputs.secrets.get(key).cloned();
            }
            shard.plan = plan;
            shard.is_stale = false;
        }
        let has_new_groups = has_new_groups?;
        let mut table = RouteTable::default();
        for plan in self.plans() {
            table.routes.extend_from_slice(&plan.table.routes);
            table.certificates.extend_from_slice(&plan.table.certificates);
        }
        self.certificates = table.certificates.clone();
        Some((table, has_new_groups))
    }
}
