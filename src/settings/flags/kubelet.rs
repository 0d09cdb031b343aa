//! Flags of the kubelet endpoint.

use std::net::{IpAddr, Ipv4Addr, TcpListener};

use anyhow::Context as _;
use skiff_node_agent::{KubeletConfig, KubeletPort};

use crate::{host::require_free_port, settings::key::settings};

settings! {
    #[derive(Default)]
    pub struct KubeletArgs {
        /// HTTPS port for metrics scrapers; 0: any free one [default: 10250, or a free one if that is taken]
        #[arg(long, value_name = "PORT|off")]
        kubelet_port: Option<KubeletPort> => Remembered,
        /// Address that the port for metrics scrapers listens on [default: all, unless the node or its node
        /// ports have a loopback address]
        #[arg(long, value_name = "ADDRESS")]
        kubelet_address: Option<IpAddr> => Remembered(Address),
    }
}

impl KubeletArgs {
    /// Returns the agent's settings.
    pub fn config(&self) -> KubeletConfig {
        KubeletConfig {
            port: self.kubelet_port,
            address: self.kubelet_address,
        }
    }

    /// Replaces a request for any free port with the usual port.
    pub fn prefer_usual_port(&mut self) {
        self.kubelet_port.take_if(|port| *port == KubeletPort::Number(0));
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
}
