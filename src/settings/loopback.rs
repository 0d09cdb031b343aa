//! The flags that keep a cluster on the machine's loopback, or let its pods reach it.

use std::net::IpAddr;

use anyhow::{Result, anyhow, ensure};
use skiff_node_agent::LoopbackConfig;

use super::{Egress, NodeArgs, Settings, layer::entries};

/// Returns the error for a flag that cannot work in a closed cluster.
pub(super) fn needs_lan(name: &str) -> anyhow::Error {
    anyhow!("--{name} is for other machines, but the cluster is closed to the network; pass --lan to open it")
}

impl Settings {
    /// Refuses the settings that contradict `--local-only` or `--host-loopback-port`.
    pub(super) fn check_loopback(&self) -> Result<()> {
        ensure!(
            self.node.host_loopback_port.is_empty()
                || matches!(self.node.egress, Egress::Auto | Egress::Sockets),
            "--host-loopback-port needs --egress sockets or auto"
        );
        if !self.node.local_only {
            return Ok(());
        }
        for (key, entry) in entries(&self.layer()) {
            // These two are meant for other machines, but open no port to them.
            if key.opens(entry) && !["advertise", "expose-registry"].contains(&key.name.as_str()) {
                return Err(needs_lan(&key.name));
            }
        }
        Ok(())
    }
}

impl NodeArgs {
    /// Returns the first address of the node ports, if they listen only on loopback.
    pub fn loopback_address(&self) -> Option<IpAddr> {
        let addresses = &self.node_port_address;
        if !addresses.iter().all(IpAddr::is_loopback) {
            return None;
        }
        addresses.first().copied()
    }

    /// Returns the ports of `--host-loopback-port`.
    pub fn loopback_ports(&self) -> Vec<u16> {
        self.host_loopback_port.iter().map(|port| port.get()).collect()
    }

    /// Returns the agent's settings. Load balancers and host ports stay on loopback if the API, the node
    /// ports and the Ingress all do.
    pub fn loopback(&self, is_api_on_loopback: bool, balances_localhost: bool) -> LoopbackConfig {
        let is_ingress_on_loopback = self.ingress.config().address.is_some_and(|ip| ip.is_loopback());
        let is_off_network = self.local_only || is_api_on_loopback && is_ingress_on_loopback;
        LoopbackConfig {
            published_at: if is_off_network {
                self.loopback_address()
            } else {
                None
            },
            is_local_only: self.local_only,
            balances_localhost,
            shared_ports: self.loopback_ports(),
        }
    }
}
