//! A claim on one address, protocol and port of the host.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use skiff_netns_proxy::{self as proxy, Protocol};

/// The address that stands for all addresses of both families.
const ALL: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

/// The use that skiff has for a port of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Purpose {
    /// An API server.
    Api,
    /// The kubelet endpoint.
    Kubelet,
    /// The API forwarder.
    Forwarder,
    /// The tunnel between nodes.
    Tunnel,
    /// The relay between nodes.
    Relay,
    /// The health checks of the Service proxy.
    ProxyHealth,
    /// A program of the machine has the port on loopback, and pods reach it there.
    SharedWithPods,
}

/// The protocol that the clients of an Ingress or Gateway port start with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Greeting {
    /// Plain HTTP.
    Http,
    /// A TLS handshake.
    Tls,
    /// Anything: the listener passes TCP or UDP on.
    Opaque,
}

/// The kind of listener that a claim is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// A listener of skiff itself.
    Own(Purpose),
    /// A port of the built-in Ingress that a flag names.
    ConfiguredIngress(Greeting),
    /// A registry or mirror on this machine that the node pulls from without a verified certificate.
    Registry,
    /// A default port of the built-in Ingress.
    Ingress(Greeting),
    /// A Gateway's listener at the node's addresses.
    Gateway(Greeting),
    /// A Gateway's listener at its address from the pool.
    PoolGateway,
    /// A node port or a health-check node port.
    NodePort,
    /// A pod's `hostPort`.
    HostPort,
    /// A LoadBalancer at the node's local address, to which its published address leads.
    Balancer,
    /// A LoadBalancer at a further local address, such as 127.0.0.1. The Service works without it.
    Spare,
    /// A LoadBalancer at an address that a controller has given to it, as from the pool.
    Assigned,
    /// An entry of `externalIPs` that the machine has.
    ExternalIp,
}

impl Role {
    /// Whether the claim follows from the node's configuration, and not from objects of the cluster.
    pub(super) fn is_configured(self) -> bool {
        matches!(self, Self::Own(_) | Self::ConfiguredIngress(_) | Self::Registry)
    }

    /// Whether the claim is a Service's.
    pub fn is_of_service(self) -> bool {
        matches!(
            self,
            Self::NodePort | Self::Balancer | Self::Spare | Self::Assigned | Self::ExternalIp
        )
    }

    /// Whether the claim is a Gateway's.
    pub(crate) fn is_of_gateway(self) -> bool {
        matches!(self, Self::Gateway(_) | Self::PoolGateway)
    }

    /// Returns the protocol of a port of the built-in Ingress; `None` for other roles.
    pub(super) fn ingress_greeting(self) -> Option<Greeting> {
        match self {
            Self::Ingress(greeting) | Self::ConfiguredIngress(greeting) => Some(greeting),
            _ => None,
        }
    }
}

/// A wish to listen on the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Claim {
    /// The kind of listener.
    pub role: Role,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The address in its one spelling: `[::]` stands for all addresses, and an IPv4 address is never mapped
    /// into IPv6.
    pub address: SocketAddr,
}

impl Claim {
    /// Creates a claim. Without an address, or with an unspecified one, it is for all addresses.
    pub fn new(role: Role, protocol: Protocol, ip: Option<IpAddr>, port: u16) -> Self {
        Self {
            role,
            protocol,
            address: SocketAddr::new(canonical(ip.unwrap_or(ALL)), port),
        }
    }

    /// Creates a claim for each of `addresses`, or one for all addresses if the list is empty.
    pub(crate) fn at_each(role: Role, protocol: Protocol, addresses: &[IpAddr], port: u16) -> Vec<Self> {
        let addresses = if addresses.is_empty() { &[ALL] } else { addresses };
        let claim = |ip: &IpAddr| Self::new(role, protocol, Some(*ip), port);
        addresses.iter().map(claim).collect()
    }

    /// Returns the claims for the `node_port`s of a service of the proxy.
    pub fn for_host_ports(role: Role, service: &proxy::Service) -> Vec<Self> {
        let ports = service
            .ports
            .iter()
            .filter_map(|port| Some((port.protocol, port.node_port?)));
        ports
            .flat_map(|(protocol, port)| Self::at_each(role, protocol, &service.host_addresses, port))
            .collect()
    }

    /// Whether the claim is for all addresses.
    pub(super) fn is_everywhere(&self) -> bool {
        self.address.ip() == ALL
    }

    /// Whether the claim includes `ip`, which may be unspecified.
    pub(super) fn covers(&self, ip: IpAddr) -> bool {
        self.is_everywhere() || self.address.ip() == canonical(ip)
    }

    /// Whether two claims on one protocol and port ask for the same place. All [`Role::Balancer`] claims do,
    /// because they stand for the node's address, which may change.
    pub(super) fn is_same_place(&self, other: &Self) -> bool {
        self.address == other.address || self.role == Role::Balancer && other.role == Role::Balancer
    }
}

fn canonical(ip: IpAddr) -> IpAddr {
    let ip = ip.to_canonical();
    if ip.is_unspecified() { ALL } else { ip }
}

/// Returns the namespace and the object's name in the name of an owner, which is `NAMESPACE/NAME` with an
/// optional `:SUFFIX`. skiff's own listeners have neither.
pub(super) fn object_of(owner: &str) -> Option<(&str, &str)> {
    owner.split(':').next()?.split_once('/')
}
