//! The flags that keep a cluster on the machine's loopback, or let its pods reach it.

use std::net::IpAddr;

use anyhow::{Result, anyhow, ensure};
use skiff_node_agent::LoopbackConfig;

use super::{Egress, NodeArgs, ServerArgs, Settings};

/// Fails for the first of these flags that opens a port to the network.
fn refuse_open<const N: usize>(flags: [(&str, bool); N]) -> Result<()> {
    match flags.into_iter().find(|(_, is_open)| *is_open) {
        Some((flag, _)) => Err(needs_lan(flag)),
        None => Ok(()),
    }
}

/// Returns the error for a flag that cannot work in a closed cluster.
pub(super) fn needs_lan(flag: &str) -> anyhow::Error {
    anyhow!("{flag} is for other machines, but the cluster is closed to the network; pass --lan to open it")
}

fn is_open(address: Option<IpAddr>) -> bool {
    address.is_some_and(|address| !address.is_loopback())
}

impl Settings {
    /// Refuses the settings that contradict `--local-only` or `--host-loopback-port`.
    pub(super) fn check_loopback(&self) -> Result<()> {
        self.node.check_loopback()?;
        if self.node.local_only {
            self.server.check_local_only()?;
        }
        Ok(())
    }
}

impl ServerArgs {
    /// Refuses the settings that contradict `--local-only`.
    fn check_local_only(&self) -> Result<()> {
        refuse_open([
            ("--listen", is_open(Some(self.listen))),
            ("--virtual-ip", self.virtual_ip.is_some()),
            ("--load-balancer-pool", self.load_balancer_pool.is_some()),
        ])
    }
}

impl NodeArgs {
    /// Refuses the settings that contradict `--local-only` or `--host-loopback-port`.
    fn check_loopback(&self) -> Result<()> {
        ensure!(
            self.host_loopback_port.is_empty() || matches!(self.egress, Egress::Auto | Egress::Sockets),
            "--host-loopback-port needs --egress sockets or auto"
        );
        if !self.local_only {
            return Ok(());
        }
        refuse_open([
            ("--node-port-address", self.loopback_address().is_none()),
            ("--ingress-address", is_open(self.ingress.config().address)),
            ("--kubelet-address", is_open(self.kubelet.config().address)),
        ])
    }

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
