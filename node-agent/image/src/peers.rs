//! Reading blobs from other nodes. Nothing that a peer sends is trusted: callers verify it by digest.

use std::{io, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use skiff_protocol::image::{Turn, is_digest};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};

use crate::{
    BlobKey, Chunks, ImageStore, Progress,
    fetch::CacheEntry,
    manifest::{self, MAX_DOCUMENT_BYTES},
};

/// How long a peer that reads from the registry may send nothing before the read fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The time that is added to [`STALL_TIMEOUT`] for each peer in between, so that only the node next to a
/// stalled one replaces its source.
const STALL_TIMEOUT_PER_PEER: Duration = Duration::from_secs(5);
/// The most peers that are tried for a blob before the registry.
const MAX_PEERS: usize = 4;
/// How long a node waits for its turn at a busy peer.
const BUSY_TIMEOUT: Duration = Duration::from_secs(300);
const BUSY_DELAY: Duration = Duration::from_secs(1);

/// The other nodes of the cluster.
pub trait Peers: Send + Sync {
    /// Announces that this node is getting a blob, and returns the source to read from. `failed` is the
    /// previous source.
    fn enlist<'a>(&'a self, blob: &'a BlobKey, failed: Option<&'a str>) -> BoxFuture<'a, Turn>;
    /// Reads a blob of `node` from `offset` on. `ResourceBusy` means that the node serves too many others.
    fn read<'a>(&'a self, node: &'a str, blob: &'a BlobKey, offset: u64)
    -> BoxFuture<'a, io::Result<Chunks>>;
    /// Asks `node` to [scrub](ImageStore::scrub_blob) a blob, and does not wait.
    fn request_scrub(&self, node: &str, digest: &str);
}

/// Like [`Peers::read`], but waits for a busy peer, and fails after a silence of `limit`.
pub async fn read(
    peers: &dyn Peers,
    node: &str,
    blob: &BlobKey,
    offset: u64,
    limit: Duration,
) -> io::Result<Chunks> {
    let begin = Instant::now();
    let chunks = loop {
        match timeout(limit, peers.read(node, blob, offset)).await? {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy && begin.elapsed() < BUSY_TIMEOUT => {
                sleep(skiff_support::backoff::jittered(BUSY_DELAY)).await
            }
            chunks => break chunks?,
        }
    };
    let timed = stream::try_unfold(chunks, move |mut chunks| async move {
        Ok(timeout(limit, chunks.try_next())
            .await??
            .map(|chunk| (chunk, chunks)))
    });
    Ok(timed.boxed())
}

/// Collects and verifies a manifest or config.
pub async fn document(mut chunks: Chunks, digest: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.try_next().await?
        && bytes.len() <= MAX_DOCUMENT_BYTES
    {
        bytes.extend_from_slice(&chunk);
    }
    manifest::verify(&bytes, digest).map_err(io::Error::other)?;
    Ok(bytes)
}

/// Passes chunks on until `received` reaches `size`, or the receiver is dropped.
pub async fn forward(
    mut chunks: Chunks,
    to: &mpsc::Sender<Bytes>,
    received: &mut u64,
    size: u64,
    progress: &Progress,
) -> io::Result<()> {
    while *received < size && !to.is_closed() {
        let chunk = chunks.try_next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        *received += chunk.len() as u64;
        progress.advance(chunk.len() as u64);
        let _ = to.send(chunk).await;
    }
    Ok(())
}

/// This node's part in getting one blob of a registry to all nodes.
pub struct Share<'a> {
    store: &'a ImageStore,
    peers: &'a dyn Peers,
    key: BlobKey,
    turn: Turn,
    failures: usize,
    /// The copy that later nodes read.
    pub cache: Option<CacheEntry>,
}

impl<'a> Share<'a> {
    /// Joins the nodes that get this blob; `None` if there are no others.
    pub async fn join(store: &'a ImageStore, key: BlobKey, digest: &str, size: u64) -> Option<Self> {
        if !is_digest(digest) {
            return None;
        }
        let peers = store.peers.as_deref()?;
        let offered = key.clone();
        let digest = digest.to_owned();
        // The blob is offered before enlisting, because peers then begin to ask for it.
        let offer = store.on_disk(move |store| {
            let mut entry = CacheEntry::create(store, offered, digest, size)?;
            // Without a cache entry, the blob is fetched but not passed on.
            entry.writer.offer(&entry.key).ok()?;
            Some(entry)
        });
        let cache = offer.await;
        let turn = peers.enlist(&key, None).await;
        if turn == Turn::Alone {
            store.on_disk(|_| drop(cache)).await;
            return None;
        }
        Some(Self {
            store,
            peers,
            key,
            turn,
            failures: 0,
            cache,
        })
    }

    /// Reads from the current peer; `None` if it is the registry's turn.
    async fn open(&self, offset: u64) -> Option<io::Result<Chunks>> {
        let Turn::After { node, depth } = &self.turn else {
            return None;
        };
        let limit = STALL_TIMEOUT + STALL_TIMEOUT_PER_PEER * *depth;
        Some(read(self.peers, node, &self.key, offset, limit).await)
    }

    /// Reports the current peer, and moves on to the next source.
    pub async fn fail(&mut self, error: &(dyn std::fmt::Display + Sync)) {
        let Turn::After { node, .. } = &self.turn else {
            return;
        };
        tracing::info!(node, %error, "a peer did not deliver a blob");
        let next = self.peers.enlist(&self.key, Some(node)).await;
        self.failures += 1;
        self.turn = if self.failures < MAX_PEERS {
            next
        } else {
            Turn::First
        };
    }

    /// Reads a manifest or config from peers.
    pub async fn document(&mut self, digest: &str) -> Option<Vec<u8>> {
        loop {
            let chunks = self.open(0).await?;
            match async { document(chunks?, digest).await }.await {
                Ok(bytes) => return Some(bytes),
                Err(error) => self.fail(&error).await,
            }
        }
    }

    /// Caches a manifest or config.
    pub async fn keep(self, bytes: Vec<u8>) {
        if let Some(entry) = self.cache {
            self.store.on_disk(move |_| entry.fill(&bytes)).await;
        }
    }

    /// Sends as much of a layer as peers deliver, and returns its length.
    pub async fn layer(&mut self, size: u64, to: &mpsc::Sender<Bytes>, progress: &Progress) -> u64 {
        let mut received = 0;
        while let Some(chunks) = self.open(received).await {
            match async { forward(chunks?, to, &mut received, size, progress).await }.await {
                Ok(()) => break,
                Err(error) => self.fail(&error).await,
            }
        }
        received
    }
}
