//! The other members: their addresses, their liveness, and the streams to them.
//!
//! ```text
//! thread "raft" ── PeerTransport::send ──► bounded queue per member ──► stream.rs: one TLS connection per direction
//!                          └ snapshots ──► one slot per member ───────► snapshot.rs: a connection of its own, resumed
//! API server ── accept ──► stream.rs, snapshot.rs (receiving) ──► Store::receive
//! ```
//! Nothing here blocks the group: a full queue drops messages, and Raft resends them. Members are identified
//! by id and key. Their addresses come from the replicated records and, sooner, from a member's announcement
//! when it connects.

mod dial;
#[cfg(test)]
mod golden;
mod snapshot;
mod stream;

use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use skiff_api::members::{Announcement, BoxStream, StreamKind};
use skiff_raft::{
    Transport,
    eraftpb::{Message, MessageType},
};
use skiff_store::{Store, key};
use skiff_support::Backoff;
use skiff_tasks::{Failure, Tasks};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::{
    members::{record::Record, version::Version},
    pki::Tls,
    threads::Threads,
};

pub use dial::DialError;

/// The most messages queued for one member; more are dropped.
const QUEUE_CAPACITY: usize = 4096;
/// A member that is silent for this long does not count as alive. Heartbeats come every 100 ms.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);

/// The other members.
pub struct Peers {
    me: u64,
    /// The address at which others reach this member.
    advertise: watch::Sender<SocketAddr>,
    tls: Arc<Tls>,
    /// The thread that runs the streams, and nothing that could delay a heartbeat. It starts with the first
    /// peer.
    thread: OnceLock<Option<Threads>>,
    /// The runtime that is used if `thread` cannot be started.
    shared: tokio::runtime::Handle,
    store: OnceLock<Store>,
    by_id: Mutex<BTreeMap<u64, Peer>>,
    partial: snapshot::PartialSnapshots,
    started: Instant,
    removed: watch::Sender<Option<String>>,
    /// The sending tasks, one for each peer.
    senders: Tasks,
    stop: CancellationToken,
}

/// The state of one other member.
struct Peer {
    record: Record,
    address: watch::Sender<SocketAddr>,
    messages: mpsc::Sender<Message>,
    snapshots: mpsc::Sender<Message>,
    /// Nanoseconds after `Peers::started` when it was last heard, plus one; 0: never.
    heard: Arc<AtomicU64>,
    /// Counts the open message streams from the peer: each holds one reference.
    incoming: Arc<()>,
    /// The version that it announced with its latest stream.
    version: Version,
    stop: CancellationToken,
}

impl Peer {
    /// Whether it has a stream of messages open to this member.
    fn is_connected(&self) -> bool {
        Arc::strong_count(&self.incoming) > 1
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Peers {
    /// Starts without peers: see [`Peers::learn`]. Needs a running tokio runtime.
    pub fn new(me: u64, advertise: SocketAddr, tls: Arc<Tls>) -> Arc<Self> {
        Arc::new(Self {
            me,
            advertise: watch::Sender::new(advertise),
            tls,
            thread: OnceLock::new(),
            shared: tokio::runtime::Handle::current(),
            store: OnceLock::new(),
            by_id: Mutex::default(),
            partial: snapshot::PartialSnapshots::default(),
            started: Instant::now(),
            removed: watch::Sender::new(None),
            senders: Tasks::default(),
            stop: CancellationToken::new(),
        })
    }

    /// Returns the runtime of the streams.
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        let thread = self.thread.get_or_init(|| {
            Threads::start("raft-peers", 1)
                .inspect_err(|error| tracing::warn!(%error, "cannot start a thread for Raft's streams"))
                .ok()
        });
        thread.as_ref().map_or(&self.shared, Threads::handle)
    }

    /// Sets the store that receives the messages, once it is open.
    pub fn serve(&self, store: Store) {
        // There is only one store, so a second call has nothing to change.
        let _ = self.store.set(store);
    }

    /// Returns the transport for the store's Raft group.
    pub fn transport(self: &Arc<Self>) -> PeerTransport {
        PeerTransport(self.clone())
    }

    /// This member's id.
    pub fn me(&self) -> u64 {
        self.me
    }

    /// Returns the address at which others reach this member.
    pub fn advertise(&self) -> SocketAddr {
        *self.advertise.borrow()
    }

    /// Changes this member's address. Its streams reconnect, which tells the others without a quorum.
    pub fn set_advertise(&self, address: SocketAddr) {
        self.advertise.send_replace(address);
    }

    /// Subscribes to [`Self::advertise`].
    pub fn follow_advertise(&self) -> watch::Receiver<SocketAddr> {
        self.advertise.subscribe()
    }

    /// Replaces the set of members. Streams to the remaining ones stay open.
    pub fn learn(self: &Arc<Self>, records: &[Record]) {
        let mut by_id = self.by_id.lock();
        by_id.retain(|id, _| records.iter().any(|record| record.id == *id));
        for record in records.iter().filter(|record| record.id != self.me) {
            match by_id.get_mut(&record.id) {
                Some(peer) => {
                    if peer.record.address != record.address {
                        peer.address.send_replace(record.address);
                    }
                    peer.record = record.clone();
                }
                None => {
                    by_id.insert(record.id, self.start_peer(record.clone()));
                }
            }
        }
    }

    fn start_peer(self: &Arc<Self>, record: Record) -> Peer {
        let (messages, queue) = mpsc::channel(QUEUE_CAPACITY);
        let (snapshots, slot) = mpsc::channel(1);
        let (address, at) = watch::channel(record.address);
        let stop = self.stop.child_token();
        let id = record.id;
        let sending = stream::send(self.clone(), id, at.clone(), queue);
        let snapshotting = snapshot::send(self.clone(), id, at, slot);
        let ends = stop.clone();
        let _runtime = self.runtime().enter();
        self.senders.spawn(async move {
            let both = futures::future::join(sending, snapshotting);
            ends.run_until_cancelled(both).await;
        });
        Peer {
            record,
            address,
            messages,
            snapshots,
            heard: Arc::default(),
            incoming: Arc::default(),
            version: Version::default(),
            stop,
        }
    }

    /// Waits until a task that sends to a peer has panicked. Only one caller may wait at a time.
    pub async fn failure(&self) -> Failure {
        self.senders.failure().await
    }

    /// The record of a member, as far as it is known here.
    pub fn record(&self, id: u64) -> Option<Record> {
        Some(self.by_id.lock().get(&id)?.record.clone())
    }

    /// The ids of the others.
    pub fn others(&self) -> Vec<u64> {
        self.by_id.lock().keys().copied().collect()
    }

    /// Returns when a member was last heard; `None` if never in this run, or if no stream from it is open, as
    /// after its process has exited.
    fn heard(&self, id: u64) -> Option<Instant> {
        let by_id = self.by_id.lock();
        let peer = by_id.get(&id).filter(|peer| peer.is_connected())?;
        let at = peer.heard.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.started + Duration::from_nanos(at))
    }

    /// Whether a member is connected and was heard recently.
    pub fn is_alive(&self, id: u64) -> bool {
        id == self.me || self.heard(id).is_some_and(|at| at.elapsed() < LIVENESS_TIMEOUT)
    }

    /// Whether a member has a stream of messages open to this one.
    fn is_connected(&self, id: u64) -> bool {
        self.by_id.lock().get(&id).is_some_and(Peer::is_connected)
    }

    /// The version that a member runs; `None` unless it [is alive](Self::is_alive).
    pub fn version(&self, id: u64) -> Option<Version> {
        if id == self.me {
            return Some(Version::current());
        }
        if !self.is_alive(id) {
            return None;
        }
        Some(self.by_id.lock().get(&id)?.version.clone())
    }

    /// Whether a member has sent a message after `moment`, and is still connected.
    pub fn was_heard_since(&self, id: u64, moment: Instant) -> bool {
        id == self.me || self.heard(id).is_some_and(|at| at > moment)
    }

    /// Records a message from a member. Returns false if the member is unknown.
    fn note_heard(&self, id: u64) -> bool {
        let by_id = self.by_id.lock();
        let Some(peer) = by_id.get(&id) else { return false };
        let now = self.started.elapsed().as_nanos() as u64;
        peer.heard.store(now + 1, Ordering::Relaxed);
        true
    }

    /// Serves a stream that a member has opened. The stream ends when the member is removed; the member
    /// learns of its removal when its next connection is refused.
    #[expect(
        clippy::disallowed_methods,
        reason = "the other end of the connection sees the task die"
    )]
    pub fn accept(self: &Arc<Self>, member: u64, kind: StreamKind, announced: &Announcement, io: BoxStream) {
        let mut by_id = self.by_id.lock();
        // Drop the stream of a member that has just joined and is not known here yet; the member will
        // reconnect.
        let Some(peer) = by_id.get_mut(&member) else {
            return;
        };
        peer.version = Version::from_header(&announced.version);
        // An address that cannot be parsed leaves the known one in use.
        if let Some(address) = announced
            .address
            .as_ref()
            .and_then(|text| text.parse::<SocketAddr>().ok())
            && *peer.address.borrow() != address
        {
            tracing::info!(member, %address, "a member's address changed");
            peer.address.send_replace(address);
        }
        let stop = peer.stop.clone();
        drop(by_id);
        let peers = self.clone();
        self.runtime().spawn(async move {
            let receiving = async {
                match kind {
                    StreamKind::Raft => stream::receive(&peers, member, io).await,
                    StreamKind::Snapshot => snapshot::receive(&peers, member, io).await,
                }
            };
            if let Some(Err(error)) = stop.run_until_cancelled(receiving).await {
                tracing::debug!(member, %error, "a member's stream ended");
            }
        });
    }

    fn receive(&self, member: u64, message: Message) {
        // A member may send only its own messages. One that it forwards for another (Raft forwards messages
        // sent to a former leader) is dropped, as any message may be.
        if message.from != member {
            tracing::debug!(
                member,
                claims = message.from,
                "a message under another member's id was dropped"
            );
            return;
        }
        let is_known = self.note_heard(member);
        if is_known && let Some(store) = self.store.get() {
            store.receive(message);
        }
    }

    fn unreachable(&self, member: u64) {
        if let Some(store) = self.store.get() {
            store.unreachable(member);
        }
    }

    /// Handles a refused connection to a member. If no stream from it is open either, its process has exited.
    fn refused(&self, member: u64) {
        if !self.by_id.lock().get(&member).is_none_or(Peer::is_connected)
            && let Some(store) = self.store.get()
        {
            store.ended(member);
        }
    }

    /// Counts a message stream from a member as open until the returned guard is dropped.
    fn count_as_open(&self, member: u64) -> Option<Arc<()>> {
        Some(Arc::clone(&self.by_id.lock().get(&member)?.incoming))
    }

    /// Resolves with the reason when another member says that this one was removed.
    pub async fn removed(&self) -> String {
        let mut removed = self.removed.subscribe();
        match removed.wait_for(Option::is_some).await.map(|why| why.clone()) {
            Ok(Some(why)) => why,
            _ => std::future::pending().await,
        }
    }

    /// Ends all streams.
    pub fn stop(&self) {
        self.stop.cancel();
        self.by_id.lock().clear();
    }
}

/// Puts messages into the queues of their members.
pub struct PeerTransport(Arc<Peers>);

impl Transport for PeerTransport {
    fn send(&mut self, message: Message) {
        let to = message.to;
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        let by_id = self.0.by_id.lock();
        let taken = match by_id.get(&to) {
            Some(peer) if is_snapshot => peer.snapshots.try_send(message).is_ok(),
            Some(peer) => peer.messages.try_send(message).is_ok(),
            None => false,
        };
        drop(by_id);
        if taken {
            return;
        }
        // Report the dropped message to Raft, so that it probes instead of sending more.
        if let Some(store) = self.0.store.get() {
            if is_snapshot {
                store.snapshot_sent(to, skiff_raft::SnapshotStatus::Failure);
            } else {
                store.unreachable(to);
            }
        }
    }
}

/// The delays between attempts to connect to a member.
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));

/// Returns the next delay times a random factor in `[0.5, 1.5)`, so that members retry at different times.
fn reconnect_delay(backoff: &mut Backoff) -> Duration {
    backoff.next_delay().mul_f64(0.5 + rand::random::<f64>())
}

/// Caches the member that holds each node's tunnel.
#[derive(Default)]
pub(crate) struct TunnelLocations(Mutex<HashMap<String, u64>>);

impl TunnelLocations {
    /// Opens a stream to a node that is connected to another member. Tries the cached member first, then all
    /// others.
    pub(crate) async fn open(&self, peers: &Arc<Peers>, node: &str) -> Option<BoxStream> {
        let known = self.0.lock().get(node).copied();
        // Followers exchange no messages, so to each other they are connected but never alive. For the same
        // reason, a follower reconnects late after this member has lost power.
        let mut candidates: Vec<u64> = peers.others();
        candidates.retain(|id| Some(*id) != known);
        candidates.sort_by_cached_key(|id| (!peers.is_alive(*id), !peers.is_connected(*id)));
        for id in known.into_iter().chain(candidates) {
            match peers.open_node(id, node).await {
                Ok(stream) => {
                    self.remember(peers, node, id);
                    return Some(stream);
                }
                Err(error) => {
                    tracing::debug!(node, member = id, %error, "no stream to a node through this member")
                }
            }
        }
        self.0.lock().remove(node);
        None
    }

    /// Caches a location. Before the map grows, it drops the locations of deleted Nodes.
    fn remember(&self, peers: &Peers, node: &str, member: u64) {
        let mut locations = self.0.lock();
        if locations.len() == locations.capacity()
            && !locations.contains_key(node)
            && let Some(store) = peers.store.get()
        {
            locations.retain(|node, _| store.get(&key::object("", "nodes", "", node)).is_some());
        }
        locations.insert(node.to_owned(), member);
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};

    use super::*;
    use crate::pki::Pki;

    const OTHER: u64 = 2;

    /// Member 1, which knows another one.
    fn two(dir: &std::path::Path) -> Arc<Peers> {
        let tls = Tls::start(&Pki::open(dir).unwrap(), 1, SystemTime::now()).unwrap();
        let nowhere = ([127, 0, 0, 1], 1).into();
        let peers = Peers::new(1, nowhere, Arc::new(tls));
        peers.learn(&[Record {
            id: OTHER,
            name: "other".into(),
            address: nowhere,
            key: "key".into(),
            removing: false,
            version: Version::default(),
        }]);
        peers
    }

    #[tokio::test]
    async fn a_member_that_has_not_reconnected_is_still_asked_for_a_node() {
        let dir = tempfile::tempdir().unwrap();
        let peers = two(dir.path());
        let other = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        // Without its Raft stream, only the search dials this address.
        peers.by_id.lock()[&OTHER].stop.cancel();
        peers.by_id.lock()[&OTHER]
            .address
            .send_replace(other.local_addr().unwrap());
        let tunnels = TunnelLocations::default();
        tokio::select! {
         accepted = other.accept() => { accepted.unwrap(); }
         _ = tunnels.open(&peers, "node") => panic!("no member was asked"),
        }
    }

    /// Returns the other member's end of a stream on which it has sent a message.
    async fn heard(peers: &Arc<Peers>) -> DuplexStream {
        let (mut theirs, ours) = tokio::io::duplex(1024);
        let announced = Announcement {
            address: None,
            version: Version::current().to_string(),
        };
        peers.accept(OTHER, StreamKind::Raft, &announced, Box::new(ours));
        let message = Message {
            from: OTHER,
            ..Message::default()
        };
        let mut frame = Vec::new();
        skiff_raft::encode(&message, &mut frame).unwrap();
        theirs.write_u32(frame.len() as u32).await.unwrap();
        theirs.write_all(&frame).await.unwrap();
        until(|| peers.is_alive(OTHER)).await;
        theirs
    }

    async fn until(holds: impl Fn() -> bool) {
        let work = async {
            while !holds() {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(LIVENESS_TIMEOUT / 2, work)
            .await
            .expect("in time");
    }

    #[tokio::test]
    async fn a_member_whose_streams_are_closed_is_dead_however_lately_it_was_heard() {
        let dir = tempfile::tempdir().unwrap();
        let peers = two(dir.path());
        let before = Instant::now();
        let stream = heard(&peers).await;
        assert!(peers.was_heard_since(OTHER, before));
        assert!(!peers.was_heard_since(OTHER, Instant::now()));
        assert_eq!(peers.version(OTHER), Some(Version::current()));
        drop(stream);
        until(|| !peers.is_alive(OTHER)).await;
        assert_eq!(peers.version(OTHER), None);
    }

    #[tokio::test]
    async fn a_member_that_is_forgotten_is_cut_off_so_that_it_finds_out() {
        let dir = tempfile::tempdir().unwrap();
        let peers = two(dir.path());
        let mut stream = heard(&peers).await;
        peers.learn(&[]);
        let end = tokio::time::timeout(LIVENESS_TIMEOUT, stream.read(&mut [0])).await;
        assert_eq!(end.expect("in time").unwrap(), 0);
    }
}
