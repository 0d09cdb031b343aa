//! Backs up, restores and prunes one claim's restic repository. All functions block.
//!
//! rustic chunks, encrypts, indexes and prunes. It logs many errors and goes on, so files are read and
//! restored here, and a snapshot is written only after its tree has been checked.

mod attributes;
mod backend;
mod backup;
mod restore;
mod retention;
mod source;
#[cfg(test)]
mod tests;
mod tree;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustic_core::{
    Credentials, IndexedFullStatus, OpenStatus, Repository, RepositoryBackends, RepositoryOptions,
    RusticError,
};
use skiff_backup_repository::{Error as StoreError, Grant, Locks, Permits, Store, catalog, rejections};
use skiff_protocol::volume::{Id, Lineage, Status};
use skiff_volume_plan::inventory::{Backups, Candidate, Inventory, NoLatest, Sight, backup_id};

use self::backend::{Backend, Progress};
pub(crate) use self::restore::prepare_restore;

/// The volume's directory in a snapshot. The root of a snapshot has no owner or mode.
const ROOT: &str = "data";
/// How long a request to S3 is retried once a job has reached the repository. restic does the same.
const RETRY_TIME: Duration = Duration::from_secs(15 * 60);
const MAX_OTHER_BACKUPS: usize = 64;

type Indexed = Repository<IndexedFullStatus>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{action} {path:?}")]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{}", .0.display_log())]
    Rustic(Box<RusticError>),
    #[error("the backup lacks files or their content: run `restic check`")]
    Incomplete,
    #[error("the repository has lost data in pack {0}: run `restic check` and `restic rebuild-index`")]
    Damaged(String),
    #[error("the backup has an invalid entry at {0:?}")]
    InvalidEntry(PathBuf),
    #[error(transparent)]
    NoSpace(#[from] skiff_mirror::Error),
    #[error(
        "the volume has {0} GiB of holes and repeated hard links, which is too much to read for a backup"
    )]
    TooSparse(u64),
    #[error("the repository has no backup of this volume; see `skiff volume backups`")]
    NoOwnBackup,
    #[error(transparent)]
    NoLatest(#[from] NoLatest),
    #[error(
        "a file's content equals restic's record of a directory, which only `restic prune` handles safely"
    )]
    SharedId,
}

impl From<Box<RusticError>> for Error {
    fn from(error: Box<RusticError>) -> Self {
        Self::Rustic(error)
    }
}

impl Error {
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Store(error) => error.is_permanent(),
            _ => true,
        }
    }
}

/// Adds the action and the path to an error of the filesystem.
pub(crate) trait At<T> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> At<T> for Result<T, E> {
    fn at(self, action: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|error| Error::File {
            action,
            path: path.into(),
            source: error.into(),
        })
    }
}

pub(crate) struct Engine {
    grant: Grant,
    volume: String,
    /// The volume's records, which have the choices of its users.
    status: Status,
    backend: Arc<Backend>,
}

impl Engine {
    pub fn open(
        grant: Grant,
        volume: String,
        status: Status,
        rate: Option<u64>,
        permits: Permits,
        progress: Progress,
    ) -> Result<Self, Error> {
        let mut store = Store::open(&grant.location, permits)?;
        store.check_marker(&grant.marker)?;
        store.retry_for(RETRY_TIME);
        let backend = Arc::new(Backend::new(
            store,
            format!("{}/{}", grant.namespace, grant.claim),
            rate,
            progress,
        ));
        Ok(Self {
            grant,
            volume,
            status,
            backend,
        })
    }

    fn credentials(&self) -> Credentials {
        Credentials::Masterkey(
            serde_json::from_value(self.grant.key.master()).expect("restic's form of a key"),
        )
    }

    fn unopened(&self) -> Result<Repository<()>, Error> {
        let backends = RepositoryBackends::new(self.backend.clone(), None);
        Ok(Repository::new(
            &RepositoryOptions::default().no_cache(true),
            &backends,
        )?)
    }

    fn repository(&self) -> Result<Repository<OpenStatus>, Error> {
        Ok(self.unopened()?.open(&self.credentials())?)
    }

    /// Returns the backups that the claim's namespace owns. No other is restored, continued or expired.
    fn backups(&self) -> Result<(Vec<catalog::Backup>, Option<StoreError>), StoreError> {
        let (mut backups, corrupt) =
            catalog::backups(&self.backend.store, &self.backend.dir, &self.grant.key)?;
        backups.retain(|backup| self.grant.covers(backup));
        Ok((backups, corrupt))
    }

    fn locks(&self) -> Locks<'_> {
        Locks {
            store: &self.backend.store,
            claim_dir: &self.backend.dir,
            key: &self.grant.key,
            volume: &self.volume,
        }
    }

    /// Returns the backups of this volume that content with this lineage continues, the latest first.
    fn ancestors<'a>(&self, backups: &'a [catalog::Backup], lineage: &Lineage) -> Vec<&'a catalog::Backup> {
        catalog::ancestors(
            backups.iter().filter(|backup| backup.volume == self.volume),
            lineage,
        )
    }

    /// Lists the backups of the claim's name. A corrupt one is a problem of the listing.
    fn listing(&self) -> Result<catalog::Listing, Error> {
        let name = self.grant.repository.clone();
        // A restore of the cluster may have removed the namespace too. Its claim then waits for an
        // administrator to hand the backups over, instead of starting empty.
        let is_awaited = |backup: &catalog::Backup| {
            self.status.is_unused && self.status.is_later_volume(backup.succession)
        };
        let (mut backups, corrupt) =
            catalog::backups(&self.backend.store, &self.backend.dir, &self.grant.key)?;
        backups.retain(|backup| self.grant.covers(backup) || is_awaited(backup));
        for backup in &mut backups {
            backup.repository.clone_from(&name);
        }
        let problems = Vec::from_iter(corrupt.map(|error| (name, skiff_support::chain(&error))));
        Ok(catalog::Listing {
            backups,
            problems,
            ..Default::default()
        })
    }

    /// Returns the latest backups of the claim's name, and the rejections that the repository has yet to
    /// record.
    pub fn inspect(&self) -> Result<(Backups, Option<BTreeSet<Id>>), Error> {
        let listing = self.listing()?;
        let all = listing.held(&self.volume);
        let inventory = Inventory::new(&self.status, Sight::Listing(&all));
        let mut latest = Vec::from_iter(inventory.backups());
        latest.sort_by_key(|backup| (backup.is_unrelated, backup.is_given_up));
        latest.truncate(MAX_OTHER_BACKUPS);
        let latest = Backups {
            found: latest.into_iter().map(Candidate::held).collect(),
            unknown: all.unknown.clone(),
        };
        let rejected = inventory.rejected_backups().map(|backup| backup.id);
        let rejected = BTreeSet::from_iter(rejected.take(rejections::MAX_REJECTED));
        let recorded = listing
            .backups
            .iter()
            .filter(|backup| backup.rejected && backup.volume == self.volume);
        let is_recorded = rejected == recorded.map(|backup| backup_id(&backup.id)).collect();
        Ok((latest, (!is_recorded).then_some(rejected)))
    }

    /// Records which backups of this volume a user has given up.
    pub fn reject(&self, backups: BTreeSet<Id>) -> Result<(), Error> {
        let Backend { store, dir, .. } = &*self.backend;
        Ok(rejections::record(
            store,
            dir,
            &self.grant.key,
            &self.volume,
            backups,
        )?)
    }
}
