//! A node's account of its copies of a volume.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::volume::{HeldCopy, Id, Lineage, UnknownSource};

/// The longest encoded [`Report`] that servers accept.
pub const MAX_REPORT_BYTES: usize = 16 << 10;

/// One node's report. A fact about a copy is reported only once it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Report {
    /// The move for which this owner has copied all it can while pods run.
    pub copied: Option<Id>,
    /// The complete incoming and standby copies on this node.
    pub sealed: BTreeMap<Id, Seal>,
    /// All copies on this node, and the backups that the owner's volume does not continue. `None` in a report
    /// of release 0.3.0.
    pub copies: Option<Vec<HeldCopy>>,
    /// The value of [`crate::volume::Placement::survey`] when the node last scanned all its copies.
    pub survey: Option<Id>,
    /// Whether the node cannot read its disk. [`Self::copies`] is then as it was before.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unreadable: bool,
    /// Whether the owner has found that its volume has conflicts. The owner decides, because only it knows
    /// the volume's latest generation.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_disputed: bool,
    /// Whether the owner has found that the files of a volume which has been in use are gone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_missing: bool,
    /// The value of [`crate::volume::Placement::scan`] that this report answers, or else the default ID.
    /// `None` in a report of releases up to 0.4.0.
    pub scan: Option<Id>,
    /// Whether the owner has asked the repositories, since its agent started and the volume's situation last
    /// changed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_inspected: bool,
    /// The directories and repositories that the node could not read.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unknown: Vec<UnknownSource>,
    /// The latest backups of earlier volumes of the claim's name. They never dispute the volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unrelated: Vec<HeldCopy>,
    /// The recovery for which the owner is about to set its volume aside. The recovery cannot be cancelled
    /// any more.
    pub installing: Option<Id>,
    /// The UIDs of the pods that hold a volume which is disputed, is to be replaced, or is unassigned during
    /// a survey.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pods_to_stop: Vec<String>,
    /// A mount point in the volume, whose files the latest copy lacks.
    pub left_out: Option<String>,
    /// The handover or fill that created this node's volume.
    pub installed: Option<Installed>,
    /// The entries of [`crate::volume::Placement::retired`] that this node has carried out.
    pub cleared: Vec<Id>,
    /// The move or fill that is being copied.
    pub progress: Option<Progress>,
    /// The tasks whose latest attempt failed.
    pub failures: BTreeMap<Task, Failure>,
    /// How long the latest checkpoint or clone paused the pods.
    pub pause_millis: Option<u64>,
    /// The latest backup that succeeded. A new owner carries it over.
    pub backup: Option<Backup>,
    /// The latest verification that succeeded on this node.
    pub verified: Option<Verification>,
}

/// The mark of a complete copy: who made it, and how recent it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Seal {
    /// The epoch of the owner that made the copy.
    pub epoch: u64,
    /// The copy has every write before this time, by that owner's clock.
    pub time: Timestamp,
}

/// The origin of a node's volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    /// The ID of the handover or fill that created the volume.
    pub id: Id,
    /// The seal of the copy that became the volume.
    pub seal: Seal,
}

/// The progress of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// The ID of the handover or fill.
    pub id: Id,
    /// The bytes that this pass has copied or found unchanged.
    pub bytes: u64,
    /// The size of the volume; 0 if unknown.
    pub total_bytes: u64,
}

/// Work that a node does for a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Task {
    /// The node's part in a move or failover.
    Handover,
    /// A clone, snapshot or restore.
    Fill,
    /// An update of the standby copy.
    Standby,
    /// A backup.
    Backup,
    /// The disposal of a retired copy.
    Cleanup,
    /// A trial restore of the latest backup.
    Verify,
}

/// A failed attempt. The node retries it with a backoff.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    /// The ID of the handover, fill, standby copy or backup order.
    pub id: Id,
    /// The cause, and the remedy if there is one.
    pub message: String,
    /// Whether a retry cannot succeed until somebody acts, as with a full disk.
    pub is_permanent: bool,
}

/// A backup that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// The ID of the [`crate::volume::BackupOrder`].
    pub order: Id,
    /// The ID of the restic snapshot.
    pub snapshot: String,
    /// The backup has every write before this time.
    pub time: Timestamp,
    /// The bytes that the backup added to the repository.
    pub added_bytes: u64,
    /// The history of the backup's files. `None` in a report of release 0.3.0.
    pub lineage: Option<Lineage>,
}

/// A backup that was restored to scratch space without an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// The ID of the [`crate::volume::BackupOrder`].
    pub order: Id,
    /// The ID of the restic snapshot.
    pub snapshot: String,
    /// The time at which the trial restore ended.
    pub time: Timestamp,
}
