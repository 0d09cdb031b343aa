//! The cache of this node's Services and EndpointSlices. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::Arc,
};

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use kube::ResourceExt as _;
use skiff_netns_proxy::{Fetch, dns::ServiceRecord, hold::Gate};
use skiff_node_client::endpoints::{Interest, Update};
use skiff_objects::ServiceFacts as _;
use skiff_protocol::names::endpoint_slice::SERVICE_NAME;

use super::convert::{self, NodeLocation};

#[derive(Default)]
pub(crate) struct ServiceCache {
    pub services: BTreeMap<String, Arc<Service>>,
    pub services_listed: bool,
    /// The EndpointSlices by Service, then by slice name.
    slices: BTreeMap<String, BTreeMap<String, Arc<EndpointSlice>>>,
    /// The keys whose slices are complete; `None` before the first update.
    pub covered: Option<Interest>,
    /// The Services whose clients wait for endpoints. A gate lasts only while something holds it.
    pub deferred: HashMap<String, (Arc<Fetch>, Arc<Gate>)>,
    /// Where this node is.
    pub location: NodeLocation,
}

impl ServiceCache {
    /// Returns the slices of a Service; none while it is deferred.
    pub fn slices_of(&self, service: &str) -> Vec<&EndpointSlice> {
        if self.deferred.contains_key(service) {
            return Vec::new();
        }
        self.known_slices_of(service)
    }

    /// Returns the slices of [`Self::slices_of`] in a form that outlasts changes of the cache.
    pub fn shared_slices_of(&self, service: &str) -> Vec<Arc<EndpointSlice>> {
        match self.slices.get(service) {
            Some(slices) if !self.deferred.contains_key(service) => slices.values().cloned().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the number of a Service's ports and endpoints, which measures the work of applying it.
    pub fn size_of(&self, service: &str) -> usize {
        let spec = self
            .services
            .get(service)
            .and_then(|service| service.spec.as_ref());
        let ports = spec.and_then(|spec| spec.ports.as_ref()).map_or(0, Vec::len);
        let slices = self.known_slices_of(service).into_iter();
        ports
            + slices
                .map(|slice| slice.endpoints.as_ref().map_or(0, Vec::len))
                .sum::<usize>()
    }

    /// Returns the slices of a Service like [`Self::slices_of`], but also those of a deferred Service that
    /// came for this node or for an address.
    pub fn known_slices_of(&self, service: &str) -> Vec<&EndpointSlice> {
        self.slices
            .get(service)
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(Arc::as_ref)
            .collect()
    }

    pub fn covers(&self, key: &str) -> bool {
        self.covered.as_ref().is_some_and(|covered| covered.has(key))
    }

    /// Returns the addresses that controllers have given to load balancers. `externalIPs` are not among them,
    /// because a tenant can declare any address there.
    pub fn balancer_addresses(&self) -> BTreeSet<IpAddr> {
        let services = self.services.values();
        services
            .flat_map(|service| convert::balancer_addresses(service))
            .collect()
    }

    pub fn record(&self, name: &str) -> Option<ServiceRecord> {
        let service = self.services.get(name)?;
        let mut record = convert::record(service, &self.known_slices_of(name));
        if service.is_headless() {
            record.fetch = self.deferred.get(name).map(|(fetch, _)| Arc::clone(fetch));
        }
        Some(record)
    }

    /// Whether no headless Service is deferred.
    pub fn has_all_names(&self) -> bool {
        !self
            .deferred
            .keys()
            .filter_map(|name| self.services.get(name))
            .any(|service| service.is_headless())
    }

    /// Returns the DNS records of all Services.
    pub fn records(&self) -> BTreeMap<String, ServiceRecord> {
        self.services
            .keys()
            .filter_map(|name| Some((name.clone(), self.record(name)?)))
            .collect()
    }

    /// Applies an update, and returns the Services that it affects.
    pub fn update(&mut self, update: Update) -> Vec<String> {
        let mut affected: Vec<_> = match (&self.covered, &update.covers) {
            (Some(old), new) if old == new => Vec::new(),
            (Some(Interest::Only(old)), Interest::Only(new)) => old
                .symmetric_difference(new)
                .filter(|key| self.services.contains_key(*key))
                .cloned()
                .collect(),
            _ => self.services.keys().cloned().collect(),
        };
        self.covered = Some(update.covers);
        for slice in update.removed {
            let owner = owner(&slice);
            if let Some(slices) = self.slices.get_mut(&owner) {
                slices.remove(&slice.name_any());
                if slices.is_empty() {
                    self.slices.remove(&owner);
                }
            }
            affected.push(owner);
        }
        for slice in update.added {
            let owner = owner(&slice);
            self.slices
                .entry(owner.clone())
                .or_default()
                .insert(slice.name_any(), slice);
            affected.push(owner);
        }
        affected
    }
}

fn owner(slice: &EndpointSlice) -> String {
    let name = slice.labels().get(SERVICE_NAME).map_or("", String::as_str);
    format!(
        "{}/{name}",
        slice.metadata.namespace.as_deref().unwrap_or("default")
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_slice_that_is_given_to_another_service_leaves_the_one_before() {
        let slice = |service: &str| {
            let metadata = json!({"name": "s", "namespace": "n", "labels": {SERVICE_NAME: service}});
            vec![serde_json::from_value(json!({"metadata": metadata, "addressType": "IPv4"})).expect("slice")]
        };
        let update = |removed, added| Update {
            removed,
            added,
            covers: Interest::All,
        };
        let mut cache = ServiceCache::default();
        assert_eq!(cache.update(update(vec![], slice("a"))), ["n/a"]);
        assert_eq!(cache.update(update(slice("a"), slice("b"))), ["n/a", "n/b"]);
        assert_eq!(Vec::from_iter(cache.slices.keys()), ["n/b"]);
        assert_eq!(cache.update(update(slice("b"), vec![])), ["n/b"]);
        assert!(cache.slices.is_empty());
    }
}
