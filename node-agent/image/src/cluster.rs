//! Reads cluster images from the nodes that hold them: to run them, or to hold them too. While a registry is
//! down, its images are read in the same way from the caches of the nodes that have pulled them.

use std::{io, time::Duration};

use futures::{StreamExt as _, TryStreamExt as _, future::ready};
use skiff_protocol::image::Blob;

use crate::{
    BlobKey, Chunks, Error, Image, ImageStore, Origin, Progress, Reader,
    fetch::{CacheEntry, LayerSource},
    index::Names,
    manifest::{Descriptor, ImageConfig, Search, Step},
    parse, peers,
};

/// How long a node that holds the image may send nothing before the read fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The sources of an image's blobs: this store, and then other nodes.
struct Holders<'a> {
    store: &'a ImageStore,
    /// The image's name, for errors.
    name: &'a str,
    /// The repository of a registry's image; `None` for a cluster image.
    repository: Option<String>,
    /// The nodes in the order in which they are tried. A node that fails moves to the end.
    nodes: parking_lot::Mutex<Vec<String>>,
    progress: Progress,
}

impl ImageStore {
    /// Pulls the cluster image `digest` from `nodes`, and gives it the name `reference`.
    pub async fn pull_from_cluster(
        &self,
        reference: &str,
        digest: &str,
        nodes: Vec<String>,
    ) -> Result<Image, Error> {
        self.pull_from_holders(Holders::new(self, reference, nodes), digest, None)
            .await
    }

    /// Pulls the image `digest` of a registry from the caches of `nodes`, and gives it the name `reference`.
    /// The registry is not asked, so the caller must have checked that the pod may read this digest.
    /// `reader` is the Secret that passed that check, or `None` if every pod of the node would.
    pub async fn pull_from_peers(
        &self,
        reference: &str,
        digest: &str,
        nodes: Vec<String>,
        reader: Option<Reader>,
    ) -> Result<Image, Error> {
        let holders = Holders {
            repository: Some(crate::repository(&parse(reference)?)),
            ..Holders::new(self, reference, nodes)
        };
        self.pull_from_holders(holders, digest, reader).await
    }

    #[tracing::instrument(name = "pull", skip_all, fields(image = holders.name))]
    async fn pull_from_holders(
        &self,
        holders: Holders<'_>,
        digest: &str,
        reader: Option<Reader>,
    ) -> Result<Image, Error> {
        let parsed = [parse(holders.name)?];
        // The digest in a name counts, whatever a server says.
        let digest = parsed[0].digest().unwrap_or(digest);
        let origin = holders.repository.is_none().then_some(Origin::Cluster);
        let names = |digests: &[String]| Names {
            origin,
            reader: reader.clone(),
            ..Names::new(&parsed, digests)
        };
        let _locks = self.lock_pull(&parsed[0].whole()).await;
        match self.reuse(names(&[digest.to_owned()])).await? {
            Some(image) if image.is_verified => Ok(image),
            // Holders that are out of reach must not stop an image that the store has.
            Some(image) => Ok(self
                .fetch_from_holders(&holders, digest, names)
                .await
                .unwrap_or(image)),
            None => self.fetch_from_holders(&holders, digest, names).await,
        }
    }

    /// Fetches the image `digest`. `names` gets the digests that lead to its manifest.
    async fn fetch_from_holders(
        &self,
        holders: &Holders<'_>,
        digest: &str,
        names: impl Fn(&[String]) -> Names,
    ) -> Result<Image, Error> {
        let mut search = Search::new();
        let mut digests = vec![digest.to_owned()];
        let manifest = loop {
            let bytes = holders.document(&digests[digests.len() - 1]).await?;
            match search
                .visit(&bytes)
                .map_err(|error| holders.failed("read the manifest", error))?
            {
                Step::Found(manifest) => break manifest,
                Step::Read(digest) => digests.push(digest),
            }
        };
        let config = ImageConfig::parse(
            &holders.document(&manifest.config.digest).await?,
            manifest.layers.len(),
        );
        let config = config.map_err(|error| holders.failed("read the config", error))?;
        let names = names(&digests);
        let diff_ids = config.diff_ids.clone();
        let image = self
            .assemble(holders, &manifest, config, &names, &holders.progress)
            .await?;
        if let Some(repository) = holders.repository.clone() {
            self.adopt_blobs(repository, &manifest, diff_ids).await;
        }
        Ok(image)
    }

    /// Copies the blobs that this store lacks from `nodes`.
    pub async fn copy_blobs(&self, blobs: &[Blob], nodes: Vec<String>) -> io::Result<()> {
        let holders = Holders::new(self, "", nodes);
        for blob in blobs {
            let key = BlobKey::pushed(&blob.digest)?;
            let _alone = self.lock(&format!("copy {}", blob.digest)).await;
            // A blob that cannot be opened is copied again, and replaced only by verified content.
            if self.on_disk(move |store| store.touch_blob(&key)).await.ok() != Some(blob.size) {
                holders
                    .read(&blob.digest, None, |chunks| self.save_blob(chunks, blob))
                    .await?;
            }
        }
        Ok(())
    }

    /// Verifies and stores a blob of cluster images.
    pub async fn save_blob(&self, chunks: Chunks, blob: &Blob) -> io::Result<()> {
        let writer = self.on_disk(Self::create_blob).await?;
        // A node that sends more than the blob's size is cut off, and what it has sent fails the digest.
        let size = blob.size;
        let mut received = 0;
        let chunks = chunks.try_take_while(move |chunk| {
            let is_wanted = received <= size;
            received += chunk.len() as u64;
            ready(Ok(is_wanted))
        });
        let writer = writer.receive(chunks.boxed()).await?;
        let key = BlobKey::pushed(&blob.digest)?;
        self.on_disk(move |_| writer.commit(&key, key.id())).await
    }
}

impl<'a> Holders<'a> {
    fn new(store: &'a ImageStore, name: &'a str, nodes: Vec<String>) -> Self {
        Self {
            store,
            name,
            repository: None,
            nodes: nodes.into(),
            progress: Progress::default(),
        }
    }

    fn key(&self, digest: &str, diff_id: Option<&str>) -> io::Result<BlobKey> {
        match &self.repository {
            Some(repository) => Ok(BlobKey::pulled(repository, digest, diff_id)),
            None => BlobKey::pushed(digest),
        }
    }

    /// Starts the copy of a registry's blob, with which this node can stand in for the registry too.
    async fn cache_entry(&self, digest: &str, diff_id: Option<&str>, size: u64) -> Option<CacheEntry> {
        let key = BlobKey::pulled(self.repository.as_ref()?, digest, diff_id);
        let digest = digest.to_owned();
        self.store
            .on_disk(move |store| CacheEntry::create(store, key, digest, size))
            .await
    }

    /// Gives each copy of a blob to `consume`, until that succeeds. `diff_id` is set for a layer.
    async fn read<T, F: Future<Output = io::Result<T>>>(
        &self,
        digest: &str,
        diff_id: Option<&str>,
        consume: impl Fn(Chunks) -> F,
    ) -> io::Result<T> {
        let key = self.key(digest, diff_id)?;
        let local = key.clone();
        let mut text = format!("no node delivered {digest}");
        // A blob that cannot be opened here is read from another node.
        if let Ok(blob) = self.store.on_disk(move |store| store.open_blob(&local)).await {
            match consume(blob.chunks(0)).await {
                Ok(done) => return Ok(done),
                Err(error) => text += &format!("; this node: {:#}", anyhow::Error::new(error)),
            }
            if self.repository.is_none()
                && let Err(error) = self.store.scrub_blob(digest).await
            {
                tracing::debug!(digest, %error, "failed to check a blob");
            }
        }
        let nodes = self.nodes.lock().clone();
        for node in nodes {
            let peers = self.store.peers.as_deref().ok_or(io::ErrorKind::NotConnected)?;
            match async { consume(peers::read(peers, &node, &key, 0, STALL_TIMEOUT).await?).await }.await {
                Ok(done) => return Ok(done),
                Err(error) => text += &format!("; {node}: {:#}", anyhow::Error::new(error)),
            }
            if self.repository.is_none() {
                peers.request_scrub(&node, digest);
            }
            self.nodes.lock().sort_by_key(|other| *other == node);
        }
        Err(io::Error::new(io::ErrorKind::NotFound, text))
    }

    async fn document(&self, digest: &str) -> Result<Vec<u8>, Error> {
        let read = self
            .read(digest, None, |chunks| peers::document(chunks, digest))
            .await;
        let bytes = read.map_err(|error| self.failed("fetch the cluster's image", error))?;
        if let Some(entry) = self.cache_entry(digest, None, 0).await {
            let copy = bytes.clone();
            self.store.on_disk(move |_| entry.fill(&copy)).await;
        }
        Ok(bytes)
    }

    fn failed(&self, operation: &str, source: impl Into<anyhow::Error>) -> Error {
        Error::Pull {
            reference: self.name.into(),
            operation: operation.into(),
            source: source.into(),
        }
    }
}

impl LayerSource for Holders<'_> {
    fn name(&self) -> String {
        match &self.repository {
            Some(repository) => format!("the peers with {repository}"),
            None => "the cluster".into(),
        }
    }

    async fn layer(&self, blob: &Descriptor, diff_id: &str) -> Result<(), Error> {
        let unpack = |chunks| async move {
            let cache = self.cache_entry(&blob.digest, Some(diff_id), blob.size).await;
            let (to, unpacked) = self.store.unpacker(diff_id, cache, None);
            let received = peers::forward(chunks, &to, &mut 0, blob.size, &self.progress).await;
            drop(to);
            received.and(unpacked.await.map_err(io::Error::other))
        };
        self.read(&blob.digest, Some(diff_id), unpack)
            .await
            .map_err(|error| self.failed("fetch a layer", error))
    }
}
