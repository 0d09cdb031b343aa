//! Shares the endpoints of selected Services with the Ingress and with Gateways, which therefore need no
//! watch of their own.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use k8s_openapi::api::core::v1::{Service, ServicePort};
use parking_lot::Mutex;
use skiff_ingress::{BackendGroup, BackendProtocol, GroupService};
use skiff_netns_proxy::{Protocol, Proxy};
use skiff_objects::ServiceFacts as _;
use tokio::sync::{Notify, watch};

use super::{ServiceCache, convert};

/// A Service as a backend.
#[derive(Debug, PartialEq)]
pub(crate) enum ResolvedService {
    Missing,
    /// The name that the Service stands for, and its ports.
    ExternalName(String, Vec<ServicePort>),
    /// The Service has this annotation, by which another ingress controller restricts access.
    Restricted(String),
    /// The ports with their usable endpoints.
    Ports(Vec<(ServicePort, BackendGroup)>),
}

impl ResolvedService {
    /// Returns the backends of each port by its number and protocol.
    pub fn groups(&self) -> HashMap<(i32, Protocol), &BackendGroup> {
        let Self::Ports(ports) = self else {
            return HashMap::new();
        };
        let groups = ports.iter().filter_map(|(port, group)| {
            Some(((port.port, convert::protocol(port.protocol.as_deref())?), group))
        });
        groups.collect()
    }
}

/// The requested Services by `namespace/name`. One that is absent has not been resolved yet.
pub(crate) type Services = BTreeMap<String, Arc<ResolvedService>>;

/// The Services that one subscriber follows.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    pub(super) wanted: Mutex<BTreeSet<String>>,
    /// Wakes the Service loop when `wanted` changes.
    pub(super) requested: Notify,
    resolved: watch::Sender<Services>,
    /// Counts the changes of `resolved`, under its lock.
    version: AtomicU64,
    /// The version that the subscriber has given to the HTTP proxy.
    applied: watch::Sender<u64>,
}

impl Subscription {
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

    /// Returns the version of the Services that the caller has borrowed from its receiver.
    pub fn version(&self) -> u64 {
        self.version.load(SeqCst)
    }

    /// Records that the HTTP proxy has the endpoints of this version.
    pub fn acknowledge(&self, version: u64) {
        self.applied.send_replace(version);
    }

    /// Waits until the HTTP proxy has the endpoints that have been published so far.
    pub async fn settled(&self) {
        let version = self.version();
        let _ = self
            .applied
            .subscribe()
            .wait_for(|applied| *applied >= version)
            .await;
    }

    /// Resolves the requested Services that are new or `dirty`.
    pub(super) fn publish(
        &self,
        cache: &ServiceCache,
        dirty: &BTreeSet<String>,
        has_udp: bool,
        proxy: &Proxy,
    ) {
        let wanted = self.wanted.lock();
        self.resolved.send_if_modified(|services| {
            services.retain(|name, _| wanted.contains(name));
            let mut changed = false;
            for name in wanted.iter() {
                if dirty.contains(name) || !services.contains_key(name) {
                    let new = Arc::new(resolve(cache, name, has_udp, proxy));
                    changed |= services.insert(name.clone(), Arc::clone(&new)) != Some(new);
                }
            }
            self.version.fetch_add(changed.into(), SeqCst);
            changed
        });
    }
}

pub(super) fn resolve(cache: &ServiceCache, name: &str, has_udp: bool, proxy: &Proxy) -> ResolvedService {
    let Some(service @ Service { spec: Some(spec), .. }) = cache.services.get(name).map(Arc::as_ref) else {
        return ResolvedService::Missing;
    };
    if let Some(annotation) = crate::access::access_rule(&service.metadata) {
        return ResolvedService::Restricted(annotation);
    }
    if service.is_external_name() {
        let host = spec.external_name.clone().unwrap_or_default();
        return ResolvedService::ExternalName(host, spec.ports.clone().unwrap_or_default());
    }
    let family: IpAddr = match spec.ip_families.iter().flatten().next() {
        Some(family) if family == "IPv6" => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let slices = convert::with_family(&cache.known_slices_of(name), family);
    let ports = spec.ports.as_deref().unwrap_or_default();
    let endpoints = convert::Endpoints::new(ports.len(), &slices, convert::Reach::Routes(&cache.location));
    let ports = ports.iter().enumerate().filter(|(_, port)| {
        convert::protocol(port.protocol.as_deref())
            .is_some_and(|protocol| has_udp || protocol == Protocol::Tcp)
    });
    let monitors = crate::sleep::settings(service).map(|settings| Arc::new(settings.monitors));
    let gate = proxy.gate(name);
    let with_group = ports.map(|(position, port)| {
        let group = BackendGroup {
            protocol: BackendProtocol::from_app_protocol(port.app_protocol.as_deref()),
            backends: endpoints.backends(position, port),
            service: u16::try_from(port.port).ok().map(|port| GroupService {
                gate: Arc::clone(&gate),
                port,
                monitors: monitors.clone(),
            }),
        };
        (port.clone(), group)
    });
    ResolvedService::Ports(with_group.collect())
}
