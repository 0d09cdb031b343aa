//! Lists the listeners that the cluster needs on the machine, as services of the proxy. No I/O.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4},
    sync::Arc,
};

use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt as _;
use skiff_netns_proxy::{self as proxy, Backend, Protocol};
use skiff_objects::ServiceFacts as _;
use skiff_protocol::gateway::SERVICE_ANNOTATION;
use skiff_traffic::ports::{Greeting, Role};

use super::{
    Aliases, SUBNET, SwitchConfig,
    balancers::{Balancer, Nodes},
    demand::{Demand, ports_of},
};

type Numbers = BTreeSet<(Protocol, u16)>;

/// A port of the machine that leads to a port of one node, whatever listens there.
#[derive(Clone, Copy, Debug)]
pub struct MappedPort {
    /// The protocol of both ports.
    pub protocol: Protocol,
    /// The machine's address and port.
    pub listen: SocketAddr,
    /// The node's address and port.
    pub target: SocketAddrV4,
}

impl MappedPort {
    /// Whether this port leaves no room for a node port at `addresses`, where none stands for all.
    fn displaces(&self, number: (Protocol, u16), addresses: &[IpAddr]) -> bool {
        let ip = self.listen.ip();
        let overlaps = |other: &IpAddr| other.is_unspecified() || *other == ip;
        (self.protocol, self.listen.port()) == number
            && (ip.is_unspecified() || addresses.is_empty() || addresses.iter().any(overlaps))
    }

    /// Returns the proxy's service, which has no backend unless its node is one of `nodes`.
    fn service(&self, name: &str, nodes: &[Ipv4Addr]) -> proxy::Service {
        let number = (self.protocol, self.target.port());
        let node = Vec::from_iter(nodes.iter().copied().filter(|node| node == self.target.ip()));
        let mut service = service(name, &[self.listen.ip()], [number].into(), &node);
        for port in &mut service.ports {
            port.node_port = Some(self.listen.port());
        }
        service
    }
}

/// A service of the proxy, and the objects that lack something if it cannot listen.
pub(super) struct Publication<'a> {
    pub service: proxy::Service,
    pub role: Role,
    pub owner: Owner<'a>,
}

pub(super) enum Owner<'a> {
    /// A Service, with the type whose ports these are: `NodePort` or `LoadBalancer`.
    Service(&'static str, &'a Service),
    /// A load balancer in the network `kind`, whose pods need no listener on the machine.
    Balancer(&'a Service),
    Ingresses,
    /// The cluster's layout, which has the mapped ports.
    Layout,
}

/// Returns the ports of the Ingress and of the Gateways at `addresses`.
fn for_ingress<'a>(
    config: &SwitchConfig,
    demand: &Demand,
    name: &str,
    addresses: &[IpAddr],
    nodes: &[Ipv4Addr],
) -> Publication<'a> {
    let gateways = demand.gateway_marker.iter();
    let mut ports =
        Numbers::from_iter(gateways.flat_map(|service| ports_of(service, |port| Some(port.port))));
    if !demand.ingresses.is_empty() {
        let ingress = [config.ingress.http_port, config.ingress.https_port];
        ports.extend(ingress.into_iter().flatten().map(|port| (Protocol::Tcp, port)));
    }
    Publication {
        service: service(name, addresses, ports, nodes),
        // The switch passes these ports on as they are, whether they are the Ingress's or a Gateway's.
        role: Role::Ingress(Greeting::Opaque),
        owner: Owner::Ingresses,
    }
}

/// Returns a Service's node ports at `addresses`, apart from those that mapped ports displace.
fn for_node_ports<'a>(
    config: &SwitchConfig,
    object: &'a Service,
    suffix: &str,
    addresses: &[IpAddr],
    nodes: &[Ipv4Addr],
) -> Publication<'a> {
    let mut ports: Numbers = ports_of(object, |port| port.node_port).collect();
    for mapped in &config.mapped_ports {
        ports.retain(|number| !mapped.displaces(*number, addresses));
    }
    Publication {
        service: service(&name(object, suffix), addresses, ports, nodes),
        role: Role::NodePort,
        owner: Owner::Service("NodePort", object),
    }
}

/// Returns the name of one of a Service's parts in the proxy.
fn name(object: &Service, suffix: &str) -> String {
    let namespace = object.namespace().unwrap_or_default();
    format!("{namespace}/{}:{suffix}", object.name_any())
}

/// Returns the proxy's services, apart from those [of the network `kind`](for_kind_network).
pub(super) fn publications<'a>(
    config: &SwitchConfig,
    demand: &'a Demand,
    nodes: &[Ipv4Addr],
) -> Vec<Publication<'a>> {
    let mut all = vec![for_ingress(
        config,
        demand,
        "Ingress",
        config.ingress.address.as_slice(),
        nodes,
    )];
    for (index, mapped) in config.mapped_ports.iter().enumerate() {
        all.push(Publication {
            service: mapped.service(&format!("mapped-port-{index}"), nodes),
            role: Role::HostPort,
            owner: Owner::Layout,
        });
    }
    for object in &demand.exposed {
        all.push(for_node_ports(
            config,
            object,
            "node-ports",
            &config.node_port_addresses,
            nodes,
        ));
    }
    if config.subnet.is_some() {
        return all;
    }
    for object in demand.exposed.iter().filter(|object| is_balancer(object)) {
        let shown = balancer_nodes(object, nodes);
        if demand.is_balancer_disabled && shown.is_empty() {
            continue;
        }
        let mut add = |suffix, address: IpAddr, role| {
            let ports = ports_of(object, |port| Some(port.port)).collect();
            let service = service(&name(object, suffix), &[address], ports, &shown);
            let owner = Owner::Service("LoadBalancer", object);
            all.push(Publication { service, role, owner });
        };
        add("load-balancer", config.balancer_address, Role::Balancer);
        if config.balancer_address != Ipv4Addr::LOCALHOST {
            add("localhost", Ipv4Addr::LOCALHOST.into(), Role::Spare);
        }
    }
    all
}

pub(super) fn balancers<'a>(demand: &'a Demand, nodes: &Nodes<'_>) -> Vec<(&'a Service, Balancer)> {
    let services = demand.exposed.iter().filter(|object| is_balancer(object));
    let balancer = |object: &Service| Balancer::new(object, demand.endpoint_nodes.get(&object.uid()), nodes);
    services.map(|object| (&**object, balancer(object))).collect()
}

/// Returns the listeners at the nodes' published addresses, and those of a kind cluster's load balancers.
pub(super) fn for_kind_network<'a>(
    config: &SwitchConfig,
    demand: &'a Demand,
    nodes: &Nodes<'_>,
    balancers: &[(&'a Service, Balancer)],
) -> Vec<Publication<'a>> {
    let mut all = Vec::new();
    for node in nodes.serving {
        all.extend(for_node(config, demand, nodes.aliases, *node));
    }
    for (object, balancer) in balancers.iter().filter(|(_, one)| !one.addresses.is_empty()) {
        let mut add = |suffix: &str, address: IpAddr, role| {
            let mut service = service(&name(object, suffix), &[address], Numbers::new(), &[]);
            let ports = balancer.ports.iter();
            service.ports = ports
                .map(|(number, backends)| port(*number, backends.clone()))
                .collect();
            service.clients.clone_from(&balancer.clients);
            let owner = Owner::Balancer(object);
            all.push(Publication { service, role, owner });
        };
        for address in balancer
            .addresses
            .iter()
            .filter(|address| SUBNET.contains(*address))
        {
            add(&format!("at-{address}"), (*address).into(), Role::Assigned);
        }
        add("load-balancer", config.balancer_address, Role::Spare);
        if config.balancer_address != Ipv4Addr::LOCALHOST {
            add("localhost", Ipv4Addr::LOCALHOST.into(), Role::Spare);
        }
    }
    all
}

/// Returns the listeners at the published address of one node, unless those on all addresses cover it.
fn for_node<'a>(
    config: &SwitchConfig,
    demand: &'a Demand,
    aliases: Aliases,
    node: Ipv4Addr,
) -> Vec<Publication<'a>> {
    let published = aliases.to_published(node.into());
    let is_everywhere =
        |addresses: &[IpAddr]| addresses.is_empty() || addresses.iter().any(IpAddr::is_unspecified);
    let mut all = Vec::new();
    if !is_everywhere(config.ingress.address.as_slice()) {
        all.push(for_ingress(
            config,
            demand,
            &format!("Ingress-at-{published}"),
            &[published],
            &[node],
        ));
    }
    if !is_everywhere(&config.node_port_addresses) {
        let suffix = format!("node-ports-at-{published}");
        let for_service =
            |object: &'a Arc<Service>| for_node_ports(config, object, &suffix, &[published], &[node]);
        all.extend(demand.exposed.iter().map(for_service));
    }
    all
}

/// Whether a Service is a load balancer. The ports of a Gateway's Service are opened with the Ingress's.
fn is_balancer(service: &Service) -> bool {
    service.is_load_balancer() && !service.annotations().contains_key(SERVICE_ANNOTATION)
}

/// Returns those of `nodes` whose addresses a load balancer shows.
fn balancer_nodes(service: &Service, nodes: &[Ipv4Addr]) -> Vec<Ipv4Addr> {
    let balancer = service
        .status
        .as_ref()
        .and_then(|status| status.load_balancer.as_ref());
    let shown = balancer
        .into_iter()
        .flat_map(|balancer| balancer.ingress.iter().flatten());
    let shown = shown.filter_map(|ingress| ingress.ip.as_ref()?.parse().ok());
    shown.filter(|ip| nodes.contains(ip)).collect()
}

fn port((protocol, port): (Protocol, u16), backends: Vec<SocketAddr>) -> proxy::Port {
    let backend = |address| Backend {
        address,
        terminating: false,
    };
    proxy::Port {
        name: String::new(),
        protocol,
        port,
        node_port: Some(port),
        backends: backends.into_iter().map(backend).collect(),
    }
}

fn service(name: &str, addresses: &[IpAddr], ports: Numbers, nodes: &[Ipv4Addr]) -> proxy::Service {
    let port = |number: (Protocol, u16)| {
        port(
            number,
            nodes.iter().map(|node| (*node, number.1).into()).collect(),
        )
    };
    proxy::Service {
        name: name.to_owned(),
        addresses: Vec::new(),
        ports: ports.into_iter().map(port).collect(),
        affinity: None,
        host_addresses: addresses.to_vec(),
        external: Vec::new(),
        clients: None,
    }
}
