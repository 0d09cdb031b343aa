//! Finds where the load balancers of a kind cluster lead: from the addresses in their statuses, whichever
//! controller has written them, to their node ports. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
    sync::Arc,
};

use k8s_openapi::api::{core::v1::Service, discovery::v1::EndpointSlice};
use kube::ResourceExt as _;
use skiff_netns_proxy::Protocol;
use skiff_objects::ServiceFacts as _;
use skiff_pod_network::aliases::{Aliases, MACHINE, SUBNET};
use skiff_protocol::names::endpoint_slice::SERVICE_NAME;

use super::{Directory, address, demand::protocol_of};

/// The addresses of one Service that are served at most.
const MAX_ADDRESSES: usize = 8;

/// A Service of the type LoadBalancer, as the switch serves it.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Balancer {
    /// The addresses that pods reach. The machine has those in [`SUBNET`].
    pub addresses: Vec<Ipv4Addr>,
    /// The node ports behind each port.
    pub ports: BTreeMap<(Protocol, u16), Vec<SocketAddr>>,
    /// The clients that it admits; `None`: all.
    pub clients: Option<Arc<[RangeInclusive<IpAddr>]>>,
    /// The reasons why it does not answer everywhere, as texts for an event.
    pub faults: Vec<String>,
}

/// The nodes that may serve load balancers.
pub(super) struct Nodes<'a> {
    pub aliases: Aliases,
    pub directory: &'a Directory,
    /// The real addresses of the nodes that are connected and not cut off.
    pub serving: &'a [Ipv4Addr],
}

impl Balancer {
    /// `local` names the nodes with a ready endpoint, if only those serve external clients.
    pub fn new(service: &Service, local: Option<&BTreeSet<String>>, nodes: &Nodes<'_>) -> Self {
        let mut balancer = Self {
            clients: clients(service),
            ..Self::default()
        };
        balancer.add_addresses(service, nodes);
        let backends = backends(service, local, nodes);
        for port in service.spec.iter().flat_map(|spec| spec.ports.iter().flatten()) {
            let Some((protocol, number)) = protocol_of(port).zip(u16::try_from(port.port).ok()) else {
                continue;
            };
            match port.node_port.and_then(|number| u16::try_from(number).ok()) {
                None | Some(0) => balancer.faults.push(format!(
                    "port {number} does not answer at the load balancer's address, because it has no node port; set allocateLoadBalancerNodePorts to true"
                )),
                Some(node_port) => {
                    let backends = backends.iter().map(|node| SocketAddr::from((*node, node_port)));
                    balancer.ports.insert((protocol, number), backends.collect());
                }
            }
        }
        balancer
    }

    fn add_addresses(&mut self, service: &Service, nodes: &Nodes<'_>) {
        let statuses = service.status.iter().flat_map(|status| &status.load_balancer);
        for ingress in statuses.flat_map(|status| status.ingress.iter().flatten().take(MAX_ADDRESSES)) {
            let Some(address) = ingress.ip.as_ref().and_then(|ip| ip.parse::<Ipv4Addr>().ok()) else {
                continue;
            };
            if nodes.directory.has(nodes.aliases, address) {
                self.faults.push(format!(
                    "the address {address} does not answer, because a node or a container of the network kind has it"
                ));
            } else if SUBNET.contains(&address) {
                self.addresses.push(address);
            } else if ingress.ip_mode.as_deref() != Some("Proxy") && !nodes.aliases.real.contains(&address) {
                self.addresses.push(address);
                self.faults.push(format!(
                    "the address {address} answers only from pods; for the machine, choose one in {SUBNET}, the network kind"
                ));
            }
        }
    }

    /// Whether a client may use the load balancer.
    pub fn admits(&self, client: IpAddr) -> bool {
        let clients = self.clients.as_deref();
        clients.is_none_or(|ranges| ranges.iter().any(|range| range.contains(&client)))
    }
}

/// Returns the ranges of `loadBalancerSourceRanges`. One with the machine's address in the network admits the
/// machine's programs, which come from 127.0.0.1.
fn clients(service: &Service) -> Option<Arc<[RangeInclusive<IpAddr>]>> {
    let mut ranges = skiff_traffic::client_ranges(service)?;
    if ranges.iter().any(|range| range.contains(&IpAddr::V4(MACHINE))) {
        ranges.push(Ipv4Addr::LOCALHOST.into()..=Ipv4Addr::LOCALHOST.into());
    }
    Some(ranges.into())
}

fn backends(service: &Service, local: Option<&BTreeSet<String>>, nodes: &Nodes<'_>) -> Vec<Ipv4Addr> {
    let mut backends = Vec::new();
    for (number, node) in &nodes.directory.own {
        let real = address(nodes.aliases.real, *number);
        // Without any endpoint the Service may sleep, and every node can wake it.
        let has_endpoint = local.is_none_or(|names| names.is_empty() || names.contains(&node.name));
        if has_endpoint && nodes.serving.contains(&real) {
            backends.push(real);
        }
    }
    // Each node keeps its own record of the clients.
    if service
        .spec
        .as_ref()
        .and_then(|spec| spec.session_affinity.as_deref())
        == Some("ClientIP")
    {
        backends.truncate(1);
    }
    backends
}

/// Whether a Service is a load balancer whose clients reach only the endpoints on the node that they enter.
pub(super) fn is_local(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    service.is_load_balancer()
        && spec.and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local")
}

/// Returns the names of the nodes on which a Service has a ready endpoint.
pub(super) fn endpoint_nodes(service: &Service, slices: &[Arc<EndpointSlice>]) -> BTreeSet<String> {
    let own = slices.iter().filter(|slice| {
        slice.metadata.namespace == service.metadata.namespace
            && slice.labels().get(SERVICE_NAME) == service.metadata.name.as_ref()
    });
    let endpoints = own.flat_map(|slice| slice.endpoints.iter().flatten());
    let ready =
        endpoints.filter(|endpoint| endpoint.conditions.as_ref().and_then(|all| all.ready) != Some(false));
    ready.filter_map(|endpoint| endpoint.node_name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::lan::OwnNode;

    fn balancer(spec: Value, addresses: &[&str], local: Option<&[&str]>) -> Balancer {
        let ingress = Vec::from_iter(addresses.iter().map(|ip| json!({"ip": ip})));
        let service = json!({"spec": spec, "status": {"loadBalancer": {"ingress": ingress}}});
        let node = |name: &str| OwnNode {
            name: name.into(),
            is_server: false,
        };
        let directory = Directory {
            own: [(1, node("a")), (2, node("b")), (3, node("stopped"))].into(),
            others: [("other".into(), [127, 243, 2, 101].into())].into(),
            ..Directory::default()
        };
        let nodes = Nodes {
            aliases: Aliases {
                published: "127.243.1.0/24".parse().unwrap(),
                real: "10.243.0.0/24".parse().unwrap(),
            },
            directory: &directory,
            serving: &[[10, 243, 0, 101].into(), [10, 243, 0, 102].into()],
        };
        let local = local.map(|names| names.iter().map(|name| name.to_string()).collect());
        Balancer::new(&serde_json::from_value(service).unwrap(), local.as_ref(), &nodes)
    }

    #[test]
    fn a_port_leads_to_the_node_ports_of_the_nodes_that_can_serve_it() {
        let backends = |local| {
            let found = balancer(json!({"ports": [{"port": 80, "nodePort": 30080}]}), &[], local);
            Vec::from_iter(found.ports[&(Protocol::Tcp, 80)].iter().map(ToString::to_string))
        };
        assert_eq!(backends(None), ["10.243.0.101:30080", "10.243.0.102:30080"]);
        assert_eq!(backends(Some(&["b", "stopped"])), ["10.243.0.102:30080"]);
        assert_eq!(backends(Some(&[])).len(), 2);
        let found = balancer(json!({"ports": [{"port": 80}]}), &[], None);
        assert!(found.ports.is_empty() && found.faults[0].contains("no node port"));
    }

    #[test]
    fn a_load_balancer_never_takes_the_address_of_the_machine_or_of_a_node() {
        let all = ["127.243.0.1", "127.243.1.103", "127.243.2.101", "127.243.255.200"];
        let found = balancer(json!({}), &all, None);
        assert_eq!(found.addresses, [Ipv4Addr::new(127, 243, 255, 200)]);
        assert_eq!(found.faults.len(), 3);
    }

    #[test]
    fn the_machines_programs_count_as_the_gateway() {
        let admits = |range: &str| {
            let found = balancer(json!({"loadBalancerSourceRanges": [range]}), &[], None);
            found.admits(Ipv4Addr::LOCALHOST.into())
        };
        assert!(admits("127.243.0.0/16") && !admits("127.243.1.0/24"));
    }
}
