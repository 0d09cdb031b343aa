//! Blobs as they were received, for other nodes: packing a layer again would not reproduce its digest.
//!
//! `blobs/pulled` caches the blobs that came from registries. `blobs/pushed` has the blobs of cluster images,
//! which `pins.rs` protects.

mod pins;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, HashSet},
    fs::File,
    io::{self, Write as _},
    os::{
        fd::AsFd as _,
        unix::fs::{FileExt as _, MetadataExt as _},
    },
    path::PathBuf,
    sync::{Arc, Weak},
    time::SystemTime,
};

use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _,
    future::try_join,
    stream::{self, BoxStream},
};
use sha2::{Digest as _, Sha256};
use skiff_protocol::image::{is_digest, is_id, repository};
use tempfile::NamedTempFile;
use tokio::{io::AsyncReadExt as _, sync::watch};
use tokio_util::io::StreamReader;

use crate::{
    ImageStore,
    index::Index,
    layer,
    manifest::{Manifest, sha256},
};

pub(crate) const DIRECTORIES: [&str; 3] = [PULLED, PUSHED, pins::PINS];
const PULLED: &str = "blobs/pulled";
const PUSHED: &str = "blobs/pushed";
const CHUNK_BYTES: u64 = 256 << 10;
/// The bytes of a received blob that are written in one blocking call. A blob has two batches in memory.
const BATCH_BYTES: usize = 512 << 10;
/// A received blob is sent to the disk in steps of this size, so that its sync has little left to wait for.
const WRITEBACK_BYTES: u64 = 4 << 20;
/// Blobs leave this much of the disk free, or a tenth of it if that is less: twice the default eviction
/// threshold.
const RESERVE_BYTES: u64 = 2 << 30;

/// Returns the bytes that the disk of a file has free beside its reserve.
pub(crate) fn spare_bytes(file: &File) -> io::Result<u64> {
    let disk = rustix::fs::fstatvfs(file)?;
    let reserve = RESERVE_BYTES.min(disk.f_blocks / 10 * disk.f_frsize);
    Ok((disk.f_bavail * disk.f_frsize).saturating_sub(reserve))
}

/// Selects blobs of the cache.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum CacheSelection {
    All,
    /// The blobs whose layers or images are gone.
    Stale,
}

/// The bytes of a blob.
pub type Chunks = BoxStream<'static, io::Result<Bytes>>;

/// The name of a blob, the same on all nodes. It is displayed as `KIND/ID`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct BlobKey {
    is_pushed: bool,
    id: String,
}

impl BlobKey {
    /// Names a blob of cluster images.
    pub fn pushed(digest: &str) -> io::Result<Self> {
        Self::parse("pushed", digest)
    }

    /// Names a blob of a registry. The repository is part of the name: otherwise a manifest from anybody's
    /// registry could refer to a private layer, and a peer would deliver it. The name starts with the layer's
    /// diff id, whose removal takes the blob along.
    pub(crate) fn pulled(repository: &str, digest: &str, diff_id: Option<&str>) -> Self {
        let source = sha256(format!("{repository}@{digest}").as_bytes());
        let id = format!("{}-{source}", diff_id.unwrap_or("0")).replace("sha256:", "");
        Self { is_pushed: false, id }
    }

    /// Checks the two parts of a name.
    pub fn parse(kind: &str, id: &str) -> io::Result<Self> {
        let is_pushed = kind == "pushed";
        if !(is_pushed && is_digest(id) || kind == "pulled" && is_id(id)) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "invalid blob name"));
        }
        Ok(Self {
            is_pushed,
            id: id.into(),
        })
    }

    /// Returns the name without its kind.
    pub fn id(&self) -> &str {
        &self.id
    }
}

impl std::fmt::Display for BlobKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.is_pushed { "pushed" } else { "pulled" };
        write!(f, "{kind}/{}", self.id)
    }
}

/// The part of a blob's file that may be read.
#[derive(Clone, Copy, Default)]
struct Extent {
    length: u64,
    is_complete: bool,
}

/// An open blob, which may still grow.
pub struct BlobReader {
    file: File,
    extent: watch::Receiver<Extent>,
}

impl BlobReader {
    /// Returns the size, if the blob is complete.
    pub fn size(&self) -> Option<u64> {
        let extent = *self.extent.borrow();
        extent.is_complete.then_some(extent.length)
    }

    /// Streams the blob from `offset` as it arrives. The stream fails if the writer gives up.
    pub fn chunks(self: Arc<Self>, offset: u64) -> Chunks {
        let chunks = stream::try_unfold((self, offset), |(blob, offset)| async move {
            let mut extent = blob.extent.clone();
            let grown = extent.wait_for(|extent| extent.is_complete || extent.length > offset);
            let length = grown
                .await
                .map_err(|_| io::Error::other("the blob's download failed"))?
                .length;
            if length <= offset {
                return Ok(None);
            }
            let read = tokio::task::spawn_blocking(move || {
                let length = CHUNK_BYTES.min(length - offset);
                let mut chunk = vec![0; length as usize];
                blob.file.read_exact_at(&mut chunk, offset)?;
                Ok(Some((chunk.into(), (blob, offset + length))))
            });
            read.await?
        });
        chunks.boxed()
    }
}

/// A blob that is being written. Dropping it deletes the file. All methods but `receive` block.
pub struct BlobWriter {
    store: ImageStore,
    file: NamedTempFile,
    hash: Sha256,
    extent: watch::Sender<Extent>,
    /// Keeps the entry in the store's table of growing blobs alive.
    reader: Option<Arc<BlobReader>>,
}

impl BlobWriter {
    /// Returns the number of bytes written.
    pub fn length(&self) -> u64 {
        self.extent.borrow().length
    }

    /// Appends bytes. After an error the writer must be dropped.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        if !self.has_room(bytes.len() as u64) {
            return Err(io::Error::new(
                io::ErrorKind::StorageFull,
                "the disk is almost full",
            ));
        }
        self.file.write_all(bytes)?;
        self.hash.update(bytes);
        self.extent
            .send_modify(|extent| extent.length += bytes.len() as u64);
        Ok(())
    }

    /// Appends a stream to a blob of cluster images. Each batch is hashed and written while the next arrives.
    pub async fn receive(mut self, chunks: Chunks) -> io::Result<Self> {
        let store = self.store.clone();
        let mut reader = StreamReader::new(chunks.fuse());
        let mut batch = read_batch(&mut reader).await;
        while !batch.as_ref().is_ok_and(Vec::is_empty) {
            // A failed read goes to the blocking thread too, because deleting a large file takes long.
            let written = store.on_disk(move |_| self.append_with_writeback(&batch?).map(|()| self));
            (self, batch) = try_join(written, read_batch(&mut reader).map(Ok)).await?;
        }
        Ok(self)
    }

    fn append_with_writeback(&mut self, bytes: &[u8]) -> io::Result<()> {
        let steps = self.length() / WRITEBACK_BYTES;
        self.append(bytes)?;
        if self.length() / WRITEBACK_BYTES > steps {
            // This is only a head start. The sync in `commit` reports every failed write.
            let _ = skiff_sys::range::start_writeback(self.file.as_fd(), 0, 0);
        }
        Ok(())
    }

    /// Returns whether the disk is known to have room for `bytes` more, beside its reserve.
    pub(crate) fn has_room(&self, bytes: u64) -> bool {
        spare_bytes(self.file.as_file()).is_ok_and(|spare| spare >= bytes.max(1))
    }

    /// Lets [`ImageStore::open_blob`] find the blob before it is complete.
    pub(crate) fn offer(&mut self, key: &BlobKey) -> io::Result<()> {
        let file = self.file.as_file().try_clone()?;
        let extent = self.extent.subscribe();
        let reader = self.reader.insert(Arc::new(BlobReader { file, extent }));
        let mut growing = self.store.inner.growing.lock();
        growing.retain(|_, reader| reader.strong_count() > 0);
        growing.insert(key.clone(), Arc::downgrade(reader));
        Ok(())
    }

    /// Stores the blob under `key`.
    ///
    /// # Errors
    /// `InvalidData` if the content does not have `digest`.
    pub fn commit(self, key: &BlobKey, digest: &str) -> io::Result<()> {
        let actual = format!("sha256:{}", hex::encode(self.hash.finalize()));
        if actual != digest {
            let text = format!("the content has the digest {actual}, not {digest}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        // Only pushed blobs are synced. A cached blob that a crash truncates fails its reader's check.
        if key.is_pushed {
            self.file.as_file().sync_all()?;
        }
        self.file.persist(self.store.blob_path(key))?;
        self.extent.send_modify(|extent| extent.is_complete = true);
        Ok(())
    }
}

/// Reads [`BATCH_BYTES`], or fewer at the end. The bytes are copied, so that small chunks pin no buffers.
async fn read_batch(reader: impl tokio::io::AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut batch = Vec::with_capacity(BATCH_BYTES);
    reader.take(BATCH_BYTES as u64).read_to_end(&mut batch).await?;
    Ok(batch)
}

impl ImageStore {
    /// Starts to write a blob; blocks.
    pub fn create_blob(&self) -> io::Result<BlobWriter> {
        Ok(BlobWriter {
            file: NamedTempFile::new_in(self.inner.tmp.path())?,
            store: self.clone(),
            hash: Sha256::new(),
            extent: watch::Sender::default(),
            reader: None,
        })
    }

    /// Opens a blob; blocks.
    pub fn open_blob(&self, key: &BlobKey) -> io::Result<Arc<BlobReader>> {
        if let Some(growing) = self.inner.growing.lock().get(key).and_then(Weak::upgrade) {
            return Ok(growing);
        }
        let file = File::open(self.blob_path(key))?;
        let (_, extent) = watch::channel(Extent {
            length: file.metadata()?.len(),
            is_complete: true,
        });
        Ok(Arc::new(BlobReader { file, extent }))
    }

    /// Keeps a blob for the push that has found it here, as if it had been uploaded now; blocks. Returns its
    /// size.
    pub fn touch_blob(&self, key: &BlobKey) -> io::Result<u64> {
        let file = File::open(self.blob_path(key))?;
        file.set_modified(SystemTime::now())?;
        Ok(file.metadata()?.len())
    }

    /// Deletes a blob of cluster images if it no longer has its digest, so that the leader or a push replaces
    /// it.
    pub async fn scrub_blob(&self, digest: &str) -> io::Result<()> {
        let key = BlobKey::pushed(digest)?;
        let alone = self.lock("scrub").await;
        self.on_disk(move |store| {
            let path = store.blob_path(&key);
            let _alone = alone;
            let file = File::open(&path)?;
            // The link count is 0 if an upload has replaced the file meanwhile.
            if layer::digest(&file)? != key.id && file.metadata()?.nlink() > 0 {
                tracing::warn!(?path, "deleting a corrupt blob");
                std::fs::remove_file(path)?;
            }
            Ok(())
        })
        .await
    }

    fn blob_path(&self, key: &BlobKey) -> PathBuf {
        let kind = if key.is_pushed { PUSHED } else { PULLED };
        let dir = self.inner.config.dir.join(kind);
        dir.join(key.id.trim_start_matches("sha256:"))
    }

    /// Removes the selected blobs from the cache. Returns their bytes. A blob is stale only if the index and
    /// the layers can be read, and show that.
    pub(crate) fn evict_blobs(&self, which: CacheSelection) -> io::Result<u64> {
        if which == CacheSelection::All {
            return self.remove_files(PULLED, |_, _| true);
        }
        let documents = documents(&Index::read(&self.inner.config.dir).map_err(io::Error::other)?);
        self.remove_files(PULLED, |name, _| {
            let layer = self.layer_dir(name.split('-').next().unwrap_or(name));
            !documents.contains(name) && matches!(layer.try_exists(), Ok(false))
        })
    }

    /// Caches for `own`, the repository of a pulled image, those of its layers that the store had from other
    /// repositories. Without that, a peer would miss the image's base layers during an outage. The files are
    /// linked. A failure, also to read the index, is ignored: it only leaves a blob out of the cache.
    pub(crate) async fn adopt_blobs(&self, own: String, manifest: &Manifest, diff_ids: Vec<String>) {
        let digests = Vec::from_iter(manifest.layers.iter().map(|layer| layer.digest.clone()));
        let adopt = move |store: &Self| {
            let index = Index::read(&store.inner.config.dir).unwrap_or_default();
            for (digest, diff_id) in digests.iter().zip(&diff_ids) {
                let path =
                    |repository: &str| store.blob_path(&BlobKey::pulled(repository, digest, Some(diff_id)));
                let users = index
                    .images
                    .values()
                    .filter(|record| record.layers.contains(diff_id));
                let others: BTreeSet<&str> = users
                    .flat_map(|record| &record.digests)
                    .map(|name| repository(name))
                    .collect();
                if let Some(cached) = others.into_iter().map(path).find(|cached| cached.exists()) {
                    let _ = std::fs::hard_link(cached, path(&own));
                }
            }
        };
        if self.peers.is_some() {
            self.on_disk(adopt).await;
        }
    }

    /// Removes the files that `is_due` selects by name and mtime. Returns their bytes.
    pub(crate) fn remove_files(
        &self,
        dir: &str,
        is_due: impl Fn(&str, SystemTime) -> bool,
    ) -> io::Result<u64> {
        let mut bytes = 0;
        for entry in self.entries(dir)? {
            // Errors are ignored, because another process may be removing the same file.
            if let Ok(metadata) = entry.metadata()
                && is_due(&entry.file_name().to_string_lossy(), metadata.modified()?)
                && std::fs::remove_file(entry.path()).is_ok()
                && metadata.nlink() == 1
            {
                bytes += metadata.len();
            }
        }
        Ok(bytes)
    }

    fn entries(&self, dir: &str) -> io::Result<Vec<std::fs::DirEntry>> {
        std::fs::read_dir(self.inner.config.dir.join(dir))?.collect()
    }
}

/// Returns the names under which the cache has the indexes, manifests and configs of the store's images.
fn documents(index: &Index) -> HashSet<String> {
    let mut names = HashSet::new();
    for (id, record) in &index.images {
        let all = record.digests.iter().chain(&record.inner_digests);
        for (repository, digest) in all.filter_map(|name| name.split_once('@')) {
            names.extend([digest, id.as_str()].map(|digest| BlobKey::pulled(repository, digest, None).id));
        }
    }
    names
}
