//! The things in which one local node differs from the others.
//!
//! `kind create` passes the profiles to the first `skiff up` with the hidden flag `--profile`. A cluster with
//! profiles has a switch even if it has one node, and each of its nodes is a machine of its own.

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket},
    os::fd::OwnedFd,
    path::PathBuf,
};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};
use skiff_node_agent::{Mount, Protocol, lan::MappedPort};

/// A node's own name, labels, taints, ports, mounts and settings. The cluster's first start fixes them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Profile {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// The taints, as `--node-taint` takes them.
    pub taints: Vec<String>,
    pub ports: Vec<PortMapping>,
    pub mounts: Vec<MountedPath>,
    /// The values that replace those of the cluster, by the names of their flags.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

impl Profile {
    /// Returns the profiles with a free port of the machine in each mapping that has the port 0.
    pub(super) fn with_free_ports(profiles: &[Self]) -> Result<Vec<Self>> {
        let mut profiles = profiles.to_vec();
        // The sockets stay open until the end, so that no port is chosen twice.
        let mut sockets = Vec::new();
        for mapping in profiles.iter_mut().flat_map(|profile| &mut profile.ports) {
            if mapping.listen.port() == 0 {
                let found = mapping.take_free_port();
                sockets.push(found.with_context(|| format!("find a free port at {}", mapping.listen.ip()))?);
            }
        }
        Ok(profiles)
    }

    /// Returns whether [`Self::with_free_ports`] can have made `stored` from this profile.
    pub(super) fn has_become(&self, stored: &Self) -> bool {
        let mut given = self.clone();
        for (mapping, chosen) in given.ports.iter_mut().zip(&stored.ports) {
            if mapping.listen.port() == 0 {
                mapping.listen.set_port(chosen.listen.port());
            }
        }
        given == *stored
    }
}

/// A port of the machine that leads to a port of the node.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct PortMapping {
    pub listen: SocketAddr,
    pub port: u16,
    pub is_udp: bool,
}

impl PortMapping {
    /// Changes the machine's port to one that the kernel chooses, and returns the socket that holds it.
    fn take_free_port(&mut self) -> io::Result<OwnedFd> {
        if self.is_udp {
            let socket = UdpSocket::bind(self.listen)?;
            self.listen = socket.local_addr()?;
            return Ok(socket.into());
        }
        let socket = TcpListener::bind(self.listen)?;
        self.listen = socket.local_addr()?;
        Ok(socket.into())
    }

    /// Returns the switch's setting for the node with this address.
    pub(super) fn at(self, node: Ipv4Addr) -> MappedPort {
        MappedPort {
            protocol: if self.is_udp { Protocol::Udp } else { Protocol::Tcp },
            listen: self.listen,
            target: SocketAddrV4::new(node, self.port),
        }
    }
}

/// A path of the machine, which the node's pods name as `at`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MountedPath {
    pub source: PathBuf,
    pub at: PathBuf,
    pub is_read_only: bool,
}

impl From<MountedPath> for Mount {
    fn from(path: MountedPath) -> Self {
        Self {
            source: path.source,
            at: path.at,
            is_read_only: path.is_read_only,
        }
    }
}
