//! The cache that the local clusters of one user share, and that outlives them.
//!
//! A pull asks the cache only after the registry has granted a manifest, and gets only what the same
//! repository has delivered before. Otherwise a manifest from anybody's registry could name a private layer.
//! Layers are kept uncompressed under their diff id: inflating takes longer than all else in a cached pull,
//! and unpacking verifies that digest anyway. No failure of the cache fails a pull.
//!
//! Asking the registry whether it has a blob would not replace that rule, because a tenant's own registry can
//! say yes.

mod folder;
#[cfg(test)]
mod tests;

use std::io::{self, Read as _};

use skiff_support::chain;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use self::folder::Partial;
pub use self::folder::{Key, UserCache};
use crate::{
    ImageStore,
    decoders::CancellableReader,
    manifest::{self, MAX_DOCUMENT_BYTES},
};

/// Copies a content into the cache, and gives up at the first failure. All methods block.
pub(crate) struct CacheWriter<'a> {
    cache: &'a UserCache,
    key: &'a Key,
    /// The file, or `None` if another pull is writing the content.
    partial: io::Result<Option<Partial>>,
}

impl CacheWriter<'_> {
    pub(crate) fn append(&mut self, bytes: &[u8]) {
        if let Ok(Some(partial)) = &mut self.partial
            && let Err(error) = partial.append(bytes)
        {
            // The rest of the image needs the space more. If this fails, disk pressure tries again.
            if error.kind() == io::ErrorKind::StorageFull {
                let _ = self.cache.trim(0, 0);
            }
            self.partial = Err(error);
        }
    }

    /// Keeps the content, whose digest the caller has verified.
    pub(crate) fn commit(self) {
        let Self { cache, key, partial } = self;
        if let Err(error) = partial.and_then(|partial| cache.commit(key, partial)) {
            tracing::info!(%error, dir = ?cache.dir, "a blob was not saved in the image cache");
        }
    }
}

impl ImageStore {
    /// Empties the user's cache if that frees space on the store's disk; blocks.
    pub fn empty_user_cache(&self) -> io::Result<()> {
        let Some(cache) = &self.inner.config.user_cache else {
            return Ok(());
        };
        match cache.shares_disk_with(&self.inner.config.dir) {
            Ok(true) => cache.trim(0, 0),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(false) | Err(_) => Ok(()),
        }
    }

    /// Returns the key of a content from the repository `source`; `None` if the store has no cache.
    pub(crate) fn cache_key(&self, source: &str, digest: &str) -> Option<Key> {
        self.inner.config.user_cache.as_ref()?;
        Key::new(source, digest)
    }

    /// Starts to copy a content into the cache; blocks.
    pub(crate) fn cache_writer<'a>(&'a self, key: &'a Key) -> Option<CacheWriter<'a>> {
        let cache = self.inner.config.user_cache.as_ref()?;
        let partial = cache.create(key, &self.inner.config.dir);
        Some(CacheWriter { cache, key, partial })
    }

    /// Returns a manifest or config, if the cache has it intact.
    pub(crate) async fn cached_document(&self, source: &str, digest: &str) -> Option<Vec<u8>> {
        let key = self.cache_key(source, digest)?;
        let digest = digest.to_owned();
        let read = move |store: &Self| {
            let cache = store.inner.config.user_cache.as_ref()?;
            let mut file = cache.open(&key).ok()?.take(MAX_DOCUMENT_BYTES as u64);
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes).ok()?;
            manifest::verify(&bytes, &digest).ok()?;
            cache.touch(&key);
            Some(bytes)
        };
        self.on_disk(read).await
    }

    /// Saves a manifest or config under the digest that it really has.
    pub(crate) async fn cache_document(&self, source: &str, bytes: &[u8]) {
        let Some(key) = self.cache_key(source, &manifest::sha256(bytes)) else {
            return;
        };
        let bytes = bytes.to_vec();
        let write = move |store: &Self| {
            if let Some(mut writer) = store.cache_writer(&key) {
                writer.append(&bytes);
                writer.commit();
            }
        };
        self.on_disk(write).await;
    }

    /// Unpacks a layer from the cache. Returns false if the layer must be downloaded, which also replaces a
    /// damaged copy. Dropping the future ends the work.
    pub(crate) async fn unpack_cached(&self, key: Key, diff_id: &str) -> bool {
        let diff_id = diff_id.to_owned();
        let runtime = Handle::current();
        let abandoned = CancellationToken::new();
        let _wanted = abandoned.clone().drop_guard();
        let unpack = move |store: &Self| {
            let Some(cache) = &store.inner.config.user_cache else {
                return false;
            };
            let Ok(file) = cache.open(&key) else {
                return false;
            };
            let content = CancellableReader(file, &abandoned);
            if let Err(error) = store.unpack_pulled(&diff_id, content, None, &runtime, &abandoned) {
                tracing::info!(error = chain(&error), "a layer of the image cache was not used");
                return false;
            }
            cache.touch(&key);
            true
        };
        self.on_disk(unpack).await
    }
}
