//! Answers DNS queries in a node at the loopback addresses of the machine's `resolv.conf`, such as
//! 127.0.0.53, so that the file works there. The same goes for the file of `--resolv-conf`.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    net::{Ipv4Addr, SocketAddr},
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
const SPARE_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 243, 0, 53);

/// Loopback addresses, each with the file whose name servers get its queries.
type Addresses = BTreeMap<SocketAddr, PathBuf>;

/// The listeners in one node.
pub(super) struct Resolvers {
    node: Arc<Namespace>,
    machine: Arc<Namespace>,
    /// The server of each file, which starts with the file's first loopback address.
    servers: HashMap<PathBuf, Dns>,
    listening: Addresses,
    /// The error of an address that the last call of [`Resolvers::follow`] could not listen on.
    pub error: Option<anyhow::Error>,
}

impl Resolvers {
    pub fn new(node: Arc<Namespace>, machine: Arc<Namespace>) -> Self {
        Self {
            node,
            machine,
            servers: HashMap::new(),
            listening: Addresses::new(),
            error: None,
        }
    }

    /// Returns the loopback addresses that the machine's file and that of the nodes list now. An address in
    /// both follows the machine's.
    pub fn wanted(of_nodes: &ResolvConf) -> Addresses {
        let own = Some(of_nodes).filter(|file| **file != ResolvConf::Host);
        let mut wanted = Addresses::new();
        for file in own.into_iter().chain([&ResolvConf::Host]) {
            let loopback = file
                .name_servers()
                .into_iter()
                .filter(|server| server.ip().is_loopback());
            wanted.extend(loopback.map(|server| (server, file.path().to_owned())));
        }
        wanted
    }

    /// Listens at the `wanted` addresses, and at no others.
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
            if self.listening.get(address) == Some(file) {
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
        let dns = match self.servers.entry(file.to_owned()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(place) => {
                let config = dns::Config {
                    // This DNS server has no records of its own.
                    domain: "skiff.invalid".into(),
                    // The first address is not one of the file's, because a DNS server never forwards to its
                    // own first address.
                    listen: (spare, 53).into(),
                    node: Arc::clone(&self.node),
                    upstream: Arc::clone(&self.machine),
                    resolv_conf: file.to_owned(),
                };
                place.insert(Dns::start(config).await?)
            }
        };
        dns.listen_also(&self.node, address).await?;
        self.listening.insert(address, file.to_owned());
        Ok(())
    }
}
