//! Cluster DNS: answers for the cluster domain from records given as plain values, forwards the rest.
//!
//! `zone` maps names to records without I/O, following the Kubernetes DNS specification. `server` owns the
//! sockets, and `upstream` forwards queries that leave the node. `custom` has the administrator's rules.

pub mod custom;
mod hosts;
mod server;
mod upstream;
mod zone;

use std::{
    collections::{BTreeMap, HashSet},
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use hickory_proto::rr::Name;
use parking_lot::{Mutex, RwLock};
use tokio::net::{TcpListener, UdpSocket};

use crate::{
    Fetch, Protocol, netns,
    netns::Locality,
    succession::{Task, in_runtime, sockets},
};

pub use upstream::name_servers;

/// The name of the machine that a pod runs on.
const HOST_NAME: &str = "host.skiff.internal";
/// The TTL of node names in seconds, as on k3s.
const NODE_TTL: u32 = 60;

/// The records, replaced as a whole or by name; all names without the cluster domain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceRecord {
    /// Cluster addresses (empty for headless and ExternalName).
    pub addresses: Vec<IpAddr>,
    /// `ExternalName` target.
    pub external_name: Option<String>,
    /// The ready endpoints of a headless service, without duplicates.
    pub endpoints: Vec<Endpoint>,
    /// Ports of the cluster addresses.
    pub ports: Vec<NamedPort>,
    /// The request for the endpoints, while `endpoints` is incomplete. Queries for the service's names wait
    /// for it.
    pub fetch: Option<Arc<Fetch>>,
}

/// Returns the request for the headless services that have an address, unless they are known. The flag says
/// that the address is a node's.
pub type AddressFetcher = Box<dyn Fn(IpAddr, bool) -> Option<Arc<Fetch>> + Send + Sync>;

/// A port for SRV: name, protocol, port.
pub type NamedPort = (String, Protocol, u16);

/// An endpoint of a headless service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Host name, if it has one.
    pub host: Option<String>,
    /// Address.
    pub address: IpAddr,
    /// Its own ports: a port of the service may have another number for each pod. Many endpoints share each
    /// list.
    pub ports: Vec<Arc<[NamedPort]>>,
}

impl ServiceRecord {
    /// Returns all ports, possibly with duplicates.
    fn all_ports(&self) -> impl Iterator<Item = &NamedPort> {
        let mut seen = HashSet::new();
        let lists = self.endpoints.iter().flat_map(|endpoint| &endpoint.ports);
        let distinct = lists.filter(move |list| seen.insert(list.as_ptr()));
        self.ports.iter().chain(distinct.flat_map(|list| list.iter()))
    }

    /// Returns the endpoints that stand for the service, which they do only if it has no cluster address.
    fn headless_endpoints(&self) -> &[Endpoint] {
        if self.addresses.is_empty() {
            &self.endpoints
        } else {
            &[]
        }
    }

    /// Whether the service's name resolves.
    fn has_name(&self) -> bool {
        self.external_name.is_some() || !self.addresses.is_empty() || !self.endpoints.is_empty()
    }
}

/// DNS server settings.
pub struct Config {
    /// Cluster domain, e.g. `cluster.local`.
    pub domain: String,
    /// Where to listen (UDP and TCP), in the node namespace.
    pub listen: SocketAddr,
    /// The node namespace.
    pub node: Arc<netns::Namespace>,
    /// Namespace that upstream queries leave from (the host's).
    pub upstream: Arc<netns::Namespace>,
    /// `resolv.conf` to take upstream servers from; read again when it changes.
    pub resolv_conf: std::path::PathBuf,
}

/// The DNS server. Stops when dropped. Until services are first set, queries for the cluster domain fail so
/// that clients retry; an NXDOMAIN would be cached.
pub struct Dns {
    zone: Arc<RwLock<zone::Zone>>,
    listen: SocketAddr,
    server: Arc<server::Server>,
    /// The UDP and the TCP task of each address.
    tasks: Mutex<BTreeMap<SocketAddr, [Task; 2]>>,
}

impl Dns {
    /// Starts serving.
    ///
    /// # Errors
    /// `InvalidInput` for an invalid domain name; the errors of listening.
    pub async fn start(config: Config) -> io::Result<Self> {
        let zone = zone::Zone::new(&config.domain)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let (listen, udp, tcp) = bind(&config.node, config.listen).await?;
        let zone = Arc::new(RwLock::new(zone));
        let upstream = upstream::Upstream::new(config.upstream, config.node, config.resolv_conf, listen);
        let dns = Self {
            server: Arc::new(server::Server::new(Arc::clone(&zone), upstream)),
            zone,
            listen,
            tasks: Mutex::default(),
        };
        dns.serve(listen, udp, tcp);
        Ok(dns)
    }

    /// Serves at a further address, in any namespace, and returns it.
    ///
    /// # Errors
    /// As bind(2).
    pub async fn listen_also(
        &self,
        namespace: &netns::Namespace,
        address: SocketAddr,
    ) -> io::Result<SocketAddr> {
        let (address, udp, tcp) = bind(namespace, address).await?;
        self.serve(address, udp, tcp);
        Ok(address)
    }

    /// Stops serving at an address that [`Dns::listen_also`] has returned.
    pub fn stop_listening(&self, address: SocketAddr) {
        self.tasks.lock().remove(&address);
    }

    fn serve(&self, address: SocketAddr, udp: UdpSocket, tcp: TcpListener) {
        let tasks = [
            Task::serve(Arc::clone(&self.server).serve_udp(udp)),
            Task::serve(Arc::clone(&self.server).serve_tcp(tcp)),
        ];
        self.tasks.lock().insert(address, tasks);
    }

    /// Returns the listen address.
    pub fn address(&self) -> SocketAddr {
        self.listen
    }

    /// Adds, replaces or (`None`) removes the records of a service `namespace/name`.
    pub fn set(&self, service: &str, record: Option<ServiceRecord>) {
        self.zone.write().set(service, record);
    }

    /// Sets the source of the PTR records that incomplete services lack.
    pub fn set_address_fetcher(&self, fetcher: AddressFetcher) {
        *self.server.address_fetcher.write() = Some(fetcher);
    }

    /// Replaces the custom configuration.
    pub fn set_custom(&self, custom: custom::Custom) {
        *self.server.custom.write() = custom;
    }

    /// Replaces the names of the nodes, and the addresses of `host.skiff.internal`. Each name gets the first
    /// address of either family, except loopback, which would lead a pod to itself.
    pub fn set_nodes<'a>(&self, machine: &[IpAddr], nodes: impl Iterator<Item = (&'a str, &'a [IpAddr])>) {
        fn records(name: &str, addresses: &[IpAddr]) -> impl Iterator<Item = (Name, IpAddr)> {
            let first = |v4: bool| {
                addresses
                    .iter()
                    .find(|ip| ip.is_ipv4() == v4 && !ip.is_loopback())
            };
            let found = [true, false].map(first).into_iter().flatten();
            found.filter_map(|address| Some((hosts::absolute(name)?, *address)))
        }
        let mut table = hosts::Hosts::new(NODE_TTL);
        for (node, addresses) in nodes.filter(|(node, _)| *node != HOST_NAME) {
            for (name, address) in records(node, addresses) {
                table.insert(name, address);
            }
        }
        for (name, address) in records(HOST_NAME, machine) {
            table.insert_without_ptr(name, address);
        }
        *self.server.nodes.write() = table;
    }

    /// Replaces the names of the nodes with names that may change at any moment, so no client may cache them.
    pub fn set_volatile_names(&self, names: &BTreeMap<String, IpAddr>) {
        let mut table = hosts::Hosts::new(0);
        for (name, address) in names {
            if let Some(name) = hosts::absolute(name) {
                table.insert(name, *address);
            }
        }
        *self.server.nodes.write() = table;
    }

    /// Stops caching the answers of the servers in `resolv.conf`. Those of stub domains are still cached.
    pub fn stop_caching(&self) {
        self.server.upstream.stop_caching();
    }

    /// Replaces all services.
    pub fn replace(&self, services: BTreeMap<String, ServiceRecord>) {
        self.zone.write().replace(services);
    }
}

async fn bind(
    namespace: &netns::Namespace,
    address: SocketAddr,
) -> io::Result<(SocketAddr, UdpSocket, TcpListener)> {
    let udp = sockets::udp_socket(namespace, address, Locality::Assigned).await?;
    let udp = in_runtime(|| UdpSocket::from_std(udp))?;
    // TCP uses the same port, even if the kernel chose it.
    let address = udp.local_addr()?;
    let tcp = sockets::tcp_listener(namespace, address).await?;
    Ok((address, udp, tcp))
}
