//! The pod network's paths to other nodes: the tunnel, which is opened once there is a peer, and the MTU that
//! it leaves to pods.

use std::{
    net::{IpAddr, Ipv4Addr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use boringtun::x25519::{PublicKey, StaticSecret};
use parking_lot::Mutex;
use skiff_netns_proxy::netns::Namespace;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    CarryUntil, Error, PodNetwork, TunnelKind,
    egress::host,
    link::Segments,
    pod::{self, LinkSettings},
    tunnel::{self, OVERHEAD_BYTES, Peer, Tunnel},
};

/// The smallest MTU that pods get, which is the packet size that IPv4 guarantees. No path is assumed to be
/// smaller.
const MIN_MTU: u32 = 576;
/// The minimum MTU of IPv6; an interface with less has no IPv6.
const MIN_MTU_V6: u32 = 1280;

/// The public half of a key.
pub fn public_key(secret: [u8; 32]) -> [u8; 32] {
    PublicKey::from(&StaticSecret::from(secret)).to_bytes()
}

pub(crate) struct PeerNetwork {
    tunnel: Mutex<Option<Arc<Tunnel>>>,
    /// The MTU of pods' interfaces; 0 for the kernel's default.
    mtu: AtomicU32,
    /// Whether packets to the world leave by an interface of the host, instead of through sockets of the
    /// agent.
    is_world_routed: bool,
    has_peers: AtomicBool,
}

impl PeerNetwork {
    /// `is_world_routed`: packets to the world leave by an interface of the host, not through sockets of this
    /// node.
    pub fn new(is_world_routed: bool) -> Self {
        Self {
            tunnel: Mutex::new(None),
            mtu: AtomicU32::new(0),
            is_world_routed,
            has_peers: AtomicBool::new(false),
        }
    }

    fn tunnel(&self) -> Option<Arc<Tunnel>> {
        self.tunnel.lock().clone()
    }

    /// Closes the tunnel, and waits for its threads.
    pub fn stop(&self) {
        let tunnel = self.tunnel.lock().take();
        if let Some(tunnel) = tunnel {
            tunnel.stop();
        }
    }

    /// Returns the current settings for pods' interfaces.
    pub fn link_settings(&self) -> LinkSettings {
        let packets_leave = self.is_world_routed || self.has_peers.load(Ordering::Relaxed);
        LinkSettings {
            mtu: Some(self.mtu.load(Ordering::Relaxed)).filter(|mtu| *mtu != 0),
            segments: if packets_leave {
                Segments::Usual
            } else {
                Segments::Large
            },
        }
    }
}

impl PodNetwork {
    /// Opens the tunnel to other nodes, unless it is open: from now on [`PodNetwork::set_peers`] can be
    /// called. `socket` must be of the host namespace, `towards` an address of the network the other nodes
    /// are on.
    ///
    /// # Errors
    /// The kernel refused a request; the call can be repeated.
    pub async fn open_tunnel(
        &self,
        socket: UdpSocket,
        secret: [u8; 32],
        towards: Ipv4Addr,
    ) -> Result<(), Error> {
        let mtu = self.mtu_to(&[towards]).await?;
        if self.peer_network.tunnel().is_none() {
            let tunnel = Tunnel::start(&self.node, socket, secret, mtu, self.config.families()).await?;
            *self.peer_network.tunnel.lock() = Some(Arc::new(tunnel));
        }
        self.peer_network.mtu.store(mtu, Ordering::Relaxed);
        self.apply_link_settings().await;
        Ok(())
    }

    /// How packets get into the tunnel; none while it is not open.
    pub fn tunnel_kind(&self) -> Option<TunnelKind> {
        Some(self.peer_network.tunnel()?.kind.clone())
    }

    /// Sets the other nodes. The MTU of pods follows the smallest path MTU to any of them.
    ///
    /// # Errors
    /// `NotConnected` while the tunnel is not open; the kernel's errors.
    pub async fn set_peers(&self, peers: &[Peer]) -> Result<(), Error> {
        let tunnel = self.peer_network.tunnel().ok_or_else(|| {
            Error::new(
                "set the peers of the tunnel",
                std::io::ErrorKind::NotConnected.into(),
            )
        })?;
        let has_peers = !peers.is_empty();
        let had_peers = self.peer_network.has_peers.swap(has_peers, Ordering::Relaxed);
        if has_peers != had_peers {
            // The segment size depends on whether there are peers, and must change before routes to them
            // exist.
            self.apply_link_settings().await;
        }
        tunnel.set_peers(peers).await?;
        // The MTU is measured to the endpoints in use. The peers' announced addresses may be behind a router
        // and unreachable.
        let ends: Vec<Ipv4Addr> = tunnel
            .endpoints()
            .into_iter()
            .filter_map(|endpoint| match endpoint.ip() {
                IpAddr::V4(address) => Some(address),
                IpAddr::V6(_) => None,
            })
            .collect();
        if ends.is_empty() {
            return Ok(());
        }
        let mtu = self.mtu_to(&ends).await?;
        if Some(mtu) != self.peer_network.link_settings().mtu {
            tunnel.set_mtu(mtu).await?;
            self.peer_network.mtu.store(mtu, Ordering::Relaxed);
            self.apply_link_settings().await;
        }
        Ok(())
    }

    /// Tells every peer this node's current address at once. Call it when the host's address has changed.
    pub fn handshake_peers(&self) {
        if let Some(tunnel) = self.peer_network.tunnel() {
            tunnel.send_keepalives();
        }
    }

    /// The peers, with the time since each one's last handshake; none: never, or too long ago to count.
    pub fn handshakes(&self) -> Vec<(Peer, Option<Duration>)> {
        self.peer_network
            .tunnel()
            .as_deref()
            .map_or_default(Tunnel::handshakes)
    }

    /// Names of the peers that UDP does not reach and that [`PodNetwork::carry`] does nothing for yet.
    pub fn unreached_peers(&self) -> Vec<String> {
        self.peer_network
            .tunnel()
            .as_deref()
            .map_or_default(Tunnel::unreached)
    }

    /// Names of the peers whose packets are carried by a stream now.
    pub fn carried_peers(&self) -> Vec<String> {
        self.peer_network
            .tunnel()
            .as_deref()
            .map_or_default(Tunnel::carried)
    }

    /// Has `stream`, whose other end does the same, carry the packets of a peer, which stay encrypted.
    /// `until` says when this returns.
    ///
    /// # Errors
    /// `NotFound` for a peer that is not known; those of the stream.
    pub async fn carry(
        &self,
        peer: &str,
        stream: impl AsyncRead + AsyncWrite,
        until: CarryUntil,
    ) -> std::io::Result<()> {
        let tunnel = self.peer_network.tunnel().ok_or(std::io::ErrorKind::NotFound)?;
        tunnel.carry(peer, stream, until).await
    }

    /// Returns the largest pod packet that fits the paths to these hosts.
    async fn mtu_to(&self, ends: &[Ipv4Addr]) -> Result<u32, Error> {
        let ends = ends.to_vec();
        let found = self.host.run(move || {
            ends.into_iter()
                .filter_map(|end| tunnel::path_mtu(end).ok())
                .min()
        });
        let found = found.await.map_err(Error::during("find the MTU"))?;
        // Without a route to any of the hosts, Ethernet's MTU is assumed.
        let path_mtu = found.unwrap_or(1500).min(65_000);
        let smallest = match self.config.pod_cidr.v6 {
            None => MIN_MTU,
            Some(_) => MIN_MTU_V6,
        };
        Ok(path_mtu.saturating_sub(OVERHEAD_BYTES).max(smallest))
    }

    /// Applies the current settings to the interfaces of all pods.
    async fn apply_link_settings(&self) {
        let pods: Vec<(Ipv4Addr, Arc<Namespace>)> = self
            .pods
            .read()
            .iter()
            .map(|(address, pod)| (*address, Arc::clone(&pod.namespace)))
            .collect();
        for (address, namespace) in pods {
            self.apply_link_settings_to(address, &namespace).await;
        }
        if let Some(namespace) = self.stand_in.namespace.get() {
            self.apply_link_settings_to(host::address(&self.config).v4, namespace)
                .await;
        }
    }

    pub(crate) async fn apply_link_settings_to(&self, address: Ipv4Addr, pod: &Namespace) {
        if let Err(error) =
            pod::set_link_settings(&self.node, pod, address, self.peer_network.link_settings()).await
        {
            // The failure is expected for a pod that is being removed.
            tracing::debug!(%address, %error, "set up the interface of a pod again");
        }
    }
}
