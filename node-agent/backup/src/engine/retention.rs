//! Expires backups, and frees their space in two phases: a pack is first marked in the index, and deleted a
//! day later.
//!
//! A restore that has read the index therefore keeps its packs. New index files are written before old ones
//! are deleted, and those before any pack, so that a kill at any point leaves every backup whole.
//!
//! A backup expires only under restic's exclusive lock, and only if a new backup of the same volume, whose
//! tree has been checked, continues it. While a retention is paused, the controller leaves it out of the
//! volume's settings, so nothing expires.

use std::{
    collections::{BTreeMap, HashSet},
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

use jiff::{Span, tz::TimeZone};
use rustic_core::{
    KeepOptions, LimitOption, PruneOptions,
    repofile::{BlobType, IndexFile, SnapshotFile, SnapshotId},
};
use skiff_backup_repository::Depth;
use skiff_protocol::volume::Content;

use super::{Engine, Error};

const GRACE_HOURS: i64 = 23;
/// The tolerated share of unused data, because repacking downloads and uploads the rest of a pack.
const MAX_UNUSED_PERCENT: u64 = 15;
/// The most data to repack in one run, because it takes twice its space for a day.
const MAX_REPACK_PERCENT: u64 = 30;
/// How often the age of the lock is checked. A machine's sleep shows only on the wall clock.
const LOCK_POLL: Duration = Duration::from_secs(1);

impl Engine {
    /// Applies `keep` to the backups that `newest` continues. `newest` has just been taken, and always stays.
    pub fn expire(&self, newest: &str, content: &Content, keep: &BTreeMap<String, u16>) -> Result<(), Error> {
        let pruned = self
            .expired(newest, content, keep)
            .and_then(|expired| match expired {
                Some(expired) => self.with_lock(|| {
                    self.repository()?.delete_snapshots(&expired)?;
                    self.prune(Span::new().hours(GRACE_HOURS))
                }),
                None => Ok(()),
            });
        pruned.map_err(|error| self.backend.abort(error))
    }

    /// Runs `work` under restic's exclusive lock. If the lock cannot be kept, the work fails at its next
    /// request.
    fn with_lock(&self, work: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
        let mut lock = self.locks().take()?;
        std::thread::scope(|scope| {
            let (_is_working, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                while ended.recv_timeout(LOCK_POLL) == Err(RecvTimeoutError::Timeout) {
                    if let Err(error) = lock.refresh() {
                        self.backend.close(error);
                    }
                }
            });
            work()
        })
    }

    /// Returns the backups to delete, or `None` if there is no need to prune. The day's first backup always
    /// prunes, to remove the remains of killed attempts.
    fn expired(
        &self,
        newest: &str,
        content: &Content,
        keep: &BTreeMap<String, u16>,
    ) -> Result<Option<Vec<SnapshotId>>, Error> {
        let mut own = Vec::new();
        let time = content.time;
        // A backup from a clock that was ahead must not push out the real ones.
        for backup in self
            .ancestors(&self.backups()?.0, &content.lineage)
            .iter()
            .filter(|backup| backup.time <= time)
        {
            own.push(SnapshotFile {
                id: backup.id.parse()?,
                time: backup.time.to_zoned(TimeZone::UTC),
                ..Default::default()
            });
        }
        let now = time.to_zoned(TimeZone::UTC);
        let is_first_today = own
            .iter()
            .filter(|snapshot| snapshot.time.date() == now.date())
            .count()
            == 1;
        if keep.is_empty() {
            return Ok(is_first_today.then(Vec::new));
        }
        let count = |period| keep.get(period).copied().map(i32::from);
        let rules = KeepOptions::default()
            .keep_ids([newest.to_owned()])
            .keep_last(count("last"))
            .keep_hourly(count("hourly"))
            .keep_daily(count("daily"))
            .keep_weekly(count("weekly"))
            .keep_monthly(count("monthly"))
            .keep_yearly(count("yearly"));
        let expired = rules
            .apply(own, &now)?
            .into_iter()
            .filter(|decision| !decision.keep);
        let expired: Vec<_> = expired.map(|decision| decision.snapshot.id).collect();
        Ok((is_first_today || !expired.is_empty()).then_some(expired))
    }

    pub(super) fn prune(&self, grace: Span) -> Result<(), Error> {
        let store = &self.backend.store;
        let packs = format!("{}/data", self.backend.dir);
        for (name, _) in store.list(&packs, Depth::Deep)? {
            if name
                .strip_suffix(".tmp")
                .is_some_and(|id| id.parse::<rustic_core::Id>().is_ok())
            {
                store.delete(&format!("{packs}/{}/{name}", &name[..2]))?;
            }
        }
        self.check_distinct_ids()?;
        let options = PruneOptions::default()
            .keep_delete(grace)
            .max_repack(LimitOption::Percentage(MAX_REPACK_PERCENT))
            .max_unused(LimitOption::Percentage(MAX_UNUSED_PERCENT));
        let repository = self.repository()?;
        Ok(repository.prune(&options, repository.prune_plan(&options)?)?)
    }

    /// Fails if a data blob and a tree have the same ID. rustic takes them for duplicates, and would drop
    /// one.
    fn check_distinct_ids(&self) -> Result<(), Error> {
        let mut trees = HashSet::new();
        let mut data = HashSet::new();
        for file in self.repository()?.stream_files::<IndexFile>()? {
            let (_, index) = file?;
            for blob in index
                .packs
                .iter()
                .chain(&index.packs_to_delete)
                .flat_map(|pack| &pack.blobs)
            {
                if blob.tpe == BlobType::Tree {
                    trees.insert(blob.id);
                } else {
                    data.insert(blob.id);
                }
            }
        }
        if !trees.is_disjoint(&data) {
            return Err(Error::SharedId);
        }
        Ok(())
    }
}
