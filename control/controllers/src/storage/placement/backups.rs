//! Orders scheduled backups, and notices those that are late.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use skiff_resources::kinds::cron_job::Schedule;
use skiff_volume_protocol::{BACKUP_SCHEDULE, BackupOrder};

use super::{obstacle::Obstacle, pass::Pass};
use crate::storage::record::new_id;

/// A backup is late once the next is due, within these limits.
const MIN_GRACE: SignedDuration = SignedDuration::from_mins(1);
const MAX_GRACE: SignedDuration = SignedDuration::from_hours(1);

impl Pass<'_> {
    /// Records the success of the current order. The report may go with its node.
    pub fn note_backup(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        if let (Some(order), Some(backup)) = (&volume.status.placement.backup, volume.status.last_backup())
            && backup.order == order.id
            && volume
                .notes
                .backed_up
                .as_ref()
                .is_none_or(|known| known.id != order.id)
        {
            // The node's clock may be wrong.
            volume.notes.backed_up = Some(BackupOrder {
                id: order.id,
                time: backup.time.min(self.now).max(order.time),
            });
            volume.announce(
                "BackupSucceeded",
                format!(
                    "Backup {:.8} has the data of {:.0}, and added {} bytes",
                    backup.snapshot, backup.time, backup.added_bytes
                ),
            );
        }
    }

    pub fn order_backup(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        let (placement, notes) = (&mut volume.status.placement, &mut volume.notes);
        let has_repository = placement.settings.backup_repository.is_some();
        if volume.claim.is_none() || !has_repository {
            placement.backup = None;
        }
        placement.backup_deadline = None;
        let since = notes.scheduled.take().unwrap_or(self.now);
        let has_data = volume.claim.is_some() && volume.is_created && placement.fill.is_none();
        let Some(text) = placement.settings.backup_schedule.as_ref().filter(|_| has_data) else {
            return;
        };
        let schedule = match Schedule::new(text, None, since) {
            Ok(schedule) if has_repository => schedule,
            Ok(_) => return self.warn(index, "BackupFailed", Obstacle::NoRepository.to_string()),
            Err(error) => {
                return self.warn(
                    index,
                    "InvalidVolumeSetting",
                    format!("{BACKUP_SCHEDULE}: {error}"),
                );
            }
        };
        notes.scheduled = Some(since);
        let Some(due) = schedule.next_after(notes.backed_up.as_ref().map_or(since, |done| done.time)) else {
            return;
        };
        // The owner retries an open order by itself.
        let is_open = placement
            .backup
            .as_ref()
            .is_some_and(|order| notes.backed_up.as_ref().is_none_or(|done| done.id != order.id));
        if !is_open && self.timers.has_passed(due, Duration::ZERO) {
            placement.backup = Some(BackupOrder {
                id: new_id(),
                time: self.now,
            });
        }
        let period = schedule
            .next_after(due)
            .map_or(MAX_GRACE, |next| next.duration_since(due));
        let deadline = due
            .checked_add(period.clamp(MIN_GRACE, MAX_GRACE))
            .unwrap_or(Timestamp::MAX);
        placement.backup_deadline = Some(deadline);
        if self.timers.has_passed(deadline, Duration::ZERO) {
            self.warn(
                index,
                "BackupLate",
                format!("The backup that was due at {due} has not succeeded"),
            );
        }
    }
}
