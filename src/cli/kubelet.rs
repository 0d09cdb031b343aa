//! Flags of the kubelet endpoint.

use std::net::{IpAddr, Ipv4Addr};

use skiff_node_agent::{KubeletConfig, KubeletPort};

#[derive(clap::Args, Clone, Default)]
pub struct KubeletArgs {
    /// HTTPS port for metrics scrapers; 0: any free one [default: 10250, or a free one if that is taken]
    #[arg(long, value_name = "PORT|off")]
    kubelet_port: Option<KubeletPort>,
    /// Address that the port for metrics scrapers listens on [default: all, unless the node has a loopback address]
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

    /// Returns the address and port without which the agent cannot start.
    pub fn required_port(&self) -> Option<(IpAddr, u16)> {
        match self.kubelet_port? {
            KubeletPort::Off => None,
            KubeletPort::Number(port) => {
                Some((self.kubelet_address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port))
            }
        }
    }

    /// Returns the flags again, for a child process.
    pub fn arguments(&self) -> Vec<String> {
        let port = self.kubelet_port.map(|port| format!("--kubelet-port={port}"));
        let address = self
            .kubelet_address
            .map(|address| format!("--kubelet-address={address}"));
        port.into_iter().chain(address).collect()
    }
}
