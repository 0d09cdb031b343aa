//! Transfers snapshots in chunks on a separate connection, so that they do not delay heartbeats and entries.
//! A broken transfer resumes where it stopped.
//!
//! ```text
//! sender    ── the message without its data (a frame), length (8 bytes) ──►
//!           ◄── how many bytes are there already (8 bytes) ── receiver
//!           ── the bytes after those ──►
//!           ◄── 1: handed to Raft ──
//! ```

use std::{
    collections::HashMap,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::{BufMut as _, Bytes};
use parking_lot::Mutex;
use skiff_api::members::{BoxStream, StreamKind};
use skiff_raft::{SnapshotStatus, eraftpb::Message};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::{mpsc, watch},
};

use super::{Peers, RECONNECT_BACKOFF, reconnect_delay, stream::read_frame};

/// The bytes written, and counted as received, at a time.
const CHUNK: usize = 256 << 10;
/// The time without progress after which Raft is told that the snapshot failed; Raft may then take a newer
/// one.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum length of the header, which is mostly the membership.
const MAX_HEADER_BYTES: usize = 1 << 20;

/// The received parts of running or interrupted transfers, by sender.
#[derive(Default)]
pub(super) struct PartialSnapshots {
    parts: Mutex<HashMap<u64, PartialSnapshot>>,
    connections: AtomicU64,
}

struct PartialSnapshot {
    /// The snapshot's index, term and length. A different snapshot starts from zero.
    snapshot: (u64, u64, u64),
    /// The connection that delivers the rest. A partitioned one may linger here long after the sender has
    /// opened the next.
    connection: u64,
    bytes: Vec<u8>,
}

impl PartialSnapshots {
    /// Registers a connection that resumes a snapshot, superseding the previous one. Returns its number and
    /// the bytes received so far.
    fn resume(&self, member: u64, snapshot: (u64, u64, u64)) -> (u64, usize) {
        let connection = self.connections.fetch_add(1, Ordering::Relaxed);
        let mut parts = self.parts.lock();
        let bytes = match parts.remove(&member) {
            Some(part) if part.snapshot == snapshot => part.bytes,
            _ => Vec::new(),
        };
        let there = bytes.len();
        let part = PartialSnapshot {
            snapshot,
            connection,
            bytes,
        };
        parts.insert(member, part);
        (connection, there)
    }

    /// Appends received bytes to a member's partial snapshot. Returns false if another connection has taken
    /// over.
    fn add(&self, member: u64, connection: u64, bytes: &[u8]) -> bool {
        let mut parts = self.parts.lock();
        match parts.get_mut(&member) {
            Some(part) if part.connection == connection => part.bytes.extend_from_slice(bytes),
            _ => return false,
        }
        true
    }

    /// Takes the received bytes, unless another connection has taken over.
    fn take(&self, member: u64, connection: u64) -> Option<Vec<u8>> {
        let mut parts = self.parts.lock();
        let part = parts.remove(&member)?;
        if part.connection != connection {
            parts.insert(member, part);
            return None;
        }
        Some(part.bytes)
    }

    /// Receives a snapshot, or the rest of one, and returns the stream. The data of a broken connection is
    /// kept only as long as the sender may retry, since the sender may have died.
    async fn read_snapshot<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        member: u64,
        snapshot: (u64, u64, u64),
        mut stream: S,
        heard: impl Fn(),
    ) -> io::Result<(Vec<u8>, S)> {
        let (connection, there) = self.resume(member, snapshot);
        let mut left = snapshot.2.saturating_sub(there as u64);
        if there > 0 {
            tracing::debug!(member, there, left, "going on with a snapshot");
        }
        let superseded = || io::Error::other("another connection has resumed the snapshot transfer");
        let rest = async move {
            stream.write_u64(there as u64).await?;
            stream.flush().await?;
            let mut chunk = vec![0; CHUNK];
            while left > 0 {
                let want = usize::try_from(left).unwrap_or(CHUNK).min(CHUNK);
                let read = with_stall_timeout(stream.read(&mut chunk[..want])).await?;
                if read == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                if !self.add(member, connection, &chunk[..read]) {
                    return Err(superseded());
                }
                if left == snapshot.2 {
                    tracing::debug!(member, left, "taking a snapshot in from the beginning");
                }
                left -= read as u64;
                heard();
            }
            Ok(stream)
        };
        match rest.await {
            Ok(stream) => Ok((self.take(member, connection).ok_or_else(superseded)?, stream)),
            Err(error) => {
                tokio::time::sleep(STALL_TIMEOUT).await;
                self.take(member, connection);
                Err(error)
            }
        }
    }
}

/// Sends the snapshots for one member, one at a time.
#[tracing::instrument(name = "snapshots", skip_all, fields(member = id))]
pub(super) async fn send(
    peers: Arc<Peers>,
    id: u64,
    address: watch::Receiver<SocketAddr>,
    mut slot: mpsc::Receiver<Message>,
) {
    while let Some(mut message) = slot.recv().await {
        let data = std::mem::take(&mut message.mut_snapshot().data);
        tracing::info!(bytes = data.len(), "sending a snapshot");
        let mut backoff = RECONNECT_BACKOFF;
        let mut progress = Instant::now();
        let mut reached = 0;
        let status = loop {
            let at = *address.borrow();
            let before = reached;
            let Err(error) = attempt(&peers, id, at, &message, &data, &mut reached).await else {
                break SnapshotStatus::Finish;
            };
            if reached > before {
                progress = Instant::now();
            }
            tracing::debug!(reached, error = error.to_string(), "sending a snapshot broke off");
            if progress.elapsed() > STALL_TIMEOUT {
                break SnapshotStatus::Failure;
            }
            tokio::time::sleep(reconnect_delay(&mut backoff)).await;
        };
        let arrived = status == SnapshotStatus::Finish;
        tracing::info!(arrived, "snapshot sent");
        if let Some(store) = peers.store.get() {
            store.snapshot_sent(id, status);
        }
    }
}

/// Encodes the start of a snapshot stream.
pub(super) fn head(message: &Message, length: usize) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    skiff_raft::encode(message, &mut header).map_err(io::Error::other)?;
    let mut head = Vec::with_capacity(header.len() + 12);
    head.put_u32(u32::try_from(header.len()).map_err(io::Error::other)?);
    head.put_slice(&header);
    head.put_u64(length as u64);
    Ok(head)
}

/// Sends the snapshot over one connection. `reached` is the most bytes that any attempt has sent.
async fn attempt(
    peers: &Peers,
    id: u64,
    address: SocketAddr,
    message: &Message,
    data: &Bytes,
    reached: &mut usize,
) -> io::Result<()> {
    let opened = peers.open(id, address, StreamKind::Snapshot).await;
    let mut stream = opened.map_err(io::Error::other)?;
    stream.write_all(&head(message, data.len())?).await?;
    stream.flush().await?;
    let there = with_stall_timeout(stream.read_u64()).await?;
    let mut at = usize::try_from(there).unwrap_or(0).min(data.len());
    while at < data.len() {
        let end = (at + CHUNK).min(data.len());
        let chunk = async {
            stream.write_all(&data[at..end]).await?;
            stream.flush().await
        };
        with_stall_timeout(chunk).await?;
        at = end;
        *reached = (*reached).max(at);
    }
    with_stall_timeout(stream.read_u8()).await?;
    Ok(())
}

/// Applies the stall timeout, since a partitioned peer stays silent forever.
async fn with_stall_timeout<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let done = tokio::time::timeout(STALL_TIMEOUT, work).await;
    done.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
}

/// Receives a snapshot, or the rest of one.
pub(super) async fn receive(peers: &Peers, member: u64, mut stream: BoxStream) -> io::Result<()> {
    let header = read_frame(&mut stream, MAX_HEADER_BYTES).await?;
    let mut message = skiff_raft::decode(&header).map_err(io::Error::other)?;
    let length = stream.read_u64().await?;
    let meta = message.get_snapshot().get_metadata();
    let snapshot = (meta.index, meta.term, length);
    let heard = || {
        peers.note_heard(member);
    };
    let (bytes, mut stream) = peers
        .partial
        .read_snapshot(member, snapshot, stream, heard)
        .await?;
    message.mut_snapshot().data = bytes.into();
    peers.receive(member, message);
    stream.write_u8(1).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_connection_goes_on_where_the_last_one_hangs() {
        let partials = PartialSnapshots::default();
        let snapshot = (7, 2, 6);
        let (first, there) = partials.resume(1, snapshot);
        assert_eq!(there, 0);
        assert!(partials.add(1, first, b"abc"));
        // The close of the first connection was lost in the network.
        let (second, there) = partials.resume(1, snapshot);
        assert_eq!(there, 3);
        assert!(!partials.add(1, first, b"late"));
        assert!(partials.take(1, first).is_none());
        assert!(partials.add(1, second, b"def"));
        assert_eq!(partials.take(1, second).as_deref(), Some(&b"abcdef"[..]));
        assert!(partials.take(1, second).is_none());
    }

    #[test]
    fn another_snapshot_begins_anew_and_each_member_has_its_own() {
        let partials = PartialSnapshots::default();
        let (first, _) = partials.resume(1, (7, 2, 6));
        assert!(partials.add(1, first, b"abc"));
        assert_eq!(partials.resume(2, (7, 2, 6)).1, 0);
        assert_eq!(partials.resume(1, (8, 2, 6)).1, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_dead_member_has_sent_is_kept_no_longer_than_it_would_have_tried() {
        let partials = PartialSnapshots::default();
        let (mut sender, stream) = tokio::io::duplex(64);
        let dies = async {
            assert_eq!(sender.read_u64().await.unwrap(), 0);
            sender.write_all(b"abc").await.unwrap();
            drop(sender);
            tokio::time::sleep(STALL_TIMEOUT / 2).await;
            assert_eq!(partials.parts.lock()[&1].bytes, b"abc");
        };
        let (taken, ()) = tokio::join!(partials.read_snapshot(1, (7, 2, 6), stream, || ()), dies);
        assert!(taken.is_err() && partials.parts.lock().is_empty());
    }
}
