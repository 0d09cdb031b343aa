//! Decides where the connections of a kind cluster's pods and nodes lead when they leave the cluster. No I/O.
//!
//! A load balancer of the cluster leads to a node port, and a connected container to its published port or
//! else its own address. Any other address is dialled on the machine, where each cluster's switch listens.
//! The source is then the machine's outer address, or the gateway while it has none, because some programs
//! trust 127.0.0.1.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use skiff_netns_proxy::Protocol;
use skiff_pod_network::aliases::{self, Aliases, Forwarder, SUBNET, Target};
use tokio::sync::watch;

use super::{Container, Directory, balancers::Balancer};

/// The tables that the router's egress consults. Their owners replace them.
#[derive(Debug)]
pub(super) struct Routes {
    pub aliases: Aliases,
    pub directory: watch::Receiver<Directory>,
    pub balancers: watch::Sender<Vec<Balancer>>,
    /// The machine's name servers, each with the router's server that knows the network's names too.
    pub name_servers: watch::Sender<BTreeMap<SocketAddr, SocketAddr>>,
}

impl Forwarder for Routes {
    fn target(&self, protocol: Protocol, from: SocketAddr, to: SocketAddr) -> io::Result<Option<Target>> {
        if let Some(own) = self.name_servers.borrow().get(&to) {
            return Ok(Some(Target::Inside(*own)));
        }
        let IpAddr::V4(destination) = to.ip() else {
            return Ok(None);
        };
        let address = aliases::named(destination);
        let number = (protocol, to.port());
        let target = if let Some(container) = self.directory.borrow().containers.get(&address) {
            container_target(container, number).map(Target::Machine)
        } else if self.is_balancer(address) {
            self.balancer_target(address, number, from).map(Target::Inside)
        } else if self.directory.borrow().released.contains(&address) {
            // On the machine, a port that another container publishes on all addresses would answer.
            None
        } else if SUBNET.contains(&address) {
            Some(Target::Subnet((address, to.port()).into()))
        } else {
            return Ok(None);
        };
        target.map(Some).ok_or(io::ErrorKind::ConnectionRefused.into())
    }
}

impl Routes {
    fn is_balancer(&self, address: Ipv4Addr) -> bool {
        let balancers = self.balancers.borrow();
        balancers
            .iter()
            .any(|balancer| balancer.addresses.contains(&address))
    }

    /// Chooses a node port. The machine's listener is passed by, because it may lack the port.
    fn balancer_target(
        &self,
        address: Ipv4Addr,
        number: (Protocol, u16),
        from: SocketAddr,
    ) -> Option<SocketAddr> {
        let balancers = self.balancers.borrow();
        let mut sharers = balancers.iter().filter(|one| one.addresses.contains(&address));
        let balancer = sharers.find(|one| one.ports.contains_key(&number))?;
        if !balancer.admits(self.aliases.to_published(from.ip())) {
            return None;
        }
        let backends = &balancer.ports[&number];
        // The kernel prefers even source ports.
        let index = usize::from(from.port() / 2).checked_rem(backends.len())?;
        Some(backends[index])
    }
}

fn container_target(container: &Container, (protocol, port): (Protocol, u16)) -> Option<SocketAddr> {
    match container.ports.get(&port) {
        Some(published) if protocol == Protocol::Tcp => Some(*published),
        _ => Some((container.address?, port).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_connection_leads_to_the_owner_of_its_address_and_never_to_localhost() {
        let registry = Container {
            engine: "docker".into(),
            names: vec!["registry".into()],
            address: None,
            ports: [(5000, at("127.0.0.1:5001"))].into(),
        };
        let directory = Directory {
            containers: [([127, 243, 0, 2].into(), registry)].into(),
            released: [[127, 243, 0, 3].into()].into(),
            ..Directory::default()
        };
        let first_node = IpAddr::from([127, 243, 1, 101]);
        let balancer = Balancer {
            addresses: vec![[127, 243, 1, 2].into()],
            ports: [((Protocol::Tcp, 80), vec![at("10.243.0.101:30080")])].into(),
            clients: Some([first_node..=first_node].into()),
            faults: Vec::new(),
        };
        let routes = Routes {
            aliases: Aliases {
                published: "127.243.1.0/24".parse().unwrap(),
                real: "10.243.0.0/24".parse().unwrap(),
            },
            directory: watch::channel(directory).1,
            balancers: watch::Sender::new(vec![balancer]),
            name_servers: watch::Sender::default(),
        };
        let target = |from, to| routes.target(Protocol::Tcp, at(from), at(to)).ok();
        for (to, expected) in [
            (
                "240.243.0.2:5000",
                Some(Some(Target::Machine(at("127.0.0.1:5001")))),
            ),
            ("240.243.0.2:5001", None),
            ("240.243.0.3:5000", None),
            (
                "240.243.1.2:80",
                Some(Some(Target::Inside(at("10.243.0.101:30080")))),
            ),
            ("240.243.1.2:22", None),
            (
                "240.243.2.101:6443",
                Some(Some(Target::Subnet(at("127.243.2.101:6443")))),
            ),
            ("240.0.0.1:80", Some(None)),
        ] {
            assert_eq!(target("10.243.0.101:40000", to), expected, "{to}");
        }
        assert_eq!(target("10.243.0.102:40000", "240.243.1.2:80"), None);
    }
}
