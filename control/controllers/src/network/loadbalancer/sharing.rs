//! Decides which Services may have one address of the pool together. No I/O.
//!
//! The rules are MetalLB's: the same sharing key, different ports, and nodes that can announce the address
//! for all of them. A key is no secret, so in addition the *owner* must consent to Services of other
//! namespaces, which are its *guests*. The owner is the Service that has had the address longest among those
//! that are no guests.
//!
//! A Service that the owner does not admit loses the address. A conflict over a port costs nobody the
//! address: the port stays with the Service whose status lists it.
//!
//! The age of a Service at its address is the `lastTransitionTime` of `skiff.dev/AddressFromPool`, which is
//! at least a second after that of the Services that were there before. A guest's condition has the reason
//! `Borrowed`. A new Service that requests no address joins one of its own namespace, if the rules allow
//! that.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::Ipv4Addr,
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PortStatus, Service};
use skiff_protocol::{
    gateway::SERVICE_ANNOTATION, ingress::claims::SHARED_WITH_ANNOTATION, names::load_balancer::FROM_POOL,
};

use super::{is_local, pool, status::stored};
use crate::{machinery::Object, network::sleep::service::sleep_after};

/// The reason of a guest's condition [`FROM_POOL`].
pub(super) const GUEST_REASON: &str = "Borrowed";
/// The `error` in the status of a port that another Service holds.
const PORT_ERROR: &str = "skiff.dev/PortInUse";

/// MetalLB's annotations with the sharing key. The first that a Service has counts.
const KEYS: [&str; 2] = [
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
];

/// A port of an address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    number: i32,
    protocol: String,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.protocol)
    }
}

/// A Service's address and its ports there. All of it is stored in the status, which a tenant cannot write.
#[derive(Clone, Debug)]
pub(super) struct Allocation {
    pub service: Arc<Service>,
    pub address: Ipv4Addr,
    /// The time at which the Service got the address.
    pub since: Timestamp,
    /// Whether another namespace owns the address.
    pub is_guest: bool,
    /// The ports that the Service holds, or `None` for a status of release 0.4.0 or earlier. A port that has
    /// left the spec is held until it has left the status too, so that two statuses never list one port.
    pub ports: Option<BTreeSet<Port>>,
}

impl Allocation {
    /// Reads the allocation from a Service's status. Without the condition [`FROM_POOL`], it counts from
    /// `now`.
    pub fn from_status(service: &Arc<Service>, now: Timestamp) -> Option<Self> {
        let condition = stored(service, FROM_POOL, "True");
        let granted = |statuses: &Vec<PortStatus>| {
            let granted = statuses.iter().filter(|status| status.error.is_none());
            let port = |status: &PortStatus| Port {
                number: status.port,
                protocol: status.protocol.clone(),
            };
            granted.map(port).collect()
        };
        Some(Self {
            address: pool::address(service)?,
            since: condition.map_or(now, |condition| condition.last_transition_time.0),
            is_guest: condition.is_some_and(|condition| condition.reason == GUEST_REASON),
            ports: pool::ingress(service)?.ports.as_ref().map(granted),
            service: Arc::clone(service),
        })
    }

    /// Orders the allocations of an address, the owner's first.
    pub fn seniority(&self) -> (bool, Timestamp, &str, &str) {
        let service = &self.service;
        (self.is_guest, self.since, service.namespace(), service.name())
    }

    /// Returns the ports of the spec that the Service does not hold.
    pub fn refused_ports(&self) -> impl Iterator<Item = Port> {
        ports(&self.service).filter(|port| !self.holds(port))
    }

    /// Returns an entry for each port of the spec.
    pub fn port_statuses(&self) -> Vec<PortStatus> {
        let status = |port: Port| PortStatus {
            error: (!self.holds(&port)).then(|| PORT_ERROR.to_owned()),
            port: port.number,
            protocol: port.protocol,
        };
        ports(&self.service).map(status).collect()
    }

    pub fn holds(&self, port: &Port) -> bool {
        match &self.ports {
            Some(held) => held.contains(port),
            None => ports(&self.service).any(|own| own == *port),
        }
    }

    /// Whether this Service keeps `port` from `other`. Both hold it only if the status of an earlier release
    /// is involved.
    fn keeps_from(&self, other: &Self, port: &Port) -> bool {
        let [own, others] = [self, other].map(|one| (one.ports.is_none(), one.seniority()));
        self.holds(port) && (!other.holds(port) || own < others)
    }
}

/// The reason why a Service with a sharing key cannot join an address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// The owner has another key, or none.
    #[error("it does not have the same sharing key")]
    Key,
    /// The owner has not consented.
    #[error("its annotation {} does not list this namespace", SHARED_WITH_ANNOTATION)]
    Namespace,
    /// No node could announce the address for both.
    #[error(
        "with externalTrafficPolicy Local, both need that policy, the same selector and the same ability to sleep"
    )]
    Endpoints,
    /// A Service on the address has this protocol and port.
    #[error("port {0} is in use there")]
    Port(Port),
}

/// Returns the sharing key of a Service. The Service of a Gateway has none, because a Gateway owns all ports
/// of its address.
pub(super) fn key(service: &Service) -> Option<&str> {
    let annotations = service.annotations();
    let key = KEYS.iter().find_map(|name| annotations.get(*name))?;
    (!key.is_empty() && !annotations.contains_key(SERVICE_ANNOTATION)).then_some(key.as_str())
}

/// Updates the allocation of a Service beside the `others` on its address, which are sorted by seniority. The
/// Service gets those ports of its spec that no other holds.
pub(super) fn renew(allocation: Allocation, others: &[&Allocation]) -> Result<Allocation, Conflict> {
    let service = &allocation.service;
    let owner = others
        .first()
        .filter(|first| first.seniority() < allocation.seniority());
    if let Some(owner) = owner {
        admit(&owner.service, service)?;
    }
    let is_free = |port: &Port| !others.iter().any(|other| other.keeps_from(&allocation, port));
    Ok(Allocation {
        // While the owner is still marked as a guest, the Services of its namespace must not pass it.
        is_guest: owner
            .is_some_and(|owner| owner.is_guest || owner.service.namespace() != service.namespace()),
        ports: Some(ports(service).filter(is_free).collect()),
        ..allocation
    })
}

/// Lets a Service onto an address after the `others`, which are sorted by seniority, if it can have all its
/// ports there.
pub(super) fn join(
    service: &Arc<Service>,
    address: Ipv4Addr,
    others: &[&Allocation],
    now: Timestamp,
) -> Result<Allocation, Conflict> {
    // Times are stored in whole seconds, and a newcomer must rank after all holders.
    let after = |other: &&Allocation| other.since.checked_add(SignedDuration::from_secs(1)).ok();
    let newcomer = Allocation {
        service: Arc::clone(service),
        address,
        since: others.iter().filter_map(after).fold(now, Timestamp::max),
        is_guest: true,
        ports: Some(BTreeSet::new()),
    };
    let allocation = renew(newcomer, others)?;
    let refused = allocation.refused_ports().next();
    match refused {
        Some(port) => Err(Conflict::Port(port)),
        None => Ok(allocation),
    }
}

fn admit(owner: &Service, service: &Service) -> Result<(), Conflict> {
    if key(owner).is_none() || key(owner) != key(service) {
        return Err(Conflict::Key);
    }
    if !consents(owner, service.namespace()) {
        return Err(Conflict::Namespace);
    }
    if !have_same_announcers(owner, service) {
        return Err(Conflict::Endpoints);
    }
    Ok(())
}

fn consents(owner: &Service, namespace: &str) -> bool {
    let listed = owner.annotations().get(SHARED_WITH_ANNOTATION);
    let mut listed = listed.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    owner.namespace() == namespace || listed.any(|name| name == namespace || name == "*")
}

/// Whether the same nodes are eligible to announce the addresses of two Services: all nodes, or those that
/// run the same pods.
fn have_same_announcers(one: &Service, other: &Service) -> bool {
    fn pods(service: &Service) -> Option<(&str, &BTreeMap<String, String>, bool)> {
        let selector = service.spec.as_ref()?.selector.as_ref()?;
        // Every node may announce a Service that can sleep.
        (!selector.is_empty()).then(|| (service.namespace(), selector, sleep_after(service).is_some()))
    }
    match (is_local(one), is_local(other)) {
        (false, false) => true,
        (true, true) => pods(one).is_some() && pods(one) == pods(other),
        _ => false,
    }
}

fn ports(service: &Service) -> impl Iterator<Item = Port> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| Port {
        number: port.port,
        protocol: port.protocol.as_deref().unwrap_or("TCP").to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Builds a Service with the key `k` and one port, in the namespace `a`. `changes` replaces the values at
    /// JSON pointers.
    fn allocation(port: i32, changes: &[(&str, Value)]) -> Allocation {
        let mut service = json!({
            "metadata": {"namespace": "a", "annotations": {KEYS[1]: "k"}},
            "spec": {"externalTrafficPolicy": "Cluster", "selector": {"app": "x"}, "ports": [{"port": port, "protocol": "TCP"}]},
        });
        for (pointer, value) in changes {
            *service.pointer_mut(pointer).unwrap() = value.clone();
        }
        Allocation {
            service: Arc::new(serde_json::from_value(service).unwrap()),
            address: Ipv4Addr::LOCALHOST,
            since: Timestamp::UNIX_EPOCH,
            is_guest: false,
            ports: None,
        }
    }

    fn tcp(number: i32) -> Port {
        let protocol = "TCP".to_owned();
        Port { number, protocol }
    }

    #[test]
    fn services_share_by_the_rules_of_metallb_and_with_the_consent_of_the_owner() {
        let notes = |notes: Value| ("/metadata/annotations", notes);
        let consent = |to: &str| notes(json!({KEYS[0]: "k", SHARED_WITH_ANNOTATION: to}));
        let foreign = || ("/metadata/namespace", json!("b"));
        let local = || ("/spec/externalTrafficPolicy", json!("Local"));
        let selects = |selector: Value| ("/spec/selector", selector);
        let port = || ("/spec/ports/0/port", json!(1));
        let udp = ("/spec/ports/0/protocol", json!("UDP"));
        let key = || Err(Conflict::Key);
        let namespace = || Err(Conflict::Namespace);
        let endpoints = || Err(Conflict::Endpoints);
        for (owner, joiner, expected) in [
            (vec![], vec![], Ok(())),
            (vec![], vec![port()], Err(Conflict::Port(tcp(1)))),
            (vec![], vec![port(), udp], Ok(())),
            (vec![], vec![notes(json!({KEYS[0]: "k", KEYS[1]: "old"}))], Ok(())),
            (vec![], vec![notes(json!({KEYS[0]: "other"}))], key()),
            (vec![notes(json!({}))], vec![], key()),
            (
                vec![notes(json!({KEYS[0]: ""}))],
                vec![notes(json!({KEYS[0]: ""}))],
                key(),
            ),
            (
                vec![notes(json!({KEYS[0]: "k", SERVICE_ANNOTATION: "1"}))],
                vec![],
                key(),
            ),
            (vec![], vec![foreign()], namespace()),
            (vec![], vec![foreign(), consent("*")], namespace()),
            (vec![consent("bb")], vec![foreign()], namespace()),
            (vec![consent("c, b")], vec![foreign()], Ok(())),
            (vec![consent("*")], vec![foreign()], Ok(())),
            (vec![], vec![selects(json!({"app": "y"}))], Ok(())),
            (vec![local()], vec![local()], Ok(())),
            (vec![local()], vec![], endpoints()),
            (vec![], vec![local()], endpoints()),
            (
                vec![local()],
                vec![local(), selects(json!({"app": "y"}))],
                endpoints(),
            ),
            (
                vec![local(), selects(json!({}))],
                vec![local(), selects(json!({}))],
                endpoints(),
            ),
            (vec![local(), consent("b")], vec![local(), foreign()], endpoints()),
        ] {
            let first = allocation(1, &owner);
            let second = allocation(2, &joiner);
            let result = join(&second.service, first.address, &[&first], first.since);
            assert_eq!(result.map(drop), expected, "{owner:?} {joiner:?}");
        }
    }

    #[test]
    fn seniority_decides_over_a_port_only_between_statuses_that_list_no_ports() {
        let listing = |ports: Option<&[i32]>, second| Allocation {
            ports: ports.map(|ports| ports.iter().copied().map(tcp).collect()),
            since: Timestamp::from_second(second).unwrap(),
            ..allocation(1, &[])
        };
        for (senior, junior, winners) in [
            (None, None, [true, false]),
            (None, Some(&[1][..]), [false, true]),
            (Some(&[2][..]), None, [false, true]),
            (Some(&[2]), Some(&[1]), [false, true]),
            (Some(&[1]), Some(&[2]), [true, false]),
            (Some(&[1]), None, [true, false]),
        ] {
            let senior = listing(senior, 0);
            let junior = listing(junior, 1);
            let gets_port = |one: &Allocation, other| renew(one.clone(), &[other]).unwrap().holds(&tcp(1));
            let seen = [gets_port(&senior, &junior), gets_port(&junior, &senior)];
            assert_eq!(seen, winners, "{:?} {:?}", senior.ports, junior.ports);
        }
    }
}
