//! Keeps the proxy's backend groups equal to the endpoints of the Service ports that routes use.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use skiff_ingress::Proxy;
use skiff_netns_proxy::{Backend, Protocol};
use skiff_protocol::gateway::{Route, Rule};
use tokio::sync::watch;

use crate::services::{
    Table,
    subscription::{ResolvedService, Services},
};

/// A Service's `namespace/name`, and one of its ports.
type ServicePort = (String, u16);

pub(super) fn group_name(service: &str, port: u16) -> String {
    format!("gateway:{service}:{port}")
}

/// Counts the references of routes to each Service port.
#[derive(Default)]
pub(super) struct Uses {
    counts: BTreeMap<ServicePort, isize>,
    has_new: bool,
}

impl Uses {
    /// Counts the references of a route. `change` is 1 for an added route, and -1 for a removed one.
    pub fn count(&mut self, route: &Route, change: isize) {
        let before = self.counts.len();
        for target in route.rules.iter().flat_map(Rule::targets) {
            *self
                .counts
                .entry((target.service.clone(), target.port))
                .or_default() += change;
        }
        self.has_new |= self.counts.len() > before;
    }

    fn services(&self) -> BTreeSet<String> {
        self.counts.keys().map(|(service, _)| service.clone()).collect()
    }
}

pub(super) struct Backends {
    pub uses: Uses,
    table: Arc<Table>,
    services: watch::Receiver<Services>,
    proxy: Proxy,
    /// The state of the Service that each group was made from, and the endpoints of its UDP port of that
    /// number.
    applied: HashMap<ServicePort, (Arc<ResolvedService>, Vec<Backend>)>,
}

impl Backends {
    pub fn new(table: Arc<Table>, proxy: Proxy) -> Self {
        Self {
            uses: Uses::default(),
            services: table.gateway_subscription.subscribe(),
            applied: HashMap::new(),
            table,
            proxy,
        }
    }

    /// Sets the groups that routes have begun to use. The Service loop answers at once.
    pub async fn add_used(&mut self) {
        if std::mem::take(&mut self.uses.has_new) {
            self.table.gateway_subscription.request(self.uses.services());
            let used = &self.uses.counts;
            let _ = self
                .services
                .wait_for(|known| used.keys().all(|(name, _)| known.contains_key(name)))
                .await;
            self.apply();
        }
    }

    pub fn remove_unused(&mut self) {
        let unused: Vec<_> = self.uses.counts.extract_if(.., |_, count| *count == 0).collect();
        for (key, _) in &unused {
            self.applied.remove(key);
            self.proxy.remove_backends(&group_name(&key.0, key.1));
        }
        if !unused.is_empty() {
            self.table.gateway_subscription.request(self.uses.services());
        }
    }

    /// Waits for a change of endpoints, and applies it. Cancel-safe.
    pub async fn follow(&mut self) {
        // The wait cannot fail, because `self.table` owns the sender.
        let _ = self.services.changed().await;
        self.apply();
    }

    fn apply(&mut self) {
        let services = self.services.borrow_and_update();
        let mut groups = HashMap::new();
        for key @ (name, port) in self.uses.counts.keys() {
            if let Some(service) = services.get(name)
                && self
                    .applied
                    .get(key)
                    .is_none_or(|(known, _)| !Arc::ptr_eq(known, service))
            {
                let groups = groups.entry(name).or_insert_with(|| service.groups());
                let group = groups.get(&((*port).into(), Protocol::Tcp)).copied().cloned();
                self.proxy
                    .set_backends(&group_name(name, *port), group.unwrap_or_default());
                let udp = groups.get(&((*port).into(), Protocol::Udp));
                let udp = udp.map_or_default(|group| group.backends.clone());
                self.applied.insert(key.clone(), (Arc::clone(service), udp));
            }
        }
        let subscription = &self.table.gateway_subscription;
        subscription.acknowledge(subscription.version());
    }

    /// Returns the endpoints of a UDP port.
    pub fn udp(&self, service: &str, port: u16) -> &[Backend] {
        let known = self.applied.get(&(service.to_owned(), port));
        known.map_or(&[], |(_, endpoints)| endpoints)
    }
}
