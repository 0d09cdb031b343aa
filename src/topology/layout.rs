//! The nodes that a cluster has, whether or not they run.

use std::{collections::BTreeMap, net::Ipv4Addr, path::Path};

use anyhow::{Context as _, Result, bail, ensure};
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use skiff_node_agent::{HostRoutes, ResolvConf, lan};
use skiff_support::{remedy, versioned::Format};

use super::{DIR, Node, NodeId, Profile};
use crate::{
    paths::{Paths, names},
    ranges,
    server_url::API_PORT,
    settings::FixedSettings,
};

const FORMAT: Format = Format {
    version: 2,
    remedy: "restore it from a copy. Or save the volumes with the command `volume export`, and create the cluster again after a \
             purge, which deletes its objects, images, keys and volumes",
};
const MAX_NODES: u8 = 32;

const fn slash_24(first: u8, second: u8, third: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(first, second, third, 0), 24)
}

/// The address ranges for the nodes, the default first. The machine has no route to them, so several clusters
/// can use the same range.
const RANGES: [Ipv4Net; 4] = [
    slash_24(10, 243, 0),
    slash_24(172, 27, 243),
    slash_24(192, 168, 243),
    slash_24(198, 51, 100),
];

#[derive(clap::Args, Clone)]
pub struct SizeArgs {
    /// Number of nodes of a new cluster, all on this machine [default: that of --servers]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=i64::from(MAX_NODES)))]
    pub nodes: Option<u8>,
    /// How many of these nodes also run a server [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub servers: Option<u8>,
    /// Profile of the next node of a new cluster, as JSON; the servers come first
    #[arg(long, hide = true, value_name = "JSON", value_parser = |text: &str| serde_json::from_str::<Profile>(text))]
    pub profile: Vec<Profile>,
}

impl SizeArgs {
    /// Returns the flags again, for a child process.
    pub fn arguments(&self) -> Vec<String> {
        let nodes = self.nodes.map(|count| format!("--nodes={count}"));
        let servers = self.servers.map(|count| format!("--servers={count}"));
        let profiles = self
            .profile
            .iter()
            .map(|profile| format!("--profile={}", serde_json::json!(profile)));
        nodes.into_iter().chain(servers).chain(profiles).collect()
    }
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Member {
    pub is_server: bool,
    /// Whether the node's removal has begun. Such a node must not start again.
    pub is_leaving: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Layout {
    pub range: Ipv4Net,
    /// The servers' port. It stays when the machine's API port changes, because the members cannot all move
    /// at once.
    pub api_port: u16,
    pub members: BTreeMap<NodeId, Member>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub profiles: BTreeMap<NodeId, Profile>,
    /// The cluster's part of the [network `kind`](super::network), which only one with profiles has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subnet: Option<Ipv4Net>,
    /// The node that was added last.
    newest: NodeId,
}

impl Layout {
    /// Whether the cluster in this data directory has several nodes on this machine. False if the directory
    /// cannot be searched, in which case no command can lock or change it either.
    pub fn exists(data: &Path) -> bool {
        data.join(names::LAYOUT).exists()
    }

    pub fn load(cluster: &Paths) -> Result<Self> {
        Self::read(&cluster.data)
    }

    pub(super) fn read(data: &Path) -> Result<Self> {
        FORMAT.read(&data.join(names::LAYOUT))?.context(
            "there is no cluster of several nodes here: create one with `skiff up --name NAME --nodes 2`",
        )
    }

    pub fn save(&self, cluster: &Paths) -> Result<()> {
        let path = cluster.data.join(names::LAYOUT);
        Ok(skiff_control::pki::write_private(&path, &FORMAT.encode(self))?)
    }

    /// Returns the layout for `skiff up`: the stored one, or a new one; `None` for a cluster of one node
    /// without a profile. Writes nothing.
    pub fn resolve(cluster: &Paths, size: &SizeArgs) -> Result<Option<Self>> {
        if Self::exists(&cluster.data) {
            let layout = Self::load(cluster)?;
            // A first start that was interrupted is repeated with the same profiles.
            let mut pairs = size.profile.iter().zip(layout.profiles.values());
            let is_repeated = size.profile.len() == layout.profiles.len()
                && pairs.all(|(given, stored)| given.has_become(stored));
            ensure!(
                size.profile.is_empty() || is_repeated,
                "only a new cluster takes --profile"
            );
            let nodes = layout.members.len();
            let servers = layout.servers();
            let agrees = |given: Option<u8>, count| given.is_none_or(|given| usize::from(given) == count);
            ensure!(
                agrees(size.nodes, nodes) && agrees(size.servers, servers),
                "this cluster has --nodes {nodes} --servers {servers}: leave the flags out, and change it with {} or {}",
                remedy!("node add"),
                remedy!("node remove NODE")
            );
            return Ok(Some(layout));
        }
        ensure!(
            super::attachment(cluster).is_none(),
            "{:?} is one node of a cluster: use `node start` with that cluster",
            cluster.data
        );
        let servers = size.servers.unwrap_or(1);
        let nodes = size.nodes.unwrap_or(servers);
        ensure!(
            servers <= nodes,
            "--servers {servers} needs at least as many --nodes, because each server runs on a node"
        );
        ensure!(
            size.profile.len() <= nodes.into(),
            "there are more profiles than --nodes"
        );
        if nodes == 1 && size.profile.is_empty() {
            return Ok(None);
        }
        ensure!(
            !cluster.ca_key().exists() && !cluster.data.join("store").exists(),
            "only a new cluster can have several nodes on this machine: leave the flags out, or create one with a new --name. Or start over with {}",
            crate::output::purge_advice()
        );
        // Once a layout exists, commands take every directory in `nodes` for a node of this cluster.
        ensure!(
            Node::others(cluster).iter().all(|node| node.is_purged()),
            "{:?} holds the data of other nodes: give another --data-dir",
            cluster.data.join(DIR)
        );
        Node::new(cluster, NodeId::LAST).paths.check_run_dir_length()?;
        let profiles = Profile::with_free_ports(&size.profile)?;
        let member = |number| Member {
            is_server: number <= servers,
            is_leaving: false,
        };
        Ok(Some(Self {
            range: RANGES[0],
            api_port: API_PORT,
            members: (1..=nodes)
                .map(|number| (NodeId(number), member(number)))
                .collect(),
            profiles: (1..=nodes).map(NodeId).zip(profiles).collect(),
            subnet: None,
            newest: NodeId(nodes),
        }))
    }

    /// Gives a new cluster a range that hides neither its pods and Services nor a network of the machine.
    pub fn choose_range(&mut self, fixed: &FixedSettings, resolv_conf: &ResolvConf) {
        let name_servers = [ResolvConf::Host.name_servers(), resolv_conf.name_servers()].concat();
        let mut taken: Vec<IpNet> = vec![fixed.cluster_cidr.v4.into(), fixed.service_cidr.v4.into()];
        taken.extend(name_servers.iter().map(|server| IpNet::from(server.ip())));
        // If the routes cannot be read, the range avoids only what else is known.
        self.range = ranges::choose(RANGES, &HostRoutes::read().unwrap_or_default(), &taken);
    }

    /// Adds a node. A removed node's name comes back as late as possible, because PersistentVolumes may still
    /// refer to it.
    pub fn add(&mut self, cluster: &Paths, is_server: bool) -> Result<NodeId> {
        let mut ids = (self.newest.0..=NodeId::LAST.0)
            .skip(1)
            .chain(1..=self.newest.0)
            .map(NodeId);
        let free =
            ids.find(|id| !self.members.contains_key(id) && !Node::new(cluster, *id).paths.data.exists());
        self.newest = match free {
            Some(id) if self.members.len() < MAX_NODES.into() => id,
            _ => bail!("a cluster has at most {MAX_NODES} nodes on one machine"),
        };
        self.members.entry(self.newest).or_default().is_server = is_server;
        Ok(self.newest)
    }

    /// Returns the nodes that a user has named, in order and each once.
    pub fn select(&self, cluster: &Paths, ids: &[NodeId]) -> Result<Vec<Node>> {
        for id in ids {
            ensure!(
                self.members.contains_key(id),
                "there is no {id}; see {}",
                remedy!("node list")
            );
        }
        let selected = self.members.keys().filter(|id| ids.contains(id));
        Ok(selected.map(|id| Node::new(cluster, *id)).collect())
    }

    /// Returns the name of a node's Node and server.
    pub fn name(&self, id: NodeId) -> String {
        match self.profiles.get(&id) {
            Some(profile) => profile.name.clone(),
            None => id.to_string(),
        }
    }

    /// Returns the machine's ports that lead to a node.
    pub fn mapped_ports(&self) -> Vec<lan::MappedPort> {
        let ports_of_node = |(id, profile): (&NodeId, &Profile)| {
            Vec::from_iter(profile.ports.iter().map(|port| port.at(self.address(*id))))
        };
        self.profiles.iter().flat_map(ports_of_node).collect()
    }

    /// Returns the nodes that have a server and are not being removed.
    pub fn server_nodes(&self, cluster: &Paths) -> Vec<Node> {
        let members = self.members.iter();
        let servers = members.filter(|(_, member)| member.is_server && !member.is_leaving);
        servers.map(|(id, _)| Node::new(cluster, *id)).collect()
    }

    pub fn servers(&self) -> usize {
        self.members.values().filter(|member| member.is_server).count()
    }

    pub fn address(&self, id: NodeId) -> Ipv4Addr {
        lan::address(self.range, id.0)
    }

    /// Returns the two ranges of a cluster in the network `kind`.
    pub fn aliases(&self) -> Option<lan::Aliases> {
        Some(lan::Aliases {
            published: self.subnet?,
            real: self.range,
        })
    }

    /// Returns the address that a node's Node publishes.
    pub fn published_address(&self, id: NodeId) -> Ipv4Addr {
        lan::address(self.subnet.unwrap_or(self.range), id.0)
    }
}
