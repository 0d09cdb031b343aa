//! Decides which Services may have one address of the pool together. No I/O.
//!
//! The rules are MetalLB's: the same sharing key, different ports, and nodes that can announce the address for all of them. A key is no
//! secret, so in addition the *owner*, which has had the address longest, must consent to Services of other namespaces. In a conflict, the
//! Service that came to the address later loses it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Service;
use skiff_protocol::{
    gateway::SERVICE_ANNOTATION, ingress::claims::SHARED_WITH_ANNOTATION, names::load_balancer::FROM_POOL,
};

use super::{is_local, pool};
use crate::{machinery::Object, network::sleep::service::sleep_after};

/// MetalLB's annotations with the sharing key. The first that a Service has counts.
const KEYS: [&str; 2] = [
    "metallb.io/allow-shared-ip",
    "metallb.universe.tf/allow-shared-ip",
];

/// A Service's hold on an address.
#[derive(Clone, Debug)]
pub(super) struct Tenure {
    pub service: Arc<Service>,
    pub address: Ipv4Addr,
    /// The time at which the Service got the address. It is stored in the condition [`FROM_POOL`], which a tenant cannot write.
    pub since: Timestamp,
}

impl Tenure {
    /// Reads the tenure from a Service's status. Without the condition, it counts from `now`.
    pub fn of(service: &Arc<Service>, now: Timestamp) -> Option<Self> {
        let mut conditions = service.status.as_ref()?.conditions.iter().flatten();
        let condition = conditions.find(|known| known.type_ == FROM_POOL && known.status == "True");
        Some(Self {
            address: pool::address(service)?,
            since: condition.map_or(now, |condition| condition.last_transition_time.0),
            service: Arc::clone(service),
        })
    }

    /// Orders the tenures of an address, longest first.
    pub fn seniority(&self) -> (Timestamp, &str, &str) {
        (self.since, self.service.namespace(), self.service.name())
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
    #[error("port {1}/{0} is in use there")]
    Port(String, i32),
}

/// Returns the sharing key of a Service. The Service of a Gateway has none, because a Gateway owns all ports of its address.
pub(super) fn key(service: &Service) -> Option<&str> {
    let annotations = service.annotations();
    let key = KEYS.iter().find_map(|name| annotations.get(*name))?;
    (!key.is_empty() && !annotations.contains_key(SERVICE_ANNOTATION)).then_some(key.as_str())
}

/// Checks that `service` may be on an address after `seniors`, which is not empty and starts with the owner. A senior that is itself about
/// to lose the address does not count.
pub(super) fn check(service: &Service, seniors: &[&Tenure]) -> Result<(), Conflict> {
    let [owner, others @ ..] = seniors else {
        return Ok(());
    };
    let mut used = BTreeSet::from_iter(ports(&owner.service));
    for other in others {
        if admit(&owner.service, &used, &other.service).is_ok() {
            used.extend(ports(&other.service));
        }
    }
    admit(&owner.service, &used, service)
}

fn admit(owner: &Service, used: &BTreeSet<(&str, i32)>, service: &Service) -> Result<(), Conflict> {
    if key(owner).is_none() || key(owner) != key(service) {
        return Err(Conflict::Key);
    }
    if !consents(owner, service.namespace()) {
        return Err(Conflict::Namespace);
    }
    if !have_same_announcers(owner, service) {
        return Err(Conflict::Endpoints);
    }
    match ports(service).find(|port| used.contains(port)) {
        Some((protocol, port)) => Err(Conflict::Port(protocol.to_owned(), port)),
        None => Ok(()),
    }
}

fn consents(owner: &Service, namespace: &str) -> bool {
    let listed = owner.annotations().get(SHARED_WITH_ANNOTATION);
    let mut listed = listed.into_iter().flat_map(|list| list.split(',')).map(str::trim);
    owner.namespace() == namespace || listed.any(|name| name == namespace || name == "*")
}

/// Whether the same nodes are eligible to announce the addresses of two Services: all nodes, or those that run the same pods.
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

fn ports(service: &Service) -> impl Iterator<Item = (&str, i32)> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.map(|port| (port.protocol.as_deref().unwrap_or("TCP"), port.port))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Builds a Service with the key `k` and one port, in the namespace `a`. `changes` replaces the values at JSON pointers.
    fn tenure(port: i32, changes: &[(&str, Value)]) -> Tenure {
        let mut service = json!({
            "metadata": {"namespace": "a", "annotations": {KEYS[1]: "k"}},
            "spec": {"externalTrafficPolicy": "Cluster", "selector": {"app": "x"}, "ports": [{"port": port, "protocol": "TCP"}]},
        });
        for (pointer, value) in changes {
            *service.pointer_mut(pointer).unwrap() = value.clone();
        }
        Tenure {
            service: Arc::new(serde_json::from_value(service).unwrap()),
            address: Ipv4Addr::LOCALHOST,
            since: Timestamp::UNIX_EPOCH,
        }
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
        let (key, namespace) = (|| Err(Conflict::Key), || Err(Conflict::Namespace));
        let endpoints = || Err(Conflict::Endpoints);
        for (owner, joiner, expected) in [
            (vec![], vec![], Ok(())),
            (vec![], vec![port()], Err(Conflict::Port("TCP".into(), 1))),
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
            let result = check(&tenure(2, &joiner).service, &[&tenure(1, &owner)]);
            assert_eq!(result, expected, "{owner:?} {joiner:?}");
        }
    }

    #[test]
    fn only_a_senior_that_may_stay_keeps_a_port_from_a_junior() {
        let (owner, junior) = (tenure(1, &[]), tenure(2, &[]));
        let stranger = tenure(2, &[("/metadata/namespace", json!("b"))]);
        assert_eq!(check(&junior.service, &[&owner, &stranger]), Ok(()));
        assert_eq!(
            check(&junior.service, &[&owner, &tenure(2, &[])]),
            Err(Conflict::Port("TCP".into(), 2))
        );
    }
}
