//! Answers DNS queries in a node at the loopback addresses of the machine's `resolv.conf`, such as
//! 127.0.0.53, so that the file works there. The same goes for the file of `--resolv-conf`.
//!
//! In a kind cluster these servers also know the names of the network. The router then has such servers too,
//! which get the queries for the files' other addresses.
//!
//! The names of the network have the TTL 0. These servers cache other answers and the cluster DNS does not,
//! so no cached answer hides a new container.

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result};
use skiff_netns_proxy::{
    dns::{self, Dns},
    netns::Namespace,
};
use skiff_traffic::ResolvConf;

/// The first of the addresses at which no machine is expected to have a name server.
const SPARE_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 242, 0, 53);

/// The address of each name that is not looked up on the machine.
pub(super) type Records = BTreeMap<String, IpAddr>;

/// Addresses of name servers, each with the file whose name servers get its queries.
type Addresses = BTreeMap<SocketAddr, PathBuf>;

/// The DNS servers in one node, or in the router.
pub(super) struct Resolvers {
    namespace: Arc<Namespace>,
    machine: Arc<Namespace>,
    /// The server for each file.
    servers: HashMap<PathBuf, Dns>,
    listening: Addresses,
    records: Records,
    /// The error of an address that the last call of [`Resolvers::follow`] could not listen on.
    pub error: Option<anyhow::Error>,
}

impl Resolvers {
    pub fn new(namespace: Arc<Namespace>, machine: Arc<Namespace>) -> Self {
        Self {
            namespace,
            machine,
            servers: HashMap::new(),
            listening: Addresses::new(),
            records: Records::new(),
            error: None,
        }
    }

    /// Returns the addresses that the machine's file and that of the nodes list now. An address in both
    /// follows the machine's.
    pub fn wanted(node_file: &ResolvConf) -> Addresses {
        let own = Some(node_file).filter(|file| **file != ResolvConf::Host);
        let mut wanted = Addresses::new();
        for file in own.into_iter().chain([&ResolvConf::Host]) {
            let servers = file.name_servers().into_iter();
            wanted.extend(servers.map(|server| (server, file.path().to_owned())));
        }
        wanted
    }

    pub fn set_records(&mut self, records: &Records) {
        self.records.clone_from(records);
        self.servers
            .values()
            .for_each(|dns| dns.set_volatile_names(records));
    }

    /// Listens at those of the `wanted` addresses that are on loopback, and at no others.
    pub async fn follow(&mut self, wanted: &Addresses) {
        for (address, file) in self
            .listening
            .extract_if(.., |address, _| !wanted.contains_key(address))
        {
            if let Some(dns) = self.servers.get(&file) {
                dns.stop_listening(address);
            }
        }
        self.error = None;
        for (address, file) in wanted {
            if !address.ip().is_loopback() || self.listening.get(address) == Some(file) {
                continue;
            }
            let listened = self.listen(*address, file).await;
            if let Err(error) =
                listened.context("nodes cannot reach the name server on this machine's loopback")
            {
                self.error = Some(error);
            }
        }
    }

    /// Listens at `address` for `file`. If the address was another file's, it may be in use until the next
    /// call.
    async fn listen(&mut self, address: SocketAddr, file: &Path) -> Result<()> {
        if let Some(dns) = self
            .listening
            .remove(&address)
            .and_then(|other| self.servers.get(&other))
        {
            dns.stop_listening(address);
        }
        let spare = Ipv4Addr::from_bits(SPARE_LOOPBACK.to_bits() + self.servers.len() as u32);
        // The first address is not one of the file's, because a DNS server never forwards to its own first
        // address.
        self.ensure_server(file, (spare, 53).into()).await?;
        self.servers[file].listen_also(&self.namespace, address).await?;
        self.listening.insert(address, file.to_owned());
        Ok(())
    }

    /// Starts the router's servers for those `wanted` addresses that are not on loopback. Returns the address
    /// of the server that answers in place of each.
    pub async fn redirect(&mut self, wanted: &Addresses) -> Result<BTreeMap<SocketAddr, SocketAddr>> {
        let mut redirects = BTreeMap::new();
        for (address, file) in wanted.iter().filter(|(address, _)| !address.ip().is_loopback()) {
            let listen = (skiff_pod_network::GATEWAY, 53 + self.servers.len() as u16).into();
            self.ensure_server(file, listen).await?;
            redirects.insert(*address, self.servers[file].address());
        }
        Ok(redirects)
    }

    /// Starts a server at `listen` that forwards from the machine to the name servers of `file`, unless the
    /// file has one.
    async fn ensure_server(&mut self, file: &Path, listen: SocketAddr) -> Result<()> {
        if !self.servers.contains_key(file) {
            let config = dns::Config {
                // This DNS server has no Services.
                domain: "skiff.invalid".into(),
                listen,
                node: Arc::clone(&self.namespace),
                upstream: Arc::clone(&self.machine),
                resolv_conf: file.to_owned(),
            };
            let dns = Dns::start(config).await?;
            dns.set_volatile_names(&self.records);
            self.servers.insert(file.to_owned(), dns);
        }
        Ok(())
    }
}
