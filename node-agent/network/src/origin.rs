//! Decides what the source address of a client on the host's network means.
//!
//! Pods and nodes reach a host's listeners with the addresses of hosts, never with those of the cluster's
//! ranges. Such an address is therefore forged, unless the host really is on a network that overlaps those
//! ranges.

use std::{
    io,
    net::IpAddr,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skiff_netns_proxy::source::Origin;
use tracing::warn;

use crate::{Error, PodNetwork, link, netlink::Netlink, routes};

/// The least time between two warnings about forged addresses, which any stranger can send.
const WARNING_INTERVAL: Duration = Duration::from_secs(600);

/// Asks the host's routing tables about clients.
pub(crate) struct HostNeighbours {
    netlink: Mutex<Netlink>,
    warned: Mutex<Option<Instant>>,
}

impl HostNeighbours {
    /// Opens a socket in the calling thread's namespace, the host's.
    pub fn open() -> Result<Self, Error> {
        Ok(Self {
            netlink: Mutex::new(link::open().map_err(Error::during("open netlink"))?),
            warned: Mutex::default(),
        })
    }

    fn warn_of(&self, client: IpAddr, error: Option<io::Error>) {
        let mut warned = self.warned.lock();
        if warned.is_some_and(|at| at.elapsed() < WARNING_INTERVAL) {
            return;
        }
        *warned = Some(Instant::now());
        warn!(
            %client,
            error = error.map(tracing::field::display),
            "refused an outside client that has an address of the cluster; if it is genuine, give the host a route to its network"
        );
    }
}

impl PodNetwork {
    /// Classifies a client of a listener in the host namespace. Only an address of the cluster's ranges costs
    /// a system call.
    pub fn origin(&self, client: IpAddr) -> Origin {
        let client = client.to_canonical();
        if !self.is_inside(client) {
            return Origin::Outside;
        }
        let found = routes::is_on_host_network(&mut self.neighbours.netlink.lock(), client);
        match found {
            Ok(true) => Origin::Overlapping,
            other => {
                self.neighbours.warn_of(client, other.err());
                Origin::Forged
            }
        }
    }
}
