//! A node's account of its copies of a volume.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::volume::{HeldCopy, Id, Lineage};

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
    /// All copies on this node, and the backups that the owner's volume does not continue. `None` from release 0.3.0.
    pub copies: Option<Vec<HeldCopy>>,
    /// The value of [`crate::volume::Placement::survey`] when the node last looked at all of them.
    pub survey: Option<Id>,
    /// The node cannot read its disk, so [`Self::copies`] is as it was before.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unreadable: bool,
    /// The owner's verdict that its volume has [rivals](crate::volume::Status::rivals). Only the owner knows that volume's latest generation.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_disputed: bool,
    /// The UIDs of the pods that hold a volume which is disputed, is to be replaced, or is unassigned during a survey.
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

/// Describes a complete copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Seal {
    /// The epoch of the owner that made it.
    pub epoch: u64,
    /// The copy has every write before this time, by that owner's clock.
    pub time: Timestamp,
}

/// The origin of a node's volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Installed {
    /// The handover or fill.
    pub id: Id,
    /// The copy that became the volume.
    pub seal: Seal,
}

/// The progress of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// The handover or fill.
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
    /// Its part in a move or failover.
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
    /// The handover, fill, standby copy or backup order.
    pub id: Id,
    /// The cause, and the remedy if there is one.
    pub message: String,
    /// A retry cannot succeed until somebody acts, as with a full disk.
    pub is_permanent: bool,
}

/// A backup that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// Its [`crate::volume::BackupOrder`].
    pub order: Id,
    /// The ID of the restic snapshot.
    pub snapshot: String,
    /// It has every write before this time.
    pub time: Timestamp,
    /// The bytes that it added to the repository.
    pub added_bytes: u64,
    /// The history of its files. `None` from release 0.3.0.
    pub lineage: Option<Lineage>,
}

/// A backup that was restored to scratch space without an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verification {
    /// Its [`crate::volume::BackupOrder`].
    pub order: Id,
    /// The ID of the restic snapshot.
    pub snapshot: String,
    /// When the restore ended.
    pub time: Timestamp,
}
