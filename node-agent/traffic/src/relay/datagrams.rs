//! Decides which UDP flows are relayed between nodes ([`skiff_netns_proxy::udp::relay`]), and which of those
//! a node accepts.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use skiff_netns_proxy::{
    Protocol, source,
    succession::Task,
    udp::relay::{self, Ends},
};
use skiff_pod_network::policy::Flow;

use super::{ClusterDialer, RelayPeer};

impl RelayPeer {
    /// Returns the address inside the tunnel at which the node receives relayed datagrams and streams.
    pub(super) fn tunnel_address(&self) -> SocketAddr {
        SocketAddr::from((self.range.node(), relay::PORT))
    }

    /// Whether `sender` has the address from which this node's proxy relays flows. No pod has that address.
    pub(super) fn relays_from(&self, sender: SocketAddr) -> bool {
        sender.ip() == self.range.node()
    }
}

impl ClusterDialer {
    /// Receives the datagrams that other nodes relay, until the returned task is dropped.
    pub async fn serve_datagrams(self: &Arc<Self>) -> io::Result<Task> {
        let address = SocketAddr::from((self.network.node_address().v4, relay::PORT));
        let dialer = Arc::clone(self);
        let admits = move |sender, ends| dialer.admits_datagrams(sender, ends);
        relay::start(&self.network.node(), address, self.network.clone(), admits).await
    }

    /// Returns the relay of the backend's node if a flow needs it to keep its client's address.
    pub(super) fn find_datagram_relay(&self, client: IpAddr, backend: IpAddr) -> Option<SocketAddr> {
        source::usable(client, backend).filter(|client| !self.network.is_inside(*client))?;
        let peers = self.peers.read();
        peers.at(backend).map(|(peer, _)| peer.tunnel_address())
    }

    /// Whether a relayed flow may begin. The tunnel has authenticated the sender's address, and a node may
    /// name only outside clients.
    fn admits_datagrams(&self, sender: SocketAddr, Ends { client, backend }: Ends) -> bool {
        let flow = Flow::between(Protocol::Udp, SocketAddr::new(client, 0), backend);
        self.is_node(sender)
            && !self.network.is_inside(client)
            && self.network.pod(backend.ip()).is_some()
            && self.network.allows(flow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_address_of_a_node_may_relay_datagrams() {
        let peer = RelayPeer {
            name: "other".into(),
            range: "10.42.4.0/24".parse().unwrap(),
            address: "192.0.2.4:51820".parse().unwrap(),
            key: None,
        };
        assert_eq!(peer.tunnel_address().to_string(), "10.42.4.1:790");
        for (sender, relays) in [
            ("10.42.4.1:20000", true),
            ("10.42.4.2:20000", false),
            ("10.42.4.0:20000", false),
        ] {
            assert_eq!(peer.relays_from(sender.parse().unwrap()), relays, "{sender}");
        }
    }
}
