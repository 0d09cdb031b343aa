//! The facts about this node that the conversion of a Service depends on.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::services::machine::Machine;

/// The node's location, as traffic policies, hints and load balancers see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeLocation {
    /// Name of the node.
    pub node: String,
    /// Its zone, if it has one.
    pub zone: Option<String>,
    /// Addresses of the host that node ports listen on; empty: all.
    pub node_port_addresses: Vec<IpAddr>,
    /// The loopback address at which load balancers listen instead of the node's addresses.
    pub published_at: Option<IpAddr>,
    /// Whether load balancers also listen on 127.0.0.1.
    pub balances_localhost: bool,
    /// Whether the node is excluded from load balancers.
    pub is_excluded: bool,
    /// Whether the cluster leaves the load balancers without a class to another controller too.
    pub is_balancer_disabled: bool,
    /// The node's local address in each family, the primary one first.
    pub host_ips: Vec<IpAddr>,
    /// The addresses in the Node's status. They include the one that the node publishes, which its machine
    /// need not have.
    pub listed: Vec<IpAddr>,
    /// The addresses of the node's machine.
    pub machine: Machine,
    /// The API server that it joined, at loopback, if that runs on the same machine.
    pub server: Option<SocketAddr>,
}

impl NodeLocation {
    /// Returns the node's primary address.
    pub fn address(&self) -> Option<IpAddr> {
        self.host_ips.first().copied()
    }

    /// Whether this node is meant by an address in the status of a load balancer.
    pub fn is_known_as(&self, ip: IpAddr) -> bool {
        match self.published_at {
            Some(loopback) => ip == loopback,
            None => self.host_ips.contains(&ip) || self.listed.contains(&ip),
        }
    }

    /// Returns the local addresses that a load balancer needs to be served by this node.
    pub fn balancer_addresses(&self) -> Vec<IpAddr> {
        self.published_at
            .map_or_else(|| self.host_ips.clone(), |ip| vec![ip])
    }

    /// Returns the machine's other addresses, at which a load balancer listens if its port is free there.
    /// They are of the families that the node has, and never more than node ports have.
    pub fn spare_addresses(&self) -> Vec<IpAddr> {
        let main = &self.host_ips;
        let allowed = &self.node_port_addresses;
        let is_spare = |ip: &IpAddr| {
            let has_family = main.iter().any(|own| own.is_ipv4() == ip.is_ipv4());
            has_family && !main.contains(ip) && (allowed.is_empty() || allowed.contains(ip))
        };
        let lasting = self.machine.lasting.iter().copied();
        lasting
            .filter(|ip| self.published_at.is_none() && is_spare(ip))
            .collect()
    }

    /// Returns 127.0.0.1 if load balancers listen there in addition to their other addresses.
    pub fn localhost(&self) -> Option<IpAddr> {
        let localhost = Ipv4Addr::LOCALHOST.into();
        (self.balances_localhost && !self.balancer_addresses().contains(&localhost)).then_some(localhost)
    }
}
