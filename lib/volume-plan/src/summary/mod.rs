//! The state of a volume's copies, as the commands and the dashboard show it. Its JSON form is the output of
//! `skiff volume status`.

use std::{fmt, time::Duration};

use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;
use skiff_protocol::names::local_volume::PROVISIONER;
use skiff_protocol::volume::{Failure, Phase, RETENTION_PAUSED, Relative, STATUS, Status, Task};
use skiff_support::age::Style;

mod advice;
mod copies;
#[cfg(test)]
mod tests;

pub use self::{
    advice::{advise, describe_relative, describe_unknown, state_of},
    copies::{OtherCopy, Relation, describe, left_out},
};
use crate::inventory::{Inventory, State};

/// Annotation of a claim: the node on which its volume is to be provisioned.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Annotation of a claim: the provisioner that is asked to create its volume.
pub const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// The least [`stale_age`], however short the interval is.
const MIN_STALE_AGE: Duration = Duration::from_secs(60);
/// A time further in the future than this shows that two clocks differ.
const MAX_SKEW_SECONDS: i64 = 5;

/// Reads the status on a claim. A volume without one has never left the node on which it was provisioned.
///
/// An invalid status gives one without an owner, so that the volume's node and verdict are unknown until the
/// controller has replaced it.
pub fn claim_status(claim: &Value) -> Status {
    let text = |key: &str| claim["metadata"]["annotations"][key].as_str().unwrap_or_default();
    if !text(STATUS).is_empty() {
        return serde_json::from_str(text(STATUS)).unwrap_or_default();
    }
    Status {
        owner: if text(STORAGE_PROVISIONER) == PROVISIONER {
            text(SELECTED_NODE).into()
        } else {
            String::new()
        },
        ..Status::default()
    }
}

/// Returns the age beyond which a standby copy that is updated at this interval is stale.
pub fn stale_age(interval: Duration) -> Duration {
    interval.saturating_mul(3).max(MIN_STALE_AGE)
}

/// Returns the failures of a task, without those of orders that have ended.
pub fn failures(status: &Status, task: Task) -> impl Iterator<Item = &Failure> {
    let placement = &status.placement;
    status.reports.iter().filter_map(move |(node, report)| {
        report.failures.get(&task).filter(|failure| match task {
            // A new order does not make up for the failed one until it succeeds.
            Task::Backup => *node == status.owner && placement.settings.backup_repository.is_some(),
            Task::Cleanup => true,
            _ => Some(failure.id) == placement.order(task),
        })
    })
}

/// The state of a volume at one moment.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The node on which pods use the volume, if that is known.
    pub node: Option<String>,
    /// The verdict on the claim's data, if skiff stores it.
    pub verdict: Option<State>,
    /// Whether the volume is a snapshot, which pods get read-only.
    pub is_snapshot: bool,
    /// The time at which a snapshot was taken. It is known until the snapshot changes its node.
    pub snapshot_time: Option<Timestamp>,
    /// The work in progress.
    pub activity: Option<Activity>,
    /// The volume's standby copies.
    pub standbys: Vec<StandbyCopy>,
    /// The latest backup that succeeded.
    pub last_backup: Option<LastBackup>,
    /// The latest backup that was verified, and when.
    pub last_verified: Option<LastBackup>,
    /// The copies that the volume does not use.
    pub other_copies: Vec<OtherCopy>,
    /// The snapshots and earlier volumes of the claim, and the backup that it was restored from.
    pub relatives: Vec<Relative>,
    /// How long the latest copy paused the writers.
    pub pause_millis: Option<u64>,
    /// The outcome of the latest request, move or failover.
    pub last_outcome: Option<String>,
    /// Failed and overdue work.
    pub problems: Vec<Problem>,
    /// Whether the first problem is the verdict's advice, which names the other copies.
    #[serde(skip)]
    pub is_advised: bool,
}

/// A move, failover or fill in progress.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Activity {
    /// The step that the work has reached.
    pub step: Step,
    /// The node that receives the data.
    pub node: String,
    /// The bytes that the current pass has handled.
    pub bytes: u64,
    /// The size of the volume; 0 if unknown.
    pub total_bytes: u64,
}

/// The step of an [`Activity`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Step {
    /// A move copies while pods run.
    Moving,
    /// A move stops the pods and copies the rest.
    Switching,
    /// The standby copy becomes the volume.
    FailingOver,
    /// A new volume gets the files of a claim or backup.
    Filling,
}

/// A standby copy.
#[derive(Debug, Serialize)]
pub struct StandbyCopy {
    /// The node that stores the copy.
    pub node: String,
    /// The copy has every write before this time. `None` until its first update is complete.
    pub time: Option<Timestamp>,
}

/// A backup that succeeded.
#[derive(Debug, Serialize)]
pub struct LastBackup {
    /// The ID of the restic snapshot.
    pub id: String,
    /// For the latest backup, the time before which it has every write. For a verified backup, the time of
    /// the verification.
    pub time: Timestamp,
}

/// Failed or overdue work.
#[derive(Debug, Serialize)]
pub struct Problem {
    /// One word for programs, such as `BackupLate`.
    pub reason: &'static str,
    /// A clause for people. It may contain any text from a node.
    pub message: String,
}

impl Summary {
    /// Summarizes the inventory of the claim `NAMESPACE/NAME` at the time `now`.
    pub fn new(inventory: &Inventory<'_>, claim: &str, now: Timestamp) -> Self {
        let status = inventory.status;
        let placement = &status.placement;
        let installed = if placement.is_snapshot && placement.epoch == 0 {
            status.installed()
        } else {
            None
        };
        let standbys = placement.standbys.iter().map(|standby| StandbyCopy {
            node: standby.node.clone(),
            time: status.seal(standby).map(|seal| seal.time),
        });
        let advice = advise(inventory, claim, now);
        Self {
            node: Some(status.owner.clone()).filter(|owner| !owner.is_empty()),
            verdict: (!status.owner.is_empty()).then(|| inventory.verdict().state),
            is_snapshot: placement.is_snapshot,
            snapshot_time: installed.map(|installed| installed.seal.time),
            activity: Activity::from_status(status),
            standbys: standbys.collect(),
            last_backup: status.last_backup().map(|backup| LastBackup {
                id: backup.snapshot.clone(),
                time: backup.time,
            }),
            last_verified: placement.verified.as_ref().map(|verified| LastBackup {
                id: verified.snapshot.clone(),
                time: verified.time,
            }),
            other_copies: copies::other_copies(inventory, now),
            relatives: status.relatives.clone(),
            pause_millis: status.owner_report().and_then(|report| report.pause_millis),
            last_outcome: placement.answer.as_ref().map(|answer| answer.message.clone()),
            is_advised: advice.is_some(),
            problems: advice
                .into_iter()
                .chain(unknown_sources(inventory))
                .chain(paused_retention(status, claim))
                .chain(problems(status, now))
                .chain(left_out(status))
                .collect(),
        }
    }
}

impl Activity {
    /// Returns the work in progress.
    pub fn from_status(status: &Status) -> Option<Self> {
        let (step, id, node) = match &status.placement.handover {
            Some(handover) if handover.standby.is_some() => (Step::FailingOver, handover.id, &handover.to),
            Some(handover) if handover.phase == Phase::Copy => (Step::Moving, handover.id, &handover.to),
            Some(handover) => (Step::Switching, handover.id, &handover.to),
            None => (Step::Filling, status.placement.fill.as_ref()?.id, &status.owner),
        };
        let progress = status.owner_report().and_then(|report| report.progress.as_ref());
        let progress = progress.filter(|progress| progress.id == id);
        let (bytes, total_bytes) = progress.map_or((0, 0), |progress| (progress.bytes, progress.total_bytes));
        Some(Self {
            step,
            node: node.clone(),
            bytes,
            total_bytes,
        })
    }
}

impl fmt::Display for Activity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = &self.node;
        match self.step {
            Step::Moving => write!(out, "moving to {node}"),
            Step::Switching => write!(out, "stopping pods and switching to {node}"),
            Step::FailingOver => write!(out, "failing over to {node}"),
            Step::Filling => write!(out, "filling on {node}"),
        }
    }
}

/// Formats the time from `then` to `now`, rounded up so that no copy seems newer than it is. A future time
/// gives `?`.
pub fn age(then: Timestamp, now: Timestamp) -> String {
    if is_ahead(then, now) {
        return "?".into();
    }
    let seconds = now.duration_since(then).as_secs_f64().ceil() as u64;
    skiff_support::age::format(seconds, Style::RoundedUp)
}

fn is_ahead(time: Timestamp, now: Timestamp) -> bool {
    time.duration_since(now).as_secs() > MAX_SKEW_SECONDS
}

/// Returns a problem for each source that could not be searched.
fn unknown_sources<'a>(inventory: &'a Inventory<'_>) -> impl Iterator<Item = Problem> + 'a {
    inventory.unsearched().map(|source| Problem {
        reason: "CopiesUnknown",
        message: format!("some copies may be unknown, because {}", describe_unknown(source)),
    })
}

/// Returns the problem of the claim `NAMESPACE/NAME` if a restore has paused its retention.
pub fn paused_retention(status: &Status, claim: &str) -> Option<Problem> {
    let (namespace, name) = claim.split_once('/')?;
    status.placement.is_retention_paused.then(|| Problem {
        reason: "RetentionPaused",
        message: format!(
            "no backup expires, because the retention dates from before a restore; confirm it with \
             `kubectl annotate pvc {name} -n {namespace} {RETENTION_PAUSED}-`"
        ),
    })
}

fn problems(status: &Status, now: Timestamp) -> Vec<Problem> {
    let placement = &status.placement;
    let mut problems = Vec::new();
    let mut add = |reason, message| problems.push(Problem { reason, message });
    if status.is_surveying {
        add(
            "Surveying",
            "new pods wait while the nodes look for newer copies, as they do after a restore".into(),
        );
    }
    for (task, reason, subject) in [
        (Task::Handover, "MoveFailed", "an attempt to move it"),
        (Task::Fill, "FillFailed", "an attempt to fill it"),
        (Task::Standby, "StandbyFailed", "the update of the standby copy"),
        (Task::Backup, "BackupFailed", "the backup"),
        (
            Task::Verify,
            "VerifyFailed",
            "the verification of the latest backup",
        ),
        (Task::Cleanup, "CleanupFailed", "the removal of an old copy"),
    ] {
        for failure in failures(status, task) {
            add(reason, format!("{subject} failed: {}", failure.message));
        }
    }
    if placement.fill.is_none()
        && let Some(interval) = placement.settings.standby_millis
    {
        let limit = stale_age(Duration::from_millis(interval));
        match status.newest_standby() {
            Some((standby, seal)) if seal.time.checked_add(limit).is_ok_and(|end| end < now) => {
                add(
                    "StandbyStale",
                    format!(
                        "the standby copy on {} is stale: {} old",
                        standby.node,
                        age(seal.time, now)
                    ),
                );
            }
            Some((_, seal)) if is_ahead(seal.time, now) => {
                add(
                    "ClockSkew",
                    format!(
                        "the standby copy's age is unknown: the clock of {} is ahead of this machine's",
                        status.owner
                    ),
                );
            }
            Some(_) => {}
            None => add(
                "StandbyMissing",
                match placement.standbys.last() {
                    Some(standby) => format!("the standby copy on {} is not complete yet", standby.node),
                    None => "no node is available for the standby copy".into(),
                },
            ),
        }
    }
    if placement.backup_deadline.is_some_and(|deadline| deadline < now) {
        add(
            "BackupLate",
            match status.last_backup() {
                Some(backup) => format!(
                    "the backup is late: the last one is {} old",
                    age(backup.time, now)
                ),
                None => "the backup is late: there is none yet".into(),
            },
        );
    }
    problems
}
