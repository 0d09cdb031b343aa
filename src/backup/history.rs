//! The history of the scheduled backups that this server wrote. Only backups that it names are
//! pruned, in its order and not by the clock.

use std::{io, path::Path};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use skiff_control::pki::Stage;
use skiff_support::{AtomicFile, versioned::Format};

use crate::{
    paths::{Paths, create_private_dir, names},
    store_origin::{self, Origin},
};

const FORMAT: Format = Format {
    version: 1,
    remedy: "delete it",
};
/// Bounds the history while writes or deletions keep failing.
const MAX_OBSOLETE: usize = 64;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct BackupHistory {
    /// The store that the backups are of. A restored or copied store has another origin, so it inherits no
    /// backups to prune.
    origin: Option<Origin>,
    /// Complete backups, oldest first.
    pub kept: Vec<String>,
    /// Expired backups and unfinished attempts, to delete after the next success.
    pub obsolete: Vec<String>,
    pub status: BackupStatus,
    /// The rotation stage of the keys in the latest backup.
    #[serde(default)]
    keys: Option<String>,
}

/// The outcome of this server's scheduled backups.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupStatus {
    pub destination: String,
    pub last_success: Option<Timestamp>,
    /// The reason why the last attempt failed.
    pub error: Option<String>,
}

impl BackupStatus {
    pub fn load(paths: &Paths) -> Self {
        BackupHistory::load(paths).status
    }
}

impl BackupHistory {
    /// Reads the history. Returns an empty one if the file is unreadable or belongs to another store.
    fn load(paths: &Paths) -> Self {
        let is_valid = |history: &Self| {
            let mut all = history.kept.iter().chain(&history.obsolete);
            history.origin == store_origin::current(paths) && all.all(|name| names::is_scheduled_backup(name))
        };
        for dir in [&paths.run, &paths.scheduled_backups()] {
            match FORMAT.read::<Self>(&dir.join(names::BACKUP_HISTORY)) {
                Ok(Some(history)) if is_valid(&history) => return history,
                Ok(_) => {}
                // The older file in the data directory must not stand in: it may list a kept backup as
                // obsolete.
                Err(error) => {
                    let error = skiff_support::chain(&error);
                    tracing::warn!(
                        error,
                        "cannot read the history of backups; earlier ones will not be pruned"
                    );
                    break;
                }
            }
        }
        Self::default()
    }

    /// Returns the history of this destination. Backups in an earlier destination are forgotten, and so are
    /// never pruned.
    pub fn open(paths: &Paths, destination: String) -> Self {
        let history = Self::load(paths);
        if history.status.destination == destination {
            return history;
        }
        Self {
            origin: store_origin::current(paths),
            status: BackupStatus {
                destination,
                ..BackupStatus::default()
            },
            ..Self::default()
        }
    }

    /// Saves the history in the data directory, or else in the run directory: a full disk must not stop
    /// backups to another disk.
    pub fn save(&self, paths: &Paths) -> io::Result<()> {
        let write = |dir: &Path| {
            AtomicFile::new(&dir.join(names::BACKUP_HISTORY))
                .private()
                .write(FORMAT.encode(self))
        };
        let dir = paths.scheduled_backups();
        match create_private_dir(&dir).and_then(|()| write(&dir)) {
            Ok(()) => skiff_sys::tree::remove(paths.run.join(names::BACKUP_HISTORY)),
            Err(error) if skiff_support::error_chain::is_disk_full(&error) => write(&paths.run),
            Err(error) => Err(error),
        }
    }

    /// Updates the origin after a `chown` or relabelling of the store, which cannot be a copy while it is
    /// open. Returns whether the origin changed.
    pub fn refresh_origin(&mut self, paths: &Paths) -> bool {
        std::mem::replace(&mut self.origin, store_origin::current(paths)) != self.origin
    }

    /// Records the keys of a backup that has succeeded.
    pub fn note_keys(&mut self, stage: Stage) {
        self.keys = Some(stage.to_string());
    }

    /// Whether the keys were rotated after the latest backup, whose restore on a new machine would make the
    /// old ones valid again.
    pub fn predates(&self, stage: Stage) -> bool {
        self.keys.as_ref().is_some_and(|keys| *keys != stage.to_string())
    }

    /// Records an attempt, and returns the name for its backup. The name is unique, also in a destination
    /// that servers share.
    pub fn begin(&mut self, now: Timestamp) -> String {
        let name = format!(
            "skiff-{}-{:08x}.backup",
            now.strftime("%Y%m%dT%H%M%SZ"),
            rand::random::<u32>()
        );
        // During an outage, truncating forgets failed attempts and keeps the expired backups that precede
        // them.
        self.obsolete.truncate(MAX_OBSOLETE - 1);
        self.obsolete.push(name.clone());
        name
    }

    /// Records that the attempt begun last has succeeded, and expires all but the newest `keep` backups.
    pub fn finish(&mut self, now: Timestamp, keep: usize) {
        self.kept.extend(self.obsolete.pop());
        let expired = self.kept.len().saturating_sub(keep);
        self.obsolete.extend(self.kept.drain(..expired));
        self.status.last_success = Some(now);
        self.status.error = None;
    }
}
