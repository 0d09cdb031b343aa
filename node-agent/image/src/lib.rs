//! OCI images: pulled from any registry, imported from archives and layouts, kept in a content-addressed
//! store, layers unpacked once into directories that overlay mounts use as lower layers. The main path starts
//! at [`ImageStore::pull_with`] in `lib.rs` and continues with `pull` in `registry/mod.rs`.
//!
//! The store's directory has `index.json` (names and images; replaced under a lock),
//! `layers/<hex of the diff id>` (unpacked, and complete as long as it has that name) and `tmp/` (layers
//! being unpacked or removed; the next open removes a crash's leftovers). `layers/<hex>.dirs` is a layer that
//! the store makes itself; see `stack.rs`. `blobs/` has the blobs that other nodes read.
//! `receipts/` shows who has delivered a layer (`provenance.rs`), and `lent-logins.json` which of the user's
//! logins pods may use (`credentials/loans.rs`).
//!
//! A *lease* protects layers from removal (`locks.rs`), and a *pin* the blobs of a cluster image
//! (`blobs/pins.rs`). `pull_locks.rs` lets concurrent pulls do their common work once. A *reader* is a pull
//! secret with which pods may run a private image (`readers.rs`). A *survey* is the cluster's answer about
//! the images that may be deleted (`survey.rs`).

mod archive;
mod blobs;
mod cluster;
mod credentials;
mod decoders;
mod durability;
mod fetch;
mod import;
mod index;
mod layer;
mod locks;
mod manifest;
mod peers;
mod platform;
mod progress;
mod provenance;
mod pull_locks;
mod readers;
mod reference;
mod registry;
mod remove;
mod scratch;
mod stack;
mod survey;
pub mod tar_reader;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod user_cache;
mod user_files;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fs::File,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use oci_spec::distribution::Reference;
use parking_lot::Mutex;
use skiff_tasks::shares::Limiter;

pub use archive::{Archive, Section, Upload};
pub use blobs::{BlobKey, BlobReader, BlobWriter, Chunks};
pub use credentials::{Credentials, Keyring, LoginScope};
pub use import::Import;
pub use index::Origin;
use index::{Index, Names, Record};
use layer::Options;
use locks::{LayerLease, Locks};
pub use peers::Peers;
pub use progress::Progress;
pub use readers::{Claim, Reader, SecretId};
pub use registry::{
    Answers, ListenerCheck, Mirrors, NodeFiles, Registries, RegistriesError, TlsSettings, check_mirror,
    check_registry, unverified_addresses,
};
use scratch::Scratch;
pub use survey::{PendingSurvey, Survey};
pub use user_cache::UserCache;
pub use user_files::{HostUser, LoginSharing, UserFiles};

/// Ends the name of an image's layer of inherited directories, so that it is never taken for a diff id.
const DIRECTORIES_SUFFIX: &str = ".dirs";

/// The store's location and registry settings.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// Store directory.
    pub dir: PathBuf,
    /// Registries (`host` or `host:port`) that may use plain HTTP or an unverified certificate. Loopback
    /// addresses always may.
    pub insecure_registries: Vec<String>,
    /// Mirrors by registry, as [`check_mirror`] accepts them: tried in order before the registry itself.
    pub mirrors: Vec<(String, String)>,
    /// Further mirrors, and the logins and TLS settings of single registries.
    pub registries: Registries,
    /// Write `user.overlay.*` instead of `trusted.overlay.*` marks (layers are used inside a user namespace).
    pub user_xattr: bool,
    /// Where the node's logins and per-registry certificates are.
    pub user_files: UserFiles,
    /// The cache that pulls share with the user's other clusters.
    pub user_cache: Option<UserCache>,
    /// Whether the store need not survive a crash of the machine, so that layers are not synced.
    pub is_temporary: bool,
}

/// An image in the store, ready to run. While a value that was found, pulled or imported lives, no garbage
/// collection removes its layers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// Digest of the config, `sha256:…`: the image id.
    pub id: String,
    /// Names it is known by, `registry/name:tag`.
    pub tags: Vec<String>,
    /// `registry/name@sha256:…`: digests of the manifests it came from.
    pub digests: Vec<String>,
    /// Bytes on disk.
    pub size: u64,
    /// The image's process settings.
    pub process: ImageProcess,
    /// The lower directories of an overlay mount, lowest first. None comes twice.
    pub layers: Vec<PathBuf>,
    /// The origins of the image's tags, except of tags that came from a registry.
    pub origins: BTreeMap<String, Origin>,
    /// Whether a pod needs a pull secret for some of the image's names; see [`ImageStore::admits`].
    pub is_restricted: bool,
    /// Whether the image's config and readers were recorded by a release after 0.5.0.
    pub is_verified: bool,
    is_imported: bool,
    lease: Option<Arc<LayerLease>>,
}

impl Image {
    /// Returns the origin of the name by which the image was found; `None` if a registry gave that name. The
    /// digests and the ID of an import count as imported long ago.
    pub fn origin(&self, full_name: &str) -> Option<Origin> {
        if self.tags.iter().any(|tag| tag == full_name) {
            return self.origins.get(full_name).copied();
        }
        self.is_imported
            .then_some(Origin::Imported(SystemTime::UNIX_EPOCH))
    }

    /// Returns whether the image came from the manifest or index with this digest.
    pub fn has_digest(&self, digest: &str) -> bool {
        self.digests.iter().any(|name| name.ends_with(digest))
    }
}

/// The parts of the OCI image config that describe the process (image-spec, config.md).
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ImageProcess {
    /// Entrypoint.
    pub entrypoint: Vec<String>,
    /// Default arguments.
    pub cmd: Vec<String>,
    /// `KEY=VALUE` each.
    pub env: Vec<String>,
    /// Working directory, empty: `/`.
    pub working_dir: String,
    /// `user`, `uid`, `user:group`, `uid:gid`; empty: root.
    pub user: String,
    /// Signal to stop with, empty: SIGTERM.
    pub stop_signal: String,
    /// Declared volumes (paths).
    pub volumes: Vec<String>,
}

/// A failed image operation. The text appears in the pod's events.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The reference does not parse: `InvalidImageName`.
    #[error("couldn't parse image name {reference:?}: {reason}")]
    InvalidName {
        /// The reference as given.
        reference: String,
        /// The parse error.
        reason: String,
    },
    /// The registry does not have it.
    #[error("{reference}: not found")]
    NotFound {
        /// The requested reference.
        reference: String,
    },
    /// The registry refused the credentials.
    #[error("{reference}: {reason}")]
    Denied {
        /// The requested reference.
        reference: String,
        /// The registry's message.
        reason: String,
    },
    /// Any other failure of a pull.
    #[error("pull {reference}: {operation}")]
    Pull {
        /// The requested reference.
        reference: String,
        /// The failed operation.
        operation: String,
        /// The cause.
        #[source]
        source: anyhow::Error,
    },
    /// A mirror failed, and so did the next source.
    #[error("mirror {mirror} failed ({reason}), and so did the next source")]
    Mirror {
        /// The mirror's URL.
        mirror: String,
        /// Why it failed.
        reason: String,
        /// Why the next mirror or the registry failed.
        #[source]
        source: Box<Error>,
    },
    /// The local store failed.
    #[error("image store: {operation} {path:?}")]
    Store {
        /// The failed operation.
        operation: &'static str,
        /// The affected path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: anyhow::Error,
    },
    /// A running container uses the image, or this process holds it.
    #[error("{reference} is in use by process {pid}")]
    InUse {
        /// The reference to remove.
        reference: String,
        /// A process whose mounts use one of its layers, or this one.
        pid: i32,
    },
}

impl Error {
    fn store(operation: &'static str, path: &Path, source: impl Into<anyhow::Error>) -> Self {
        Self::Store {
            operation,
            path: path.into(),
            source: source.into(),
        }
    }
}

/// The image store of this node. Cheap to clone. Safe to use from several processes (the agent and
/// `skiff image import`).
#[derive(Clone)]
pub struct ImageStore {
    inner: Arc<Inner>,
    peers: Option<Arc<dyn Peers>>,
    listeners: Option<Arc<dyn ListenerCheck>>,
    node_files: Option<NodeFiles>,
    /// The namespace that pulls are made for; empty for a command.
    namespace: Arc<str>,
}

struct Inner {
    config: Config,
    options: Options,
    /// This process's directory in `tmp/`.
    tmp: Scratch,
    /// Marks `tmp` as in use; held until `tmp` has been dropped.
    _tmp_lock: File,
    /// One lock per layer or image that is being fetched, so that a concurrent pull finds the work done.
    busy: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
    /// The slots of running pulls, by namespace.
    pulls: Limiter,
    /// How long a pull waits for those of other namespaces.
    neighbour_timeout: Duration,
    decoders: decoders::Decoders,
    locks: Arc<Locks>,
    /// The blobs that peers may read while they arrive.
    growing: Mutex<HashMap<BlobKey, Weak<BlobReader>>>,
}

impl ImageStore {
    /// Opens or creates the store. Half-written files of a crash are removed.
    pub fn open(config: Config) -> Result<Self, Error> {
        Self::open_with(config, pull_locks::NEIGHBOUR_TIMEOUT)
    }

    fn open_with(config: Config, neighbour_timeout: Duration) -> Result<Self, Error> {
        for dir in ["layers", "tmp", provenance::RECEIPTS]
            .into_iter()
            .chain(blobs::DIRECTORIES)
        {
            let dir = &config.dir.join(dir);
            std::fs::DirBuilder::new()
                .recursive(true)
                .mode(0o711)
                .create(dir)
                .map_err(|e| Error::store("create", dir, e))?;
        }
        durability::prepare(&config.dir, config.is_temporary)?;
        let (tmp, tmp_lock) = own_tmp(&config.dir)?;
        let options = Options {
            user_xattr: config.user_xattr,
            squash_owners: has_single_id(),
        };
        let inner = Inner {
            locks: Locks::open(&config.dir).map_err(|e| Error::store("lock", &config.dir, e))?,
            config,
            options,
            _tmp_lock: tmp_lock,
            tmp,
            busy: Mutex::default(),
            pulls: Limiter::new(pull_locks::PULLS),
            neighbour_timeout,
            decoders: decoders::Decoders::new(),
            growing: Mutex::default(),
        };
        Ok(Self {
            inner: Arc::new(inner),
            peers: None,
            listeners: None,
            node_files: None,
            namespace: "".into(),
        })
    }

    /// Makes pulls share their blobs with other nodes.
    #[must_use]
    pub fn with_peers(self, peers: Arc<dyn Peers>) -> Self {
        Self {
            peers: Some(peers),
            ..self
        }
    }

    /// Makes pulls ask `listeners` about every server that no certificate vouches for.
    #[must_use]
    pub fn with_listener_check(self, listeners: Arc<dyn ListenerCheck>) -> Self {
        Self {
            listeners: Some(listeners),
            ..self
        }
    }

    /// Makes pulls follow the files of a kind node.
    #[must_use]
    pub fn with_node_files(self, files: NodeFiles) -> Self {
        Self {
            node_files: Some(files),
            ..self
        }
    }

    /// Finds an image that is here already, by the name a pod would use.
    pub fn find(&self, reference: &str) -> Result<Option<Image>, Error> {
        let index = Index::read(&self.inner.config.dir)?;
        let found = index
            .lookup(reference)?
            .map(|(id, record)| self.leased_image(id, record));
        // Removal checks for leases before it moves layers, so those that exist at this point stay. An image
        // with a layer that cannot be inspected counts as absent, and is pulled again.
        Ok(found.filter(|image| image.layers.iter().all(|layer| layer.is_dir())))
    }

    /// Keeps the images with these names from garbage collection while the result lives. Skips absent and
    /// invalid names.
    pub fn lease_all(&self, references: &[String]) -> Result<Vec<Image>, Error> {
        let index = Index::read(&self.inner.config.dir)?;
        let found: BTreeMap<_, _> = references
            .iter()
            .filter_map(|name| index.lookup(name).ok()?)
            .collect();
        Ok(found
            .into_iter()
            .map(|(id, record)| self.leased_image(id, record))
            .collect())
    }

    /// Returns `localhost/REFERENCE` if that image is here. podman and buildah add this prefix to a name
    /// without a registry. The result is only a hint in a message, so a failed lookup gives `None`.
    pub fn find_with_local_prefix(&self, reference: &str) -> Option<String> {
        let name = format!("localhost/{reference}");
        self.find(&name).ok().flatten().map(|_| name)
    }

    /// Pulls an image with these credentials for its registry; see [`Self::pull_with`].
    pub async fn pull(&self, reference: &str, credentials: &Credentials) -> Result<Image, Error> {
        let mut keyring = Keyring::default();
        keyring.add(parse(reference)?.registry(), credentials.clone());
        self.pull_with(reference, &keyring, &Progress::default()).await
    }

    /// Pulls an image, trying the matching credentials of `keyring`, then the node's logins, then none.
    /// Concurrent pulls of one image or layer do the work once.
    pub async fn pull_with(
        &self,
        reference: &str,
        keyring: &Keyring,
        progress: &Progress,
    ) -> Result<Image, Error> {
        self.pull_noting(reference, keyring, progress, &mut Answers::default())
            .await
    }

    /// Pulls like [`Self::pull_with`], and notes in `answers` how the registry and its mirrors have answered.
    #[tracing::instrument(name = "pull", skip_all, fields(image = reference))]
    pub async fn pull_noting(
        &self,
        reference: &str,
        keyring: &Keyring,
        progress: &Progress,
        answers: &mut Answers,
    ) -> Result<Image, Error> {
        registry::pull(self, &parse(reference)?, keyring, progress, answers).await
    }

    /// Asks the registry or its mirrors for the digest of a name, with the credentials of
    /// [`Self::pull_with`]. Stores nothing.
    #[tracing::instrument(skip_all, fields(image = reference))]
    pub async fn resolve(&self, reference: &str, keyring: &Keyring) -> Result<String, Error> {
        registry::resolve(self, &parse(reference)?, keyring).await
    }

    /// All images.
    pub fn list(&self) -> Result<Vec<Image>, Error> {
        let index = Index::read(&self.inner.config.dir)?;
        Ok(index
            .images
            .iter()
            .map(|(id, record)| self.image(id, record))
            .collect())
    }

    fn image(&self, id: &str, record: &Record) -> Image {
        Image {
            id: id.to_owned(),
            tags: record.tags.clone(),
            digests: record.digests.clone(),
            size: record.size,
            process: record.process.clone(),
            layers: stack::mountable(&self.layer_dirs(&record.layers)),
            origins: record.tag_origins(),
            is_imported: record.used.is_none(),
            is_restricted: !record.readers.is_empty(),
            is_verified: record.verified,
            lease: None,
        }
    }

    fn leased_image(&self, id: &str, record: &Record) -> Image {
        let mut image = self.image(id, record);
        image.lease = Some(self.lease(self.layer_dirs(&record.layers)).into());
        image
    }

    fn lease(&self, layers: Vec<PathBuf>) -> LayerLease {
        self.inner.locks.lease(layers)
    }

    fn layer_dir(&self, diff_id: &str) -> PathBuf {
        self.inner
            .config
            .dir
            .join("layers")
            .join(diff_id.trim_start_matches("sha256:"))
    }

    fn layer_dirs(&self, layers: &[String]) -> Vec<PathBuf> {
        layers.iter().map(|layer| self.layer_dir(layer)).collect()
    }

    /// Returns whether a layer is known to be unpacked. Any other layer is fetched again.
    fn has_layer(&self, diff_id: &str) -> bool {
        self.layer_dir(diff_id).is_dir()
    }

    /// A new directory in our part of `tmp/`.
    fn scratch(&self, prefix: &str) -> Result<Scratch, Error> {
        let tmp = self.inner.tmp.path();
        Scratch::create(tmp, prefix).map_err(|e| Error::store("create a directory in", tmp, e))
    }

    /// Unpacks a layer whose diff id is known beforehand; blocks. The layer has its name only once it is
    /// complete and its digest is right. With `save_as`, the user's cache gets a copy.
    fn unpack_layer(
        &self,
        diff_id: &str,
        compressed: impl std::io::Read + Send,
        save_as: Option<&user_cache::Key>,
    ) -> Result<(), Error> {
        let target = self.layer_dir(diff_id);
        let dir = self.scratch("layer-")?;
        let mut copy = save_as.and_then(|key| self.cache_writer(key));
        let observe = |bytes: &[u8]| {
            if let Some(copy) = &mut copy {
                copy.append(bytes);
            }
        };
        let digest = layer::unpack(compressed, dir.path(), self.inner.options, observe)
            .map_err(|e| Error::store("unpack", &target, e))?;
        if digest != diff_id {
            let text = format!("its content has the digest {digest}");
            return Err(Error::store("unpack", &target, anyhow::anyhow!(text)));
        }
        if let Some(copy) = copy {
            copy.commit();
        }
        self.publish(dir, &target)
    }

    /// Makes the layer of inherited directories for these layers, if they need one, and returns its name;
    /// blocks. An image without layers gets an empty one, because an overlay needs a lower directory.
    fn directory_layer(&self, diff_ids: &[String]) -> Result<Option<String>, Error> {
        let name = manifest::sha256(diff_ids.join(" ").as_bytes()) + DIRECTORIES_SUFFIX;
        let target = self.layer_dir(&name);
        if target.is_dir() {
            return Ok(Some(name));
        }
        let failed = |error| Error::store("create", &target, error);
        let directories = stack::inherited_directories(&self.layer_dirs(diff_ids)).map_err(failed)?;
        if directories.is_empty() && !diff_ids.is_empty() {
            return Ok(None);
        }
        let dir = self.scratch("layer-")?;
        stack::make_directories(dir.path(), &directories).map_err(failed)?;
        self.publish(dir, &target).map(|()| Some(name))
    }

    /// Records an image and names it; blocks. None: a layer that was here has been removed meanwhile.
    fn add(&self, id: &str, mut record: Record, names: &Names) -> Result<Option<Image>, Error> {
        record.layers.retain(|layer| !layer.ends_with(DIRECTORIES_SUFFIX));
        let is_complete = |layers: &[String]| layers.iter().all(|layer| self.has_layer(layer));
        match self.directory_layer(&record.layers) {
            Err(_) if !is_complete(&record.layers) => return Ok(None),
            layer => record.layers.extend(layer?),
        }
        if record.size == 0 {
            let distinct: HashSet<_> = self.layer_dirs(&record.layers).into_iter().collect();
            record.size = distinct.iter().map(|layer| size_of(layer)).sum();
        }
        Index::update(&self.inner.config.dir, |index| {
            if !is_complete(&record.layers) {
                return Ok(None);
            }
            let is_imported = record.used.is_none();
            let layers = record.layers.clone();
            let process = record.process.clone();
            let is_verified = record.verified;
            let mut names = names.clone();
            // An import without its tag can be deleted, so only the user's own pull takes that tag.
            if names.origin.is_none() && !self.namespace.is_empty() {
                let is_local_import = |tag: &String| {
                    index.find(tag).is_some_and(|(_, owner)| {
                        matches!(owner.tag_origins().get(tag), Some(Origin::Imported(_)))
                            && is_complete(&owner.layers)
                    })
                };
                names.tags.retain(|tag| !is_local_import(tag));
            }
            let known = index.images.entry(id.to_owned()).or_insert(record);
            if is_imported {
                known.used = None;
            }
            // A record of 0.1.0 lacks the layer of inherited directories.
            known.layers = layers;
            if is_verified {
                if known.has_unknown_readers() && names.reader.is_some() {
                    known.restrict_open_names();
                }
                known.process = process;
                known.verified = true;
            }
            index.add_names(id, &names);
            Ok(Some(self.leased_image(id, &index.images[id])))
        })
    }
}

/// Returns `registry/repository`.
fn repository(reference: &Reference) -> String {
    format!("{}/{}", reference.registry(), reference.repository())
}

/// Parses a name as users write it and completes it (`nginx` has a registry, a repository and a tag).
fn parse(reference: &str) -> Result<Reference, Error> {
    reference::parse(reference).map_err(|e| Error::InvalidName {
        reference: reference.to_owned(),
        reason: e.to_string(),
    })
}

/// Returns an image's lookup key: its id, or a name. A digest overrides any tag beside it.
pub fn name(reference: &str) -> Result<String, Error> {
    if reference.starts_with("sha256:") {
        return Ok(reference.to_owned());
    }
    Ok(full_name(&parse(reference)?))
}

fn full_name(reference: &Reference) -> String {
    match reference.digest() {
        Some(digest) => format!("{}@{digest}", repository(reference)),
        None => reference.whole(),
    }
}

/// Removes the leftovers of dead processes below `tmp/`. The caller has locked the store. A directory stays
/// if it cannot be listed, or if its marker cannot be opened or locked.
fn sweep(dir: &Path) -> Result<(), Error> {
    let tmp = dir.join("tmp");
    for entry in std::fs::read_dir(&tmp)
        .map_err(|e| Error::store("read", &tmp, e))?
        .flatten()
    {
        let path = entry.path();
        match File::open(path.join("lock")) {
            Ok(marker) if marker.try_lock().is_err() => {}
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {}
            // A directory without a marker is the leftover of a failed removal.
            _ => scratch::discard(&path),
        }
    }
    Ok(())
}

/// A directory below `tmp/` for this process.
fn own_tmp(dir: &Path) -> Result<(Scratch, File), Error> {
    let _lock = index::lock(dir)?;
    sweep(dir)?;
    let tmp = dir.join("tmp");
    let own = Scratch::create(&tmp, "process-").map_err(|e| Error::store("create", &tmp, e))?;
    let lock = index::lock(own.path())?;
    Ok((own, lock))
}

/// Returns whether this user namespace maps a single ID (no range in /etc/subuid). A kernel without user
/// namespaces has no map. Without one, layers keep their owners as far as that is permitted.
fn has_single_id() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    let ids: u64 = map
        .lines()
        .filter_map(|l| l.split_whitespace().nth(2)?.parse::<u64>().ok())
        .sum();
    ids == 1
}

/// Bytes of all files below a directory, hard links counted once each. The number is only reported and
/// counted as freed, so files that cannot be read are left out.
fn size_of(dir: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(entries) = std::fs::read_dir(dir) else {
        return 0;
    };
    entries
        .flatten()
        .filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
        .map(|(path, metadata)| {
            if metadata.is_dir() {
                size_of(&path)
            } else {
                metadata.size()
            }
        })
        .sum()
}
