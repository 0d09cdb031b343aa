//! The server's loop: applies the folder at the start, after each change, and again while objects fail.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    time::Duration,
};

use kube::{
    Client,
    api::{Patch, PatchParams},
};
use prometheus_client::metrics::gauge::Gauge;
use skiff_support::Backoff;
use tokio::{
    task::{JoinError, spawn_blocking},
    time::{Instant, error::Elapsed, sleep, timeout},
};

use crate::{
    FolderError, Report, StateError, StateFiles,
    folder::{Key, Listing, Manifest},
    inventory::Inventory,
    kinds::Kinds,
    plain,
};

pub(crate) const FIELD_MANAGER: &str = "skiff-manifests";
/// The folder is polled, because a host's changes to a guest's shared folder cause no inotify event.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long files must stay unchanged before they are applied. Applying a half-written file would remove
/// fields.
const SETTLE_TIME: Duration = Duration::from_millis(300);
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LONGEST_RETRY: Duration = Duration::from_secs(15);
/// The time limit for applying one object, which is longer than a webhook may take.
const OBJECT_TIMEOUT: Duration = Duration::from_secs(40);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why the folder, or one of its objects, was not applied. Each `object` is the file, kind and name of one.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The folder is refused or unreadable.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The inventory cannot be read or written.
    #[error(transparent)]
    Inventory(#[from] StateError),
    /// The caller could not make a client.
    #[error(transparent)]
    Connect(BoxError),
    /// A blocking call panicked, or the runtime is shutting down.
    #[error(transparent)]
    Task(#[from] JoinError),
    /// A request for an object failed.
    #[error("{object}")]
    Request {
        /// The object.
        object: String,
        /// The cause.
        source: kube::Error,
    },
    /// The server did not answer in time.
    #[error("{object}: no answer")]
    Timeout {
        /// The object.
        object: String,
        /// The cause.
        source: Elapsed,
    },
    /// The object is meant for the Helm controller of k3s.
    #[error(
        "{object}: skiff has no Helm controller: run `helm install`, or put the output of `helm template` \
         into this folder (docs/guides/helm.md)"
    )]
    NoHelmController {
        /// The object.
        object: String,
    },
    /// The server does not serve the object's kind. This is harmless while a definition is being established.
    #[error(
        "{object}: the server does not know this kind and version; waiting for its CustomResourceDefinition"
    )]
    UnknownKind {
        /// The object.
        object: String,
    },
}

/// The settings of [`run`].
pub struct Config {
    /// The folder.
    pub dir: PathBuf,
    /// The files that the loop keeps.
    pub files: StateFiles,
    /// The metric that is set to the number of errors after each attempt.
    pub error_count: Gauge,
    /// Formats an error with its causes for the report, which commands show as it is.
    pub describe_error: fn(Error) -> String,
}

struct Applier {
    config: Config,
    /// The digest of each object as last applied. An unchanged object is not applied again, so edits in the
    /// cluster stay until a restart.
    applied: BTreeMap<Key, [u8; 32]>,
}

/// Applies the folder until the future is dropped. Each attempt calls `connect` for a new client, because the
/// client's certificate may have been renewed.
#[tracing::instrument(name = "manifests", skip_all, fields(dir = ?config.dir))]
pub async fn run<F, E>(config: Config, connect: impl Fn() -> F)
where
    F: Future<Output = Result<Client, E>>,
    E: Into<BoxError>,
{
    let mut applier = Applier {
        config,
        applied: BTreeMap::new(),
    };
    let mut backoff = Backoff::new(FIRST_RETRY, LONGEST_RETRY);
    let mut listing = applier.list().await;
    loop {
        let errors = applier
            .apply_folder(listing.as_ref(), &connect)
            .await
            .unwrap_or_else(|error| Some(vec![(applier.config.describe_error)(error)]));
        let retry = match &errors {
            Some(errors) if errors.is_empty() => None,
            _ => Some(Instant::now() + backoff.next_delay()),
        };
        if let Some(errors) = errors {
            let config = &applier.config;
            config
                .error_count
                .set(errors.len().try_into().unwrap_or(i64::MAX));
            Report::new(&config.dir, applier.applied.len(), errors).save(&config.files.report);
        }
        if applier.wait_for_change(&mut listing, retry).await {
            backoff.reset();
        }
    }
}

impl Applier {
    /// Lists the folder. Returns `None` if it is refused or unreadable, which [`Self::apply_folder`] reports.
    async fn list(&self) -> Option<Listing> {
        let dir = self.config.dir.clone();
        spawn_blocking(move || Listing::scan(&dir)).await.ok()?.ok()
    }

    /// Waits until the files have changed and settled, and updates `listing`. Returns false if the `deadline`
    /// comes first.
    async fn wait_for_change(&self, listing: &mut Option<Listing>, deadline: Option<Instant>) -> bool {
        while self.list().await == *listing {
            let left = deadline.map_or(POLL_INTERVAL, |at| at.duration_since(Instant::now()));
            if left.is_zero() {
                return false;
            }
            sleep(left.min(POLL_INTERVAL)).await;
        }
        loop {
            *listing = self.list().await;
            sleep(SETTLE_TIME).await;
            if self.list().await == *listing {
                return true;
            }
        }
    }

    /// Applies the new and changed objects, and returns the errors. Returns `None` if the files differ from
    /// the `settled` ones.
    async fn apply_folder<F, E>(
        &mut self,
        settled: Option<&Listing>,
        connect: impl Fn() -> F,
    ) -> Result<Option<Vec<String>>, Error>
    where
        F: Future<Output = Result<Client, E>>,
        E: Into<BoxError>,
    {
        let dir = self.config.dir.clone();
        let (mut manifests, mut errors) =
            spawn_blocking(move || Listing::scan(&dir).map(|listing| listing.read())).await??;
        if self.list().await.as_ref() != settled {
            return Ok(None);
        }
        let keys: BTreeSet<_> = manifests.iter().map(|manifest| manifest.key.clone()).collect();
        self.applied.retain(|key, _| keys.contains(key));
        manifests.retain(|manifest| self.applied.get(&manifest.key) != Some(&manifest.digest));
        manifests.sort_by_key(|manifest| {
            !["Namespace", "CustomResourceDefinition"].contains(&&*manifest.key.kind)
        });

        let client = connect().await.map_err(|error| Error::Connect(error.into()))?;
        let mut kinds = Kinds::new(client);
        let mut inventory = Inventory::load(&self.config.files.inventory)?;
        for manifest in manifests {
            self.applied.remove(&manifest.key);
            let applied = timeout(OBJECT_TIMEOUT, apply(&manifest, &mut kinds, &mut inventory)).await;
            let applied = applied.map_err(|source| Error::Timeout {
                object: manifest.to_string(),
                source,
            });
            match applied.flatten() {
                Ok(()) => {
                    self.applied.insert(manifest.key.clone(), manifest.digest);
                }
                Err(error) => errors.push((self.config.describe_error)(error)),
            }
        }
        if errors.is_empty() {
            inventory.forget_deleted(&keys, &mut kinds).await;
        }
        let file = self.config.files.inventory.clone();
        spawn_blocking(move || inventory.save(&file)).await??;
        Ok(Some(errors))
    }
}

async fn apply(manifest: &Manifest, kinds: &mut Kinds, inventory: &mut Inventory) -> Result<(), Error> {
    let Manifest {
        key, version, object, ..
    } = manifest;
    let failed = |source| Error::Request {
        object: manifest.to_string(),
        source,
    };
    let Some(api) = kinds.api(key, version).await.map_err(failed)? else {
        let object = manifest.to_string();
        return Err(match &*key.group {
            "helm.cattle.io" => Error::NoHelmController { object },
            _ => Error::UnknownKind { object },
        });
    };
    let existing = api.get_opt(&key.name).await.map_err(failed)?;
    let is_new = existing.is_none();
    let last = existing.as_ref().and_then(plain::last_written);
    let options = PatchParams::apply(FIELD_MANAGER).force().validation_strict();
    let write_plainly = || plain::write(&kinds.client, &api, manifest, is_new, last.as_ref());
    let applied = match last {
        Some(_) => write_plainly().await,
        None => match api.patch(&key.name, &options, &Patch::Apply(object)).await {
            Err(error) if plain::is_unmergeable(&error) => write_plainly().await,
            applied => applied,
        },
    };
    inventory.record(manifest, applied.map_err(failed)?.metadata, is_new);
    Ok(())
}
