//! Shares the endpoints of selected Services with the Ingress and with Gateways, which therefore need no watch of their own.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use k8s_openapi::api::core::v1::ServicePort;
use parking_lot::Mutex;
use skiff_netns_proxy::{Backend, Protocol};
use tokio::sync::{Notify, watch};

use super::{ServiceCache, convert};

/// A Service as a backend.
#[derive(Debug, PartialEq)]
pub(crate) enum Resolved {
    Missing,
    ExternalName,
    /// It has this annotation, by which another ingress controller restricts access.
    Restricted(String),
    /// The ports with their usable endpoints.
    Ports(Vec<(ServicePort, Vec<Backend>)>),
}

/// The requested Services by `namespace/name`. One that is absent has not been resolved yet.
pub(crate) type Services = BTreeMap<String, Arc<Resolved>>;

/// The Services that one subscriber follows.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    wanted: Mutex<BTreeSet<String>>,
    /// Wakes the Service loop when `wanted` changes.
    pub(super) requested: Notify,
    resolved: watch::Sender<Services>,
    /// Whether it gets UDP ports besides the TCP ones.
    has_udp: bool,
}

impl Subscription {
    pub(super) fn with_udp() -> Self {
        Self {
            has_udp: true,
            ..Self::default()
        }
    }

    /// Replaces the set of Services to resolve.
    pub fn request(&self, names: BTreeSet<String>) {
        let mut wanted = self.wanted.lock();
        if *wanted != names {
            *wanted = names;
            self.requested.notify_one();
        }
    }

    /// Follows the requested Services.
    pub fn subscribe(&self) -> watch::Receiver<Services> {
        self.resolved.subscribe()
    }

    /// Resolves the requested Services that are new or `dirty`.
    pub(super) fn publish(&self, cache: &ServiceCache, dirty: &BTreeSet<String>) {
        let wanted = self.wanted.lock();
        self.resolved.send_if_modified(|services| {
            services.retain(|name, _| wanted.contains(name));
            let mut changed = false;
            for name in wanted.iter() {
                if dirty.contains(name) || !services.contains_key(name) {
                    let new = Arc::new(resolve(cache, name, self.has_udp));
                    changed |= services.insert(name.clone(), Arc::clone(&new)) != Some(new);
                }
            }
            changed
        });
    }
}

fn resolve(cache: &ServiceCache, name: &str, has_udp: bool) -> Resolved {
    let Some(spec) = cache.services.get(name).and_then(|service| service.spec.as_ref()) else {
        return Resolved::Missing;
    };
    if let Some(annotation) = crate::access::access_rule(&cache.services[name].metadata) {
        return Resolved::Restricted(annotation);
    }
    if spec.type_.as_deref() == Some("ExternalName") {
        return Resolved::ExternalName;
    }
    let family: IpAddr = match spec.ip_families.iter().flatten().next() {
        Some(family) if family == "IPv6" => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let slices = convert::of_family(&cache.slices_of(name), family);
    let ports = spec.ports.iter().flatten();
    let ports = ports.filter(|port| {
        convert::protocol(port.protocol.as_deref())
            .is_some_and(|protocol| has_udp || protocol == Protocol::Tcp)
    });
    let backends = |port| convert::backends(port, &slices, convert::Reach::Cluster(&cache.location));
    Resolved::Ports(ports.map(|port| (port.clone(), backends(port))).collect())
}
