//! The steps of a pull that do not depend on where the blobs come from.

use std::{
    io::{self, Read},
    time::SystemTime,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    time::Instant,
};
use tokio_util::{
    io::{StreamReader, SyncIoBridge},
    sync::CancellationToken,
};

use crate::{
    BlobKey, BlobWriter, Error, Image, ImageStore, Progress,
    index::{Index, Names, Record},
    manifest::{Descriptor, ImageConfig, Manifest},
    provenance::Provenance,
    user_cache,
};

/// Layers fetched and unpacked at once.
pub(crate) const PARALLEL_LAYERS: usize = 4;
/// The number of chunks of a layer that may wait for the thread that consumes them.
const QUEUED_CHUNKS: usize = 4;

/// A source of layers: a registry or the cluster.
pub trait LayerSource: Sync {
    /// Names the source, without secrets. Sources of one name deliver a blob equally fast.
    fn name(&self) -> String;

    /// Fetches a layer and unpacks it, with [`ImageStore::unpacker`].
    fn layer(&self, blob: &Descriptor, diff_id: &str) -> impl Future<Output = Result<(), Error>> + Send;
}

/// The copy of a blob that a pull keeps for peers.
pub struct CacheEntry {
    pub writer: BlobWriter,
    pub key: BlobKey,
    pub digest: String,
}

impl CacheEntry {
    /// Starts the copy of a blob of `size` bytes; blocks. It needs room for four times the blob, because the
    /// unpacked layer needs the disk more. Returns `None` after any failure, because a pull needs no cache.
    pub fn create(store: &ImageStore, key: BlobKey, digest: String, size: u64) -> Option<Self> {
        let writer = store.create_blob().ok()?;
        writer
            .has_room(size.saturating_mul(4))
            .then_some(Self { writer, key, digest })
    }

    /// Stores a whole blob in the cache; blocks.
    pub fn fill(mut self, bytes: &[u8]) {
        match self.writer.append(bytes) {
            Ok(()) => self.commit(),
            Err(error) => tracing::debug!(%error, "a blob was not cached"),
        }
    }

    /// Stores the blob in the cache; blocks. A failure only costs peers a download.
    pub fn commit(self) {
        if let Err(error) = self.writer.commit(&self.key, &self.digest) {
            tracing::debug!(%error, "a blob was not cached");
        }
    }
}

/// A reader that copies its bytes into a cache entry, and drops the entry after a failed write.
struct Tee<R>(R, Option<CacheEntry>);

impl<R: Read> Read for Tee<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        if let Some(entry) = &mut self.1
            && entry.writer.append(&buffer[..length]).is_err()
        {
            self.1 = None;
        }
        Ok(length)
    }
}

impl ImageStore {
    /// Runs `work` on a blocking thread, because the store's filesystem may hang.
    pub async fn on_disk<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> T {
        let store = self.clone();
        let span = tracing::Span::current();
        skiff_tasks::offload::unlimited(move || span.in_scope(|| work(&store))).await
    }

    /// Gives `names` to the image that has their first digest, if the store has all its layers.
    pub(crate) async fn reuse(&self, names: Names) -> Result<Option<Image>, Error> {
        self.on_disk(move |store| {
            let index = Index::read(&store.inner.config.dir)?;
            let Some((id, record)) = names.digests.first().and_then(|name| index.find(name)) else {
                return Ok(None);
            };
            let mut record = record.clone();
            record.used = Some(SystemTime::now());
            store.add(id, record, &names)
        })
        .await
    }

    /// Fetches the missing layers of an image, several at once, and records it.
    pub(crate) async fn assemble(
        &self,
        source: &impl LayerSource,
        manifest: &Manifest,
        config: ImageConfig,
        names: &Names,
        progress: &Progress,
    ) -> Result<Image, Error> {
        let _lease = self.lease(self.layer_dirs(&config.diff_ids));
        let provenance = Provenance::for_pull(names);
        // The loop repeats if `skiff image remove` has taken a layer that was in the store.
        loop {
            let diff_ids = config.diff_ids.clone();
            let blobs = manifest.layers.clone();
            let own = provenance.clone();
            let find_missing = move |store: &Self| -> Result<Vec<_>, Error> {
                let missing = store.missing_layers(&diff_ids, &blobs, &own)?.into_iter();
                Ok(missing
                    .map(|(diff_id, blob)| (diff_id.to_owned(), blob.clone()))
                    .collect())
            };
            let missing = self.on_disk(find_missing).await?;
            let sizes = missing.iter().map(|(_, blob)| blob.size);
            progress.start(sizes.fold(0, u64::saturating_add));
            let deadline = Instant::now() + self.inner.neighbour_timeout;
            // Collected, because a stream over the closure is not `Send` in the compiler's eyes.
            let layers: Vec<_> = missing
                .iter()
                .map(|(diff_id, blob)| {
                    self.fetch_once(source, &provenance, blob, diff_id, deadline, progress)
                })
                .collect();
            stream::iter(layers)
                .buffer_unordered(PARALLEL_LAYERS)
                .try_collect::<()>()
                .await?;
            let record = Record {
                layers: config.diff_ids.clone(),
                process: config.process.clone(),
                used: Some(SystemTime::now()),
                verified: true,
                ..Record::default()
            };
            let id = manifest.config.digest.clone();
            let names = names.clone();
            if let Some(image) = self.on_disk(move |store| store.add(&id, record, &names)).await? {
                return Ok(image);
            }
        }
    }

    async fn fetch_once(
        &self,
        source: &impl LayerSource,
        provenance: &Provenance,
        blob: &Descriptor,
        diff_id: &str,
        deadline: Instant,
        progress: &Progress,
    ) -> Result<(), Error> {
        // A layer can be packed into a blob of any size, so the blob is part of the source.
        let origin = format!("{} {}", source.name(), blob.digest);
        let _locks = self.lock_layer(diff_id, &origin, deadline).await;
        let receipt = (diff_id.to_owned(), provenance.clone());
        let wanted = receipt.clone();
        if self
            .on_disk(move |store| store.has_received(&wanted.0, &wanted.1))
            .await
        {
            progress.advance(blob.size);
            return Ok(());
        }
        source.layer(blob, diff_id).await?;
        self.on_disk(move |store| store.note_received(&receipt.0, &receipt.1))
            .await;
        Ok(())
    }

    /// Starts to unpack a layer from the chunks that are sent. The future resolves after the sender is
    /// dropped, and dropping it ends the work. `cache` is the copy for peers, and `save_as` names the one
    /// in the user's cache.
    pub(crate) fn unpacker(
        &self,
        diff_id: &str,
        cache: Option<CacheEntry>,
        save_as: Option<user_cache::Key>,
    ) -> (mpsc::Sender<Bytes>, impl Future<Output = Result<(), Error>>) {
        let (chunks, mut queue) = mpsc::channel::<Bytes>(QUEUED_CHUNKS);
        let queue = stream::poll_fn(move |context| queue.poll_recv(context)).map(io::Result::Ok);
        let mut reader = Tee(SyncIoBridge::new(StreamReader::new(queue)), cache);
        let (done, unpacked) = oneshot::channel();
        let store = self.clone();
        let target = self.layer_dir(diff_id);
        let diff_id = diff_id.to_owned();
        let runtime = Handle::current();
        let abandoned = CancellationToken::new();
        let wanted = abandoned.clone().drop_guard();
        let span = tracing::Span::current();
        // Not in the blocking pool: downloads resolve host names there, and would wait behind the threads
        // that wait for them.
        let started = std::thread::Builder::new().name("unpack".into()).spawn(move || {
            let _entered = span.enter();
            let result = store.unpack_pulled(&diff_id, &mut reader, save_as.as_ref(), &runtime, &abandoned);
            if result.is_ok()
                && let Some(entry) = reader.1.take()
            {
                entry.commit();
            }
            drop((store, reader));
            let _ = done.send(result);
        });
        let unpacked = async move {
            let _wanted = wanted;
            started.map_err(|error| Error::store("unpack", &target, error))?;
            unpacked
                .await
                .map_err(|error| Error::store("unpack", &target, error))?
        };
        (chunks, unpacked)
    }
}
