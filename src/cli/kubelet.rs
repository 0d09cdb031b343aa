//! Flags of the kubelet endpoint.

use std::net::{IpAddr, Ipv4Addr, TcpListener};

use anyhow::Context as _;
use skiff_node_agent::{KubeletConfig, KubeletPort};

use super::flags;
use crate::commands::up::require_free_port;

#[derive(clap::Args, Clone, Default)]
pub struct KubeletArgs {
    /// HTTPS port for metrics scrapers; 0: any free one [default: 10250, or a free one if that is taken]
    #[arg(long, value_name = "PORT|off")]
    kubelet_port: Option<KubeletPort>,
    /// Address that the port for metrics scrapers listens on [default: all, unless the node or its node ports have a loopback address]
    #[arg(long, value_name = "ADDRESS")]
    kubelet_address: Option<IpAddr>,
}

impl KubeletArgs {
    /// Returns the agent's settings.
    pub fn config(&self) -> KubeletConfig {
        KubeletConfig {
            port: self.kubelet_port,
            address: self.kubelet_address,
        }
    }

    /// Fails if the agent could not listen where these flags say.
    pub fn require_available(&self) -> anyhow::Result<()> {
        let address = self.kubelet_address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        if self.kubelet_port == Some(KubeletPort::Off) {
            return Ok(());
        }
        TcpListener::bind((address, 0)).with_context(|| {
            format!("cannot listen on {address}: give --kubelet-address an address of this machine")
        })?;
        match self.kubelet_port {
            Some(KubeletPort::Number(port)) => require_free_port(address, port, "--kubelet-port"),
            _ => Ok(()),
        }
    }

    /// Returns the flags again, for a child process.
    pub fn arguments(&self) -> Vec<String> {
        let port = flags("kubelet-port", self.kubelet_port);
        [port, flags("kubelet-address", self.kubelet_address)].concat()
    }
}
