//! A network of hosts on one machine, each a network namespace.
//!
//! The network is a [`PodNetwork`] whose pods are the hosts, and whose node namespace is their router. It
//! changes nothing in the machine's own namespace, even for root.

pub(crate) mod loopback;
mod socket_lookup;

use std::{
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsFd as _, OwnedFd},
    sync::Arc,
};

use skiff_netns_proxy::{netns::Namespace, succession::Task};

use crate::{
    Config, Error, PodNetwork,
    aliases::{self, AliasedNode},
    nftables::{self, Chain, Family, Hook, Rule, Table},
    pod, run_in,
};

const PARTITION_TABLE: &str = "skiff-partition";

/// The router between the hosts, with their egress. Needs a running tokio runtime.
pub struct Lan(Arc<PodNetwork>);

impl Lan {
    /// Creates the router. Hosts have addresses of `config.pod_cidr`; the two other ranges never leave the
    /// machine.
    ///
    /// # Errors
    /// As [`PodNetwork::start`].
    pub async fn start(config: Config) -> Result<Self, Error> {
        PodNetwork::start(config).await.map(Self)
    }

    /// Returns the network whose pods are the hosts.
    pub fn network(&self) -> Arc<PodNetwork> {
        Arc::clone(&self.0)
    }

    /// Returns the router's namespace, from which every host is reachable despite partitions.
    pub fn router(&self) -> Arc<Namespace> {
        self.0.node()
    }

    /// Returns the machine's own namespace.
    pub fn machine(&self) -> Arc<Namespace> {
        self.0.host()
    }

    /// Connects a host at `address`: a new namespace, or an `existing` one, whose link to an earlier router
    /// is replaced.
    ///
    /// # Errors
    /// The kernel refused a request. Calling it again is harmless.
    pub async fn connect(
        &self,
        address: Ipv4Addr,
        existing: Option<OwnedFd>,
    ) -> Result<Arc<Namespace>, Error> {
        let network = &self.0;
        let create = || Namespace::create("host")?.as_fd().try_clone_to_owned();
        let netns = existing
            .map_or_else(create, Ok)
            .map_err(Error::during("create a network namespace"))?;
        let host = network.builders.namespace(&address.to_string(), netns);
        let address = network.config.pod_cidr.pair(address);
        let link_settings = network.peer_network.link_settings();
        pod::connect(
            &network.node,
            network.node_address,
            &host,
            address,
            link_settings,
            pod::Extras::default(),
        )
        .await?;
        Ok(host)
    }

    /// Lets the host at `address` and its pods reach [`aliases::SUBNET`], in which `nodes` are hosts of this
    /// network.
    ///
    /// # Errors
    /// The kernel refused the rules, and the previous ones stay.
    pub async fn set_aliases(
        &self,
        host: &Namespace,
        address: Ipv4Addr,
        nodes: Vec<AliasedNode>,
    ) -> Result<(), Error> {
        run_in(host, move || aliases::install_in_node(address, &nodes)).await
    }

    /// Removes a host's link. Idempotent.
    ///
    /// # Errors
    /// The kernel refused the request.
    pub async fn disconnect(&self, address: Ipv4Addr) -> Result<(), Error> {
        pod::disconnect(&self.0.node, address).await
    }

    /// Passes TCP connections to unused ports of a host's IPv4 loopback on to the machine's, until the result
    /// is dropped. `own_ports` are never passed on.
    ///
    /// # Errors
    /// The kernel lacks [`crate::NetworkFeature::SharedLoopback`].
    pub async fn share_loopback(&self, host: &Namespace, own_ports: Vec<u16>) -> Result<Vec<Task>, Error> {
        loopback::start(host, self.machine(), own_ports).await
    }

    /// Removes the rules that [`Self::share_loopback`] has left in a host. Without their process, they would
    /// keep the clients of closed ports waiting.
    ///
    /// # Errors
    /// The kernel refused the request.
    pub async fn unshare_loopback(&self, host: &Namespace) -> Result<(), Error> {
        install(host, loopback::TABLE, Vec::new()).await
    }

    /// Replaces the pairs of source and destination whose packets are dropped, including those of established
    /// connections.
    ///
    /// # Errors
    /// The kernel refused the rules, and the previous ones stay.
    pub async fn block(&self, pairs: &[(Ipv4Addr, Ipv4Addr)]) -> Result<(), Error> {
        let rules = pairs
            .iter()
            .map(|&(from, to)| Rule::new().from(IpAddr::V4(from)).to(IpAddr::V4(to)).drop());
        install(
            &self.0.node,
            PARTITION_TABLE,
            vec![Chain::at(Hook::Forward, "forward", rules.collect())],
        )
        .await
    }
}

/// Replaces a table that has no sets.
async fn install(namespace: &Namespace, name: &'static str, chains: Vec<Chain>) -> Result<(), Error> {
    let table = Table::new(name, Family::V4, chains);
    run_in(namespace, move || nftables::replace(&[table])).await
}
