//! The addresses of the server on this machine, which it leaves in the run directory for the agent and for commands.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use skiff_support::versioned::Format;

use crate::{cli::ServerArgs, cluster, kubeconfig, paths::Paths};

pub const FILE: &str = "server.address.json";
const FORMAT: Format = Format {
    version: 1,
    remedy: "restart the server",
};

#[derive(Serialize, Deserialize)]
pub struct LocalServer {
    /// The URL for clients on this machine.
    pub url: String,
    /// The address for other machines.
    pub advertise: SocketAddr,
    /// The address of a node beside it; `None` if that is the default route's, which the agent follows by itself.
    pub node_ip: Option<IpAddr>,
    /// The virtual IP, with the API's port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_address: Option<SocketAddr>,
}

impl LocalServer {
    pub fn new(args: &ServerArgs, listening: SocketAddr, advertise: SocketAddr) -> Self {
        let is_chosen = args.advertise.is_some() || advertise.ip() != cluster::default_address();
        Self {
            url: kubeconfig::local_url(listening),
            advertise,
            node_ip: Some(advertise.ip()).filter(|ip| is_chosen && !ip.is_loopback()),
            virtual_address: args
                .virtual_ip
                .map(|ip| SocketAddr::new(ip.into(), listening.port())),
        }
    }

    pub fn save(&self, paths: &Paths) -> Result<()> {
        Ok(skiff_control::pki::write_private(
            &paths.run.join(FILE),
            &FORMAT.encode(self),
        )?)
    }

    /// Returns `None` unless a server with this data directory has started since the machine did.
    pub fn load(paths: &Paths) -> Option<Self> {
        let found = FORMAT.read(&paths.run.join(FILE)).ok()?;
        let mut server: Self = found.filter(|_| paths.ca_key().exists())?;
        if let Some(port) = crate::local_nodes::machine_port(paths) {
            server.url = kubeconfig::local_url((Ipv4Addr::LOCALHOST, port).into());
        }
        Some(server)
    }
}
