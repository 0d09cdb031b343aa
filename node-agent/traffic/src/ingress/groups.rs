//! Keeps the proxy's backend groups equal to the endpoints of their Services.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use skiff_ingress::{BackendGroup, Proxy};
use skiff_netns_proxy::Protocol;

use super::translate::{GroupSource, Plan};
use crate::services::subscription::{ResolvedService, Services};

#[derive(Default)]
pub(super) struct Groups {
    pub services: Services,
    sources: BTreeMap<String, GroupSource>,
    /// The Services whose groups still have to be given to the proxy.
    due: BTreeSet<String>,
}

impl Groups {
    /// Stores the current Services, and returns those in which more than the endpoints has changed.
    pub fn observe(&mut self, services: Services) -> Vec<String> {
        let old = std::mem::replace(&mut self.services, services);
        let mut reshaped = Vec::new();
        for (name, new) in &self.services {
            let old = old.get(name);
            if !old.is_some_and(|old| Arc::ptr_eq(old, new)) {
                self.due.insert(name.clone());
                if old.is_none_or(|old| !has_same_ports(old, new)) {
                    reshaped.push(name.clone());
                }
            }
        }
        reshaped
    }

    /// Stores the groups of `plans`, and returns the names of the groups that are no longer used.
    pub fn replace<'a>(&mut self, plans: impl Iterator<Item = &'a Plan>) -> Vec<String> {
        let mut used = HashSet::with_capacity(self.sources.len());
        for (name, source) in plans.flat_map(|plan| &plan.groups) {
            used.insert(name);
            if !self.sources.contains_key(name) {
                self.due.insert(source.service.clone());
                self.sources.insert(name.clone(), source.clone());
            }
        }
        let unused = self.sources.extract_if(.., |name, _| !used.contains(name));
        let (names, services): (_, Vec<_>) = unused.map(|(name, source)| (name, source.service)).unzip();
        self.due.extend(services);
        names
    }

    /// Gives the proxy the groups of the Services that have changed.
    pub fn apply(&mut self, proxy: &Proxy) {
        for (name, group) in self.take_due() {
            proxy.set_backends(name, group);
        }
    }

    /// Returns the groups of the Services that have changed since the last call, by their names.
    pub fn take_due(&mut self) -> Vec<(&str, BackendGroup)> {
        let due = std::mem::take(&mut self.due);
        // A Service that is no longer followed keeps its endpoints until its routes are gone.
        let followed = due
            .iter()
            .filter_map(|name| Some((name, self.services.get(name)?.groups())));
        let followed: HashMap<_, _> = followed.collect();
        if followed.is_empty() {
            return Vec::new();
        }
        let groups = self.sources.iter().filter_map(|(name, source)| {
            let group = followed.get(&source.service)?.get(&(source.port, Protocol::Tcp));
            Some((name.as_str(), group.copied().cloned().unwrap_or_default()))
        });
        groups.collect()
    }
}

fn has_same_ports(old: &ResolvedService, new: &ResolvedService) -> bool {
    match (old, new) {
        (ResolvedService::Ports(old), ResolvedService::Ports(new)) => old
            .iter()
            .map(|(port, _)| port)
            .eq(new.iter().map(|(port, _)| port)),
        _ => old == new,
    }
}
