//! Expires backups, and frees their space in two phases: a pack is first marked in the index, and deleted a day later.
//!
//! A restore that has read the index therefore keeps its packs. New index files are written before old ones are deleted, and those
//! before any pack, so that a kill at any point leaves every backup whole.

use std::collections::{BTreeMap, HashSet};

use jiff::{Span, Timestamp, tz::TimeZone};
use rustic_core::{
    KeepOptions, LimitOption, PruneOptions,
    repofile::{BlobType, IndexFile, SnapshotFile},
};

use super::{Engine, Error};

const GRACE_HOURS: i64 = 23;
/// Unused data is tolerated up to this share, because repacking downloads and uploads the rest of a pack.
const MAX_UNUSED_PERCENT: u64 = 15;
/// Repacked data takes twice its space for a day.
const MAX_REPACK_PERCENT: u64 = 30;

impl Engine {
    /// Applies `keep` to this volume's backups up to `newest`, which has just been taken and always stays.
    pub fn expire(&self, newest: &str, time: Timestamp, keep: &BTreeMap<String, u16>) -> Result<(), Error> {
        let pruned = self.forget(newest, time, keep).and_then(|is_due| {
            if is_due {
                self.prune(Span::new().hours(GRACE_HOURS))
            } else {
                Ok(())
            }
        });
        pruned.map_err(|error| self.backend.abort(error))
    }

    /// Returns whether to prune: if a backup has expired, and once a day for the remains of killed attempts.
    fn forget(&self, newest: &str, time: Timestamp, keep: &BTreeMap<String, u16>) -> Result<bool, Error> {
        let mut own = Vec::new();
        // A backup from a clock that was ahead must not push out the real ones.
        for backup in self
            .backups()?
            .0
            .iter()
            .filter(|backup| backup.volume == self.volume && backup.time <= time)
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
            return Ok(is_first_today);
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
            .filter(|verdict| !verdict.keep);
        let expired: Vec<_> = expired.map(|verdict| verdict.snapshot.id).collect();
        self.repository()?.delete_snapshots(&expired)?;
        Ok(is_first_today || !expired.is_empty())
    }

    pub(super) fn prune(&self, grace: Span) -> Result<(), Error> {
        self.check_unlocked()?;
        let (store, packs) = (&self.backend.store, format!("{}/data", self.backend.dir));
        for (name, _) in store.list(&packs, true)? {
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

    /// rustic takes a data blob and a tree with the same ID for duplicates, and would drop one.
    fn check_distinct_ids(&self) -> Result<(), Error> {
        let (mut trees, mut data) = (HashSet::new(), HashSet::new());
        for file in self.repository()?.stream_files::<IndexFile>()? {
            let (_, index) = file?;
            for blob in index
                .packs
                .iter()
                .chain(&index.packs_to_delete)
                .flat_map(|pack| &pack.blobs)
            {
                if blob.tpe == BlobType::Tree {
                    &mut trees
                } else {
                    &mut data
                }
                .insert(blob.id);
            }
        }
        trees.is_disjoint(&data).then_some(()).ok_or(Error::SharedId)
    }
}
