//! The state of the network, for the conditions of the Node.

use std::net::IpAddr;

use skiff_pod_network::EgressStatus;

/// The state of the pod network and of the paths to other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkStatus {
    /// The network, or why there is none.
    pub network: Result<(), String>,
    /// The egress status; `None` before the network is up.
    pub egress: Option<EgressStatus>,
    /// A description of the paths to other nodes; `None` while there is no other node.
    pub tunnel: Option<Result<String, String>>,
    /// The host's address, when it has changed.
    pub address: Option<IpAddr>,
}

impl Default for NetworkStatus {
    fn default() -> Self {
        Self {
            network: Err("pod network is not up yet".into()),
            egress: None,
            tunnel: None,
            address: None,
        }
    }
}
