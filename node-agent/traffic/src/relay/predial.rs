//! Pre-dials between nodes. A pod's connection to another node's node port, host port or external address
//! arrives there at a listener of the host, where no SYN can be held. So the pod's node holds it, and asks
//! the other agent to dial a backend first.

use std::{
    collections::HashMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use skiff_netns_proxy::{Predial, share::SlotLimiter};

use super::{
    ClusterDialer,
    dial::NodeDialer,
    wire::{Purpose, Request},
};

/// How long the owner of an address, or the lack of one, is cached.
const OWNER_TTL: Duration = Duration::from_secs(5);

/// Pre-dials in progress or parked for other nodes, of which one node may have a quarter. Further connections
/// are dialled after accept(2), as those from outside the cluster are.
const MAX_PREDIALS: usize = 4096;

/// The state of pre-dials for and by other nodes.
pub(super) struct Predials {
    /// The node that owned each address, and the time of the lookup.
    owners: Mutex<HashMap<IpAddr, (Option<String>, Instant)>>,
    shares: Arc<SlotLimiter>,
}

impl Default for Predials {
    fn default() -> Self {
        Self {
            owners: Mutex::default(),
            shares: SlotLimiter::new(MAX_PREDIALS, MAX_PREDIALS / 4),
        }
    }
}

impl ClusterDialer {
    /// Asks the node that owns `to` to pre-dial. Any node may hold a load balancer address, so all are asked
    /// unless the owner is cached.
    pub(super) async fn predial_at_owner(&self, client: IpAddr, to: SocketAddr) -> Predial {
        let request = Request {
            purpose: Purpose::Predial,
            backend: to,
            client: SocketAddr::new(client, 0),
        };
        let mut at_address = self.dialers(|_, address| address == to.ip());
        // Nodes behind NAT may share an address, and one must not refuse a connection to another.
        if at_address.len() > 1 {
            return Predial::Proceed(None);
        }
        if let Some(node) = at_address.pop() {
            return ask(&node, request).await.unwrap_or(Predial::Proceed(None));
        }
        let known = self.predials.owners.lock().get(&to.ip()).cloned();
        match known.filter(|(_, since)| since.elapsed() < OWNER_TTL) {
            Some((None, _)) => return Predial::Proceed(None),
            Some((Some(owner), _)) => {
                if let Some(node) = self.dialers(|name, _| name == owner).pop()
                    && let Some(predial) = ask(&node, request).await
                {
                    return predial;
                }
            }
            None => {}
        }
        let nodes = self.dialers(|_, _| true).into_iter();
        let mut answers: FuturesUnordered<_> = nodes
            .map(|node| async move { Some((ask(&node, request).await?, node.name().to_owned())) })
            .collect();
        let mut found = None;
        while found.is_none()
            && let Some(answer) = answers.next().await
        {
            found = answer;
        }
        let (predial, owner) = found.unzip();
        let mut owners = self.predials.owners.lock();
        owners.retain(|_, (_, since)| since.elapsed() < OWNER_TTL);
        owners.insert(to.ip(), (owner, Instant::now()));
        predial.unwrap_or(Predial::Proceed(None))
    }

    /// Returns the dialers of the nodes whose name and address match.
    fn dialers(&self, matches: impl Fn(&str, IpAddr) -> bool) -> Vec<Arc<NodeDialer>> {
        let peers = self.peers.read();
        let matching = peers
            .all
            .iter()
            .filter(|(peer, _)| matches(&peer.name, peer.address.ip()));
        matching.map(|(_, dialer)| Arc::clone(dialer)).collect()
    }

    /// Pre-dials for `node`, whose agent is connected from `seen_as`. The error is the answer to send.
    pub(super) async fn predial_for(&self, node: &str, seen_as: IpAddr, request: Request) -> io::Result<()> {
        let to = request.backend;
        // Agents speak IPv4, so the listener will see the same address, also behind NAT.
        let client = if to.is_ipv4() {
            seen_as
        } else {
            request.client.ip()
        };
        let error = |number| Err(io::Error::from_raw_os_error(number));
        if !self.may_speak_for(node, client) {
            return error(libc::EADDRNOTAVAIL);
        }
        let proxy = self.network.predialer();
        let (Some(proxy), Some(share)) = (proxy, self.predials.shares.take(seen_as)) else {
            return error(libc::EADDRNOTAVAIL);
        };
        match proxy.for_other_node(client, to).await {
            Some(Predial::Proceed(None)) => Ok(()),
            Some(Predial::Proceed(Some(ticket))) => {
                tokio::spawn(async move {
                    ticket.wait().await;
                    drop(share);
                });
                Ok(())
            }
            Some(Predial::Refused) => error(libc::ECONNREFUSED),
            Some(Predial::NotReady) => error(libc::EAGAIN),
            None => error(libc::EADDRNOTAVAIL),
        }
    }
}

/// Asks a node to pre-dial. Returns `None` if it does not have the address or cannot be reached.
async fn ask(node: &NodeDialer, request: Request) -> Option<Predial> {
    match node.predial(request).await?.map_err(|error| error.raw_os_error()) {
        Ok(()) => Some(Predial::Proceed(None)),
        Err(Some(libc::ECONNREFUSED)) => Some(Predial::Refused),
        Err(Some(libc::EAGAIN)) => Some(Predial::NotReady),
        Err(_) => None,
    }
}
