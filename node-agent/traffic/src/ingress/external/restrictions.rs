//! Decides which addresses behind an ExternalName Service or an `auth-url` the proxy may dial. No I/O.

use std::{
    collections::{BTreeSet, HashMap},
    net::{IpAddr, SocketAddr},
    ops::RangeInclusive,
};

use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use skiff_ingress::BackendGroup;
use skiff_netns_proxy::Backend;
use skiff_pod_network::DualRange;

use super::{
    ExternalName, Purpose,
    egress::{Egress, Peer},
    groups::MAX_GROUPS,
};
use crate::{outside::is_permitted_outside, services::subscription::ResolvedService};

/// The limit on the addresses outside the cluster that one name leads to.
const MAX_ADDRESSES: usize = 64;

/// The reason why a name has no backends. The text completes "Service X leads to Y, which".
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(super) enum Fault {
    #[error("a node cannot resolve")]
    NotResolved,
    #[error("is a loopback, link-local or metadata address, that of a node, or that of a load balancer")]
    Host,
    #[error("is the address of a pod or a cluster IP; name a Service as NAME.NAMESPACE.svc")]
    Cluster,
    /// The text names a policy, and the rule that it lacks.
    #[error("the egress policies of the Ingress's namespace do not open to all its pods: {0}")]
    Egress(String),
    #[error("is no TCP port of an existing Service")]
    NoService,
    #[error("is another ExternalName Service")]
    Chained,
    #[error("is a Service with an access rule that is not supported")]
    Restricted,
    #[error(
        "is beyond the {MAX_GROUPS} ports of ExternalName Services and authentication servers that the Ingresses of a namespace may use"
    )]
    TooMany,
}

/// The facts about the cluster that the checks depend on.
#[derive(Debug, PartialEq)]
pub(super) struct Restrictions {
    /// The addresses that lead to a node: those of this machine, of all Nodes and of load balancers.
    pub hosts: BTreeSet<IpAddr>,
    pub pod_ranges: Vec<DualRange>,
    pub service_ranges: Vec<ipnet::IpNet>,
    /// By namespace, for those that have an egress policy.
    pub egress: HashMap<String, Egress>,
}

impl Restrictions {
    /// Returns the group of a name that resolves to `addresses`.
    pub fn outside(&self, name: &ExternalName, addresses: &BTreeSet<IpAddr>) -> Result<BackendGroup, Fault> {
        let backends = addresses.iter().take(MAX_ADDRESSES).map(|address| Backend {
            address: SocketAddr::new(address.to_canonical(), name.port),
            terminating: false,
        });
        let backends = keep_permitted(backends, |address| self.check_outside(name, address))?;
        if backends.is_empty() {
            return Err(Fault::NotResolved);
        }
        Ok(BackendGroup {
            protocol: name.protocol,
            backends,
            service: None,
        })
    }

    /// Returns the group of a name that stands for the Service `key`.
    pub fn service(
        &self,
        name: &ExternalName,
        key: &str,
        service: &ResolvedService,
    ) -> Result<BackendGroup, Fault> {
        let ports = match service {
            ResolvedService::Ports(ports) => ports,
            ResolvedService::Missing => return Err(Fault::NoService),
            ResolvedService::ExternalName(..) => return Err(Fault::Chained),
            ResolvedService::Restricted(_) => return Err(Fault::Restricted),
        };
        let found = ports.iter().find(|(port, _)| port.port == i32::from(name.port));
        let (port, group) = found.ok_or(Fault::NoService)?;
        let pods = Peer::Pods(key.split('/').next().unwrap_or_default());
        // A request wakes a sleeping Service, so the policies must also be asked about one that has no
        // endpoints.
        if group.backends.is_empty() {
            let number = match port.target_port {
                Some(IntOrString::Int(number)) => u16::try_from(number).ok(),
                _ => None,
            };
            self.check_egress(name, pods, &number.map_or(1..=u16::MAX, |number| number..=number))?;
        }
        let mut by_port = HashMap::new();
        let mut outside = 0;
        let backends = keep_permitted(group.backends.iter().cloned(), |address| {
            let port = address.port();
            if self.is_pod(address.ip()) {
                return by_port
                    .entry(port)
                    .or_insert_with(|| self.check_egress(name, pods, &(port..=port)))
                    .clone();
            }
            // The API server, pods on the host's network and hand-written endpoints have such addresses.
            outside += 1;
            if outside > MAX_ADDRESSES {
                return Err(Fault::Host);
            }
            self.check_outside(name, address)
        })?;
        Ok(BackendGroup {
            protocol: group.protocol,
            backends,
            service: group.service.clone(),
        })
    }

    fn is_pod(&self, address: IpAddr) -> bool {
        self.pod_ranges.iter().any(|range| range.contains(address))
    }

    fn check_outside(&self, name: &ExternalName, address: SocketAddr) -> Result<(), Fault> {
        let ip = address.ip().to_canonical();
        let port = address.port();
        if !is_permitted_outside(ip) || (name.purpose == Purpose::Backend && self.hosts.contains(&ip)) {
            return Err(Fault::Host);
        }
        if self.is_pod(ip) || self.service_ranges.iter().any(|range| range.contains(&ip)) {
            return Err(Fault::Cluster);
        }
        self.check_egress(name, Peer::Outside(ip), &(port..=port))
    }

    fn check_egress(
        &self,
        name: &ExternalName,
        peer: Peer<'_>,
        ports: &RangeInclusive<u16>,
    ) -> Result<(), Fault> {
        match self.egress.get(&name.namespace) {
            Some(egress) if !egress.allows(peer, ports) => Err(Fault::Egress(egress.remedy(peer, ports))),
            _ => Ok(()),
        }
    }
}

/// Returns the backends that pass `check`, or the first fault if all fail it.
fn keep_permitted(
    backends: impl Iterator<Item = Backend>,
    mut check: impl FnMut(SocketAddr) -> Result<(), Fault>,
) -> Result<Vec<Backend>, Fault> {
    let mut kept = Vec::new();
    let mut first_fault = None;
    for backend in backends {
        match check(backend.address) {
            Ok(()) => kept.push(backend),
            Err(fault) => first_fault = first_fault.or(Some(fault)),
        }
    }
    match first_fault {
        Some(fault) if kept.is_empty() => Err(fault),
        _ => Ok(kept),
    }
}
