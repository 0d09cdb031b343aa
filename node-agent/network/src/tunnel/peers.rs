//! The tunnel's peers: the pod range behind each key, and its last known endpoint.

use std::{
    collections::{BTreeMap, HashMap},
    net::{IpAddr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use boringtun::{
    noise::Tunn,
    x25519::{PublicKey, StaticSecret},
};
use parking_lot::{Mutex, MutexGuard};

use super::carrier::{Carriers, is_due};
use crate::DualRange;

/// Time between keepalives, which preserve NAT mappings and what the peer knows of our address.
const KEEPALIVE: Duration = Duration::from_secs(25);
/// With up to this many peers, all are kept alive: the first packet to one never waits, even behind NAT. With
/// more, only those with recent traffic are, because a full mesh grows with the square of the cluster.
const FULL_MESH_PEERS: usize = 16;
/// How long traffic counts as recent.
const IDLE_AFTER: Duration = Duration::from_secs(300);

/// Type of a packet that asks for a handshake.
const HANDSHAKE: u8 = 1;
/// After a handshake is unanswered for this long, UDP counts as blocked.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its name.
    pub name: String,
    /// Its key.
    pub key: [u8; 32],
    /// The peer's announced endpoint. The peer may later be seen at another address.
    pub endpoint: SocketAddr,
    /// Addresses of its pods.
    pub range: DualRange,
}

/// A peer with its session state.
pub(crate) struct Link {
    pub peer: Peer,
    index: u32,
    /// Made on first use.
    tunnel: OnceLock<Box<Mutex<Tunn>>>,
    /// A pod's packet has passed since the last [`Link::is_active`].
    has_traffic: AtomicBool,
    traffic_at: Mutex<Option<Instant>>,
    keepalive_at: Mutex<Option<Instant>>,
    /// The endpoint that the peer announced.
    announced: Mutex<SocketAddr>,
    /// The endpoint that the peer was last seen at, or announced.
    endpoint: Mutex<SocketAddr>,
    /// Since when a handshake sent to it by UDP is without an answer.
    asked: Mutex<Option<Instant>>,
    pub carriers: Carriers,
}

impl Link {
    /// Locks the WireGuard state, which is made now if this is its first use.
    pub fn tunnel(&self, secret: &StaticSecret) -> MutexGuard<'_, Tunn> {
        let new = || {
            let key = PublicKey::from(self.peer.key);
            Box::new(Mutex::new(Tunn::new(
                secret.clone(),
                key,
                None,
                None,
                self.index,
                None,
            )))
        };
        self.tunnel.get_or_init(new).lock()
    }

    /// Whether anything was ever sent to it or received from it.
    pub fn is_used(&self) -> bool {
        self.tunnel.get().is_some()
    }

    /// Records a pod's packet to or from the peer.
    pub fn note_traffic(&self) {
        self.has_traffic.store(true, Relaxed);
    }

    fn is_active(&self, now: Instant) -> bool {
        let mut traffic_at = self.traffic_at.lock();
        if self.has_traffic.swap(false, Relaxed) {
            *traffic_at = Some(now);
        }
        traffic_at.is_some_and(|at| now.duration_since(at) < IDLE_AFTER)
    }

    /// Whether a keepalive is to be sent now; true once per [`KEEPALIVE`].
    pub fn is_keepalive_due(&self, now: Instant) -> bool {
        is_due(&mut self.keepalive_at.lock(), now, KEEPALIVE)
    }

    /// Forgets an unanswered handshake.
    pub fn give_up(&self) {
        *self.asked.lock() = None;
    }

    pub fn endpoint(&self) -> SocketAddr {
        *self.endpoint.lock()
    }

    /// Records the endpoint that the peer was seen at. Call it only for authenticated packets.
    pub fn heard_from(&self, from: SocketAddr) {
        *self.endpoint.lock() = from;
        *self.asked.lock() = None;
        self.carriers.heard_directly();
    }

    /// Records a packet that is sent to the peer by UDP.
    pub fn note_sent(&self, packet: &[u8]) {
        if packet.first() == Some(&HANDSHAKE) {
            self.expect_udp();
        }
    }

    /// Makes the peer count as unreached unless a UDP packet arrives within [`HANDSHAKE_TIMEOUT`].
    pub fn expect_udp(&self) {
        self.asked.lock().get_or_insert_with(Instant::now);
    }

    /// Whether UDP seems not to get through.
    pub fn is_unreached(&self) -> bool {
        self.asked
            .lock()
            .is_some_and(|since| since.elapsed() >= HANDSHAKE_TIMEOUT)
    }

    /// Records the peer's announced endpoint. Repeating the previous announcement changes nothing.
    fn announced_at(&self, endpoint: SocketAddr) {
        if std::mem::replace(&mut *self.announced.lock(), endpoint) != endpoint {
            *self.endpoint.lock() = endpoint;
        }
    }

    /// How long ago the last handshake was, if there has been one that still counts.
    pub fn last_handshake(&self) -> Option<Duration> {
        self.tunnel.get()?.lock().stats().0
    }
}

/// All peers, indexed by the fields of a packet that identify them.
#[derive(Default)]
pub(crate) struct Peers {
    by_index: HashMap<u32, Arc<Link>>,
    by_key: HashMap<[u8; 32], Arc<Link>>,
    by_range: BTreeMap<IpAddr, Arc<Link>>,
    next_index: u32,
}

impl Peers {
    /// Returns a table of these peers; those that stay keep their sessions.
    pub fn with(&self, wanted: &[Peer]) -> Self {
        let mut new = Self {
            next_index: self.next_index,
            ..Self::default()
        };
        for peer in wanted {
            let known = self
                .by_key
                .get(&peer.key)
                .filter(|link| link.peer.range == peer.range && link.peer.name == peer.name);
            let link = match known {
                // A peer's sessions survive a change of its address.
                Some(link) => {
                    link.announced_at(peer.endpoint);
                    Arc::clone(link)
                }
                None => {
                    new.next_index = (new.next_index + 1) & 0x00ff_ffff;
                    Arc::new(new_link(peer, new.next_index))
                }
            };
            new.by_index.insert(link.index, Arc::clone(&link));
            let ranges = peer.range.all().map(|range| (range.network(), Arc::clone(&link)));
            new.by_range.extend(ranges);
            new.by_key.insert(peer.key, link);
        }
        new
    }

    /// Returns the peer whose range contains an address. Ranges of nodes do not overlap.
    pub fn at(&self, address: IpAddr) -> Option<&Arc<Link>> {
        let (_, link) = self.by_range.range(..=address).next_back()?;
        link.peer.range.contains(address).then_some(link)
    }

    /// The peer that a packet with this receiver index is from.
    pub fn by_receiver(&self, receiver: u32) -> Option<&Arc<Link>> {
        // The lower eight bits number the sessions of a peer.
        self.by_index.get(&(receiver >> 8))
    }

    pub fn by_key(&self, key: &[u8; 32]) -> Option<&Arc<Link>> {
        self.by_key.get(key)
    }

    pub fn by_name(&self, name: &str) -> Option<&Arc<Link>> {
        self.all().find(|link| link.peer.name == name)
    }

    /// Whether a peer gets keepalives, and a stream if UDP does not reach it.
    pub fn keeps_alive(&self, link: &Link, now: Instant) -> bool {
        link.is_active(now) || self.by_index.len() <= FULL_MESH_PEERS
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.by_index.values()
    }
}

fn new_link(peer: &Peer, index: u32) -> Link {
    Link {
        index,
        tunnel: OnceLock::new(),
        has_traffic: AtomicBool::new(false),
        traffic_at: Mutex::default(),
        keepalive_at: Mutex::default(),
        announced: Mutex::new(peer.endpoint),
        endpoint: Mutex::new(peer.endpoint),
        asked: Mutex::default(),
        carriers: Carriers::default(),
        peer: peer.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(number: u8, endpoint: &str) -> Peer {
        Peer {
            name: format!("n{number}"),
            key: [number; 32],
            endpoint: endpoint.parse().unwrap(),
            range: format!("10.244.{number}.0/24,fd00:244:0:{number}::/64")
                .parse()
                .unwrap(),
        }
    }

    #[test]
    fn a_peer_is_found_by_its_pods_addresses_and_by_nothing_beside_them() {
        let peers = Peers::default().with(&[peer(1, "1.1.1.1:1"), peer(3, "3.3.3.3:3")]);
        let at = |address: &str| peers.at(address.parse().unwrap()).map(|link| link.peer.key[0]);
        assert_eq!(at("10.244.1.0"), Some(1));
        assert_eq!(at("10.244.1.255"), Some(1));
        assert_eq!(at("10.244.3.9"), Some(3));
        assert_eq!((at("fd00:244:0:1::7"), at("fd00:244:0:3::1")), (Some(1), Some(3)));
        for nobody in [
            "10.244.2.1",
            "10.244.0.1",
            "10.244.4.1",
            "0.0.0.0",
            "255.255.255.255",
            "fd00:244:0:2::1",
            "::",
        ] {
            assert_eq!(at(nobody), None, "{nobody}");
        }
    }

    #[test]
    fn a_peer_that_stays_keeps_its_sessions_and_where_it_was_heard_of() {
        let first = Peers::default().with(&[peer(1, "1.1.1.1:1"), peer(2, "2.2.2.2:2")]);
        let link = Arc::clone(first.by_key(&[1; 32]).unwrap());
        let roamed = "9.9.9.9:9".parse().unwrap();
        link.heard_from(roamed);
        let second = first.with(&[peer(1, "1.1.1.1:1"), peer(3, "3.3.3.3:3")]);
        assert!(Arc::ptr_eq(second.by_key(&[1; 32]).unwrap(), &link));
        assert_eq!(link.endpoint(), roamed, "it says nothing new");
        assert!(second.by_key(&[2; 32]).is_none());
        let third = second.with(&[peer(1, "1.1.1.7:1")]);
        assert!(Arc::ptr_eq(third.by_key(&[1; 32]).unwrap(), &link));
        assert_eq!(link.endpoint(), "1.1.1.7:1".parse().unwrap());
        let index = |peers: &Peers, key: u8| peers.by_key[&[key; 32]].index;
        assert!(
            index(&second, 3) > index(&first, 2),
            "an index is never another peer's"
        );
    }

    #[test]
    fn a_large_cluster_keeps_only_peers_with_recent_traffic_alive() {
        let all: Vec<Peer> = (0..=FULL_MESH_PEERS as u8)
            .map(|number| peer(number, "1.1.1.1:1"))
            .collect();
        let alive = |peers: &Peers, now| peers.all().filter(|link| peers.keeps_alive(link, now)).count();
        let now = Instant::now();
        let small = Peers::default().with(&all[1..]);
        assert_eq!(alive(&small, now), FULL_MESH_PEERS);
        let large = small.with(&all);
        assert_eq!(alive(&large, now), 0);
        large.by_name("n3").unwrap().note_traffic();
        assert_eq!(alive(&large, now), 1);
        assert_eq!(alive(&large, now + IDLE_AFTER / 2), 1);
        assert_eq!(alive(&large, now + IDLE_AFTER), 0);
    }
}
