//! Decides which listeners get their ports and host names.
//!
//! Listeners are placed in the order of the Gateway API, by age. But a listener is also refused if it
//! conflicts with a reservation of another namespace, so between namespaces age decides only among listeners
//! that ask at the same time.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use skiff_protocol::{gateway::Protocol, ports::NodePortRange};

use crate::{Fault, hostname::covers, listeners::Listener};

/// Limits on what the Gateways and ListenerSets of one namespace make every node hold.
const NAMESPACE_LISTENERS: usize = 1024;
const NAMESPACE_PORTS: usize = 128;
/// The most ports in a cluster, because a node's report on all of them must fit into an annotation.
const CLUSTER_PORTS: usize = 768;
/// The start of the message for a listener that is beyond a limit.
pub const LIMIT_MESSAGE: &str = "the limit of";

/// A scope, a port, and whether the port is UDP.
type PortKey = (String, u16, bool);

/// A listener's request for a host name on a port. Statuses store it as JSON, so the names of the fields must
/// not change.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Claim {
    pub port: u16,
    pub protocol: Protocol,
    pub hostname: String,
    /// The UID of the listener's Gateway.
    pub gateway: String,
    /// Claims with the same scope share their addresses. It is empty for the addresses of the nodes.
    pub scope: String,
    /// The namespace of the Gateway or ListenerSet that has the listener.
    #[serde(skip)]
    pub namespace: String,
    #[serde(skip)]
    pub is_of_set: bool,
}

impl Claim {
    fn key(&self) -> PortKey {
        (self.scope.clone(), self.port, self.protocol == Protocol::Udp)
    }

    /// Returns why this claim and another on its port exclude each other. The message is for a tenant, so it
    /// does not name the other.
    fn conflict(&self, other: &Self) -> Option<Fault> {
        let can_share = |is: fn(Protocol) -> bool| is(self.protocol) && is(other.protocol);
        if !can_share(Protocol::is_tls) && !can_share(|protocol| protocol == Protocol::Http) {
            return Some(Fault::new(
                "ProtocolConflict",
                "another listener has this port, and their protocols cannot share it",
            ));
        }
        (self.hostname == other.hostname)
            .then(|| Fault::new("HostnameConflict", "another listener has this port and host name"))
    }

    /// Whether this claim would take a host name out of the wider one of another namespace's Gateway.
    fn narrows(&self, other: &Self) -> bool {
        self.namespace != other.namespace
            && self.gateway != other.gateway
            && covers(&other.hostname, &self.hostname)
    }

    /// Whether only the order of the Gateway API decides between this claim and a reservation. That is so
    /// within a namespace, and for a Gateway against its own ListenerSets, over which the specification gives
    /// it precedence.
    fn may_displace(&self, reservation: &Self) -> bool {
        self.namespace == reservation.namespace || self.gateway == reservation.gateway && !self.is_of_set
    }
}

/// The claims on one port.
#[derive(Default)]
struct Port {
    reservations: Vec<Claim>,
    placed: Vec<Claim>,
}

impl Port {
    fn refusal(&self, claim: &Claim) -> Option<Fault> {
        // A wider name of another namespace does not cover what the claim's namespace holds under it. A
        // ListenerSet holds its names only on its Gateway, which may have let it under a wildcard.
        let own_reservations = self.reservations.iter().filter(|reservation| {
            reservation.namespace == claim.namespace
                && (reservation.gateway == claim.gateway || !reservation.is_of_set)
                && covers(&reservation.hostname, &claim.hostname)
        });
        let narrowest = own_reservations
            .max_by_key(|reservation| (reservation.hostname == claim.hostname, reservation.hostname.len()));
        let reservations = self
            .reservations
            .iter()
            .filter(|reservation| !claim.may_displace(reservation));
        self.placed.iter().chain(reservations).find_map(|other| {
            let is_exempt = narrowest.is_some_and(|own| covers(&other.hostname, &own.hostname));
            claim.conflict(other).or_else(|| {
                let message = "a Gateway of another namespace covers this host name on this port";
                (claim.narrows(other) && !is_exempt).then(|| Fault::new("HostnameConflict", message))
            })
        })
    }
}

/// Allocates ports to listeners.
#[derive(Default)]
pub struct Ports {
    /// The ports that are held or have a listener.
    ports: HashMap<PortKey, Port>,
    /// The numbers of listeners and ports by namespace.
    used: HashMap<String, (usize, usize)>,
}

impl Ports {
    /// Reserves a claim for its namespace, unless an earlier reservation excludes it. All reservations must
    /// be added before any listener is placed.
    pub fn reserve(&mut self, claim: Claim) {
        let reservations = &mut self.ports.entry(claim.key()).or_default().reservations;
        let excludes = |earlier: &Claim| {
            !claim.may_displace(earlier) && !earlier.may_displace(&claim) && claim.conflict(earlier).is_some()
        };
        if !reservations.iter().any(excludes) {
            reservations.push(claim);
        }
    }

    /// Places the listeners of one object.
    pub fn place(&mut self, listeners: &mut [Listener], node_ports: NodePortRange) {
        let mut candidates = Vec::new();
        for (index, listener) in listeners.iter_mut().enumerate() {
            let Some(claim) = listener.claim.clone() else {
                continue;
            };
            if node_ports.contains(claim.port) {
                let message = format!("the ports {node_ports} are reserved for node ports; choose another");
                listener.refusal = Some(Fault::new("PortUnavailable", message));
                continue;
            }
            let key = claim.key();
            match self.ports.get(&key).and_then(|port| port.refusal(&claim)) {
                Some(fault) => listener.refusal = Some(fault),
                None => candidates.push((index, key, claim)),
            }
        }
        // If listeners of one object conflict, the specification allows no winner.
        let conflicts = candidates.iter().map(|(index, key, claim)| {
            let mut siblings = candidates
                .iter()
                .filter(|other| other.0 != *index && other.1 == *key);
            siblings.find_map(|(_, _, other)| claim.conflict(other))
        });
        let conflicts: Vec<_> = conflicts.collect();
        for ((index, key, claim), conflict) in candidates.into_iter().zip(conflicts) {
            let placed = match conflict {
                Some(fault) => Err(fault),
                None => self.charge(&claim.namespace, &key),
            };
            match placed {
                Err(fault) => listeners[index].refusal = Some(fault),
                Ok(()) => {
                    listeners[index].has_port = true;
                    self.ports.entry(key).or_default().placed.push(claim);
                }
            }
        }
    }

    fn charge(&mut self, namespace: &str, key: &PortKey) -> Result<(), Fault> {
        let (listeners, ports) = self.used.entry(namespace.to_owned()).or_default();
        let port = self.ports.get(key);
        let is_first = port.is_none_or(|port| port.placed.is_empty());
        let limit = if *listeners == NAMESPACE_LISTENERS {
            format!("{NAMESPACE_LISTENERS} listeners in a namespace")
        } else if is_first && *ports == NAMESPACE_PORTS {
            format!("{NAMESPACE_PORTS} ports in a namespace")
        } else if port.is_none() && self.ports.len() >= CLUSTER_PORTS {
            format!("{CLUSTER_PORTS} ports in a cluster")
        } else {
            *listeners += 1;
            *ports += usize::from(is_first);
            return Ok(());
        };
        Err(Fault::new(
            "PortUnavailable",
            format!("{LIMIT_MESSAGE} {limit} is reached"),
        ))
    }
}
