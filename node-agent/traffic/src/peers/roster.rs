//! Tracks the peer information in Node objects, without any I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use k8s_openapi::api::core::v1::Node;
use kube::{ResourceExt as _, runtime::watcher::Event};
use skiff_pod_network::{DualRange, Peer};
use skiff_protocol::names::pki::NODE_KEY;

use super::{RELAY_ENDPOINT, TUNNEL_ENDPOINT, TUNNEL_KEY, key};
use crate::{
    mirror::Store,
    ports::notice::{self, KnownNode},
    relay::{RelayPeer, keys::ByNode},
};

/// The peer information of one Node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Entry {
    range: Option<DualRange>,
    /// The node's keys and endpoints, by their annotations.
    published: BTreeMap<&'static str, String>,
    machine: KnownNode,
}

/// The nodes of the cluster as last seen.
pub(super) struct Roster {
    own: String,
    nodes: Store<String, Entry>,
}

fn entry(node: &Node) -> Entry {
    let annotation = |name: &str| node.annotations().get(name).cloned();
    let ranges = node.spec.as_ref().and_then(|spec| spec.pod_cidrs.as_ref());
    let machine = KnownNode {
        listed: notice::listed_addresses(node),
        // A notice that does not parse reserves no port, which is the cautious reading.
        notice: annotation(notice::ANNOTATION)
            .and_then(|text| serde_json::from_str(&text).ok())
            .unwrap_or_default(),
    };
    let published = [NODE_KEY, TUNNEL_KEY, TUNNEL_ENDPOINT, RELAY_ENDPOINT].into_iter();
    Entry {
        machine,
        // The API validates the ranges. A node without any gets no route.
        range: ranges.and_then(|texts| texts.join(",").parse().ok()),
        published: published
            .filter_map(|name| Some((name, annotation(name)?)))
            .collect(),
    }
}

/// Replaces the addresses that a Node of a kind cluster publishes by those that its interface has.
pub(super) fn use_real_addresses(event: &mut Event<Node>, aliases: skiff_pod_network::aliases::Aliases) {
    let (Event::Apply(node) | Event::InitApply(node)) = event else {
        return;
    };
    for entry in node
        .status
        .iter_mut()
        .flat_map(|status| status.addresses.iter_mut().flatten())
    {
        if let Ok(address) = entry.address.parse() {
            entry.address = aliases.to_real(address).to_string();
        }
    }
}

impl Roster {
    pub fn new(own: &str) -> Self {
        Self {
            own: own.to_owned(),
            nodes: Store::new(),
        }
    }

    /// Applies a watch event, and returns whether anything changed.
    pub fn apply(&mut self, event: Event<Node>) -> bool {
        self.nodes.apply(event, Node::name_any, |node| Some(entry(&node)))
    }

    /// The number of nodes.
    pub fn size(&self) -> u32 {
        self.nodes.objects.len().try_into().unwrap_or(u32::MAX)
    }

    /// The podCIDRs of all nodes, this one too.
    pub fn ranges(&self) -> impl Iterator<Item = DualRange> {
        self.nodes.objects.values().filter_map(|entry| entry.range)
    }

    /// Returns the names and addresses of all nodes, including this one.
    pub fn names(&self) -> impl Iterator<Item = (&str, &[IpAddr])> {
        self.nodes
            .objects
            .iter()
            .map(|(name, entry)| (name.as_str(), entry.machine.listed.as_slice()))
    }

    /// Whether there is no other node.
    pub fn is_alone(&self) -> bool {
        self.others().next().is_none()
    }

    fn others(&self) -> impl Iterator<Item = (&String, &Entry)> {
        self.nodes.objects.iter().filter(|(name, _)| **name != self.own)
    }

    /// Whether this node's object has these annotations.
    pub fn has_own_annotations(&self, annotations: &[(&str, String)]) -> bool {
        self.nodes.objects.get(&self.own).is_some_and(|entry| {
            annotations
                .iter()
                .all(|(name, value)| entry.published.get(name) == Some(value))
        })
    }

    /// The addresses of the other nodes' hosts, including the further ones at which external IPs may be
    /// served.
    pub fn addresses(&self) -> BTreeSet<IpAddr> {
        self.others()
            .flat_map(|(_, entry)| entry.machine.addresses())
            .collect()
    }

    /// Returns the addresses and notices of all nodes.
    pub fn known_nodes(&self) -> Vec<KnownNode> {
        self.nodes
            .objects
            .values()
            .map(|entry| entry.machine.clone())
            .collect()
    }

    /// Returns the tunnel peers: the other nodes that have published a tunnel endpoint.
    pub fn peers(&self) -> Vec<Peer> {
        let peers = self.others().filter_map(|(name, entry)| {
            Some(Peer {
                name: name.clone(),
                key: key::parse(entry.published.get(TUNNEL_KEY)?)?,
                endpoint: entry.published.get(TUNNEL_ENDPOINT)?.parse().ok()?,
                range: entry.range?,
            })
        });
        peers.collect()
    }

    /// Returns the keys of the other nodes' certificates.
    pub fn node_keys(&self) -> ByNode {
        self.others()
            .map(|(name, entry)| (name.clone(), entry.published.get(NODE_KEY).cloned()))
            .collect()
    }

    /// Returns the relay peers: the other nodes that have published a relay endpoint.
    pub fn relay_peers(&self) -> Vec<RelayPeer> {
        let peers = self.others().filter_map(|(name, entry)| {
            let address: SocketAddr = entry.published.get(RELAY_ENDPOINT)?.parse().ok()?;
            Some(RelayPeer {
                name: name.clone(),
                range: entry.range?,
                address,
                key: entry.published.get(NODE_KEY).cloned(),
            })
        });
        peers.collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn node(name: &str, range: &str, endpoint: &str) -> Node {
        let key = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
        let annotations = json!({TUNNEL_KEY: key, TUNNEL_ENDPOINT: endpoint, RELAY_ENDPOINT: endpoint});
        let object = json!({"metadata": {"name": name, "annotations": annotations}, "spec": {"podCIDRs": range.split(',').collect::<Vec<_>>()}});
        serde_json::from_value(object).unwrap()
    }

    #[test]
    fn others_are_peers_once_they_have_said_all_and_this_node_never_is() {
        let mut roster = Roster::new("a");
        roster.apply(Event::Init);
        roster.apply(Event::InitApply(node("a", "10.0.0.0/24", "1.1.1.1:1")));
        assert!(roster.apply(Event::InitDone));
        assert!(roster.is_alone() && roster.peers().is_empty());
        let mut new: Node = node("b", "10.0.1.0/24", "2.2.2.2:2");
        let annotations = new.metadata.annotations.take();
        assert!(roster.apply(Event::Apply(new.clone())));
        assert!(!roster.is_alone() && roster.peers().is_empty());
        new.metadata.annotations = annotations;
        assert!(roster.apply(Event::Apply(new.clone())));
        assert!(!roster.apply(Event::Apply(new.clone())), "a heartbeat is no news");
        let peers = roster.peers();
        assert_eq!(peers.len(), 1);
        assert_eq!(
            (peers[0].key, peers[0].range.to_string().as_str()),
            ([1; 32], "10.0.1.0/24")
        );
        assert_eq!(roster.relay_peers()[0].name, "b");
        assert!(roster.has_own_annotations(&[(TUNNEL_ENDPOINT, "1.1.1.1:1".into())]));
        assert!(!roster.has_own_annotations(&[(TUNNEL_ENDPOINT, "1.1.1.2:1".into())]));
        assert!(roster.apply(Event::Delete(new)));
        assert!(roster.is_alone());
    }

    #[test]
    fn a_watch_that_starts_over_forgets_who_went_meanwhile() {
        let mut roster = Roster::new("a");
        roster.apply(Event::Apply(node("b", "10.0.1.0/24", "2.2.2.2:2")));
        roster.apply(Event::Init);
        roster.apply(Event::InitApply(node("c", "10.0.2.0/24", "3.3.3.3:3")));
        assert_eq!(
            roster.peers()[0].range.to_string(),
            "10.0.1.0/24",
            "until the list is complete"
        );
        assert!(roster.apply(Event::InitDone));
        assert_eq!(roster.peers()[0].range.to_string(), "10.0.2.0/24");
    }

    #[test]
    fn a_node_of_0_1_0_is_a_peer() {
        let node = serde_json::from_str(include_str!("../../../tests/golden/v1/node.json")).unwrap();
        let mut roster = Roster::new("a");
        roster.apply(Event::Apply(node));
        let tunnel = roster.peers().remove(0);
        let relay = roster.relay_peers().remove(0);
        let endpoint: SocketAddr = "198.51.100.1:51820".parse().unwrap();
        assert_eq!((tunnel.endpoint, relay.address), (endpoint, endpoint));
        assert_eq!(tunnel.range.to_string(), "10.42.1.0/24,fd00:42:0:1::/64");
        assert_eq!(roster.addresses(), [endpoint.ip()].into());
    }
}
