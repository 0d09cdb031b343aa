//! Orders scheduled backups and their verification, and notices backups that are late.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use skiff_protocol::volume::{BACKUP_SCHEDULE, BackupOrder, Task, VERIFY_SCHEDULE, awaits_confirmation};
use skiff_resources::kinds::cron_job::Schedule;

use super::{obstacle::Obstacle, pass::Pass};
use crate::{machinery::Object, storage::record::new_id};

/// The lower limit of a backup's grace period. A backup is late once the next is due, but within `MIN_GRACE`
/// and `MAX_GRACE`.
const MIN_GRACE: SignedDuration = SignedDuration::from_mins(1);
const MAX_GRACE: SignedDuration = SignedDuration::from_hours(1);
/// The tolerated clock skew. A stored time that is further in the future comes from a clock that has since
/// been set back.
const MAX_SKEW: SignedDuration = SignedDuration::from_secs(10);

/// Returns when a schedule that last ran at `last` is due. If `last` is in the future, the schedule is due at
/// once.
fn next_due(schedule: &Schedule, last: Timestamp, now: Timestamp) -> Option<Timestamp> {
    if last.duration_since(now) > MAX_SKEW {
        return Some(now);
    }
    schedule.next_after(last)
}

impl Pass<'_> {
    /// Records the success of the current backup order, because the report may be lost with its node.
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
            // The reported time is clamped, because the node's clock may be wrong.
            volume.notes.backed_up = Some(BackupOrder {
                id: order.id,
                time: backup.time.max(order.time).min(self.now),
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

    /// Whether the cluster is a restored copy, which must not write to the repositories yet.
    pub fn is_unconfirmed(&self) -> bool {
        let namespace = self.caches.namespaces.get("", "kube-system");
        namespace.is_some_and(|namespace| awaits_confirmation(namespace.annotations()))
    }

    pub fn order_backup(&mut self, index: usize) {
        let is_unconfirmed = self.is_unconfirmed();
        let volume = &mut self.volumes[index];
        let is_unused = volume.status.is_unused;
        let placement = &mut volume.status.placement;
        let notes = &mut volume.notes;
        let has_repository = placement.settings.backup_repository.is_some();
        // The owner retries an open order by itself.
        let is_open = placement
            .backup
            .as_ref()
            .is_some_and(|order| notes.backed_up.as_ref().is_none_or(|done| done.id != order.id));
        if volume.claim.is_none() || !has_repository || (is_unconfirmed && is_open) {
            placement.backup = None;
        }
        placement.backup_deadline = None;
        let since = notes.scheduled.take().unwrap_or(self.now);
        if volume.claim.is_none() || is_unused || placement.fill.is_some() {
            return;
        }
        let Some(text) = &placement.settings.backup_schedule else {
            return;
        };
        let schedule = match Schedule::new(text, None, since) {
            Ok(schedule) if has_repository => schedule,
            Ok(_) => {
                self.warn(index, "BackupFailed", Obstacle::NoRepository.to_string());
                return;
            }
            Err(error) => {
                let message = format!("{BACKUP_SCHEDULE}: {error}");
                self.warn(index, "InvalidVolumeSetting", message);
                return;
            }
        };
        notes.scheduled = Some(since);
        let last = notes.backed_up.as_ref().map_or(since, |done| done.time);
        let Some(due) = next_due(&schedule, last, self.now) else {
            return;
        };
        if !is_open && !is_unconfirmed && self.timers.has_passed(due, Duration::ZERO) {
            placement.backup = Some(BackupOrder {
                id: new_id(),
                time: self.now,
            });
        }
        // If the last backup is dated in the future, the deadline counts from the order. One that counted
        // from now would move with each pass.
        let due = match &mut placement.backup {
            Some(order) if last > due => {
                order.time = order.time.min(self.now);
                order.time
            }
            _ => due,
        };
        let period = schedule
            .next_after(due)
            .map_or(MAX_GRACE, |next| next.duration_since(due));
        let deadline = due
            .checked_add(period.clamp(MIN_GRACE, MAX_GRACE))
            .unwrap_or(Timestamp::MAX);
        placement.backup_deadline = Some(deadline);
        if self.timers.has_passed(deadline, Duration::ZERO) {
            let mut message = format!("The backup that was due at {due} has not succeeded");
            if is_unconfirmed {
                message += &format!(": {}", Obstacle::Unconfirmed);
            }
            self.warn(index, "BackupLate", message);
        }
    }

    pub fn order_verification(&mut self, index: usize) {
        self.note_verification(index);
        let volume = &mut self.volumes[index];
        let order = volume.status.placement.verify.clone();
        let has_failed = order
            .as_ref()
            .is_some_and(|order| volume.failure(Task::Verify, order.id).is_some());
        let placement = &mut volume.status.placement;
        let notes = &mut volume.notes;
        let since = notes.verify_scheduled.take().unwrap_or(self.now);
        if volume.claim.is_none() || placement.settings.backup_repository.is_none() {
            placement.verify = None;
            return;
        }
        let schedule = match placement
            .settings
            .verify_schedule
            .as_ref()
            .map(|text| Schedule::new(text, None, since))
        {
            None => return,
            Some(Ok(schedule)) => schedule,
            Some(Err(error)) => {
                let message = format!("{VERIFY_SCHEDULE}: {error}");
                self.warn(index, "InvalidVolumeSetting", message);
                return;
            }
        };
        notes.verify_scheduled = Some(since);
        let done = placement.verified.as_ref().map(|verified| verified.order);
        let is_running = order.as_ref().is_some_and(|order| Some(order.id) != done) && !has_failed;
        // A verification waits for the first scheduled backup.
        let has_backup = notes.backed_up.is_some() || placement.settings.backup_schedule.is_none();
        if let Some(due) = next_due(&schedule, order.map_or(since, |order| order.time), self.now)
            && self.timers.has_passed(due, Duration::ZERO)
            && has_backup
            && !is_running
        {
            placement.verify = Some(BackupOrder {
                id: new_id(),
                time: self.now,
            });
        }
    }

    /// Records the success of the current verification, because the report may be lost with its node.
    fn note_verification(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        let status = &volume.status;
        let placement = &volume.status.placement;
        let reported = status.owner_report().and_then(|report| report.verified.clone());
        if let Some(verified) = reported
            && placement.order(Task::Verify) == Some(verified.order)
            && placement.verified.as_ref() != Some(&verified)
        {
            volume.announce(
                "BackupVerified",
                format!(
                    "Backup {:.8} was restored to scratch space and checked",
                    verified.snapshot
                ),
            );
            volume.status.placement.verified = Some(verified);
        }
    }
}
