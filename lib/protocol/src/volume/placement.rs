//! The controller's instructions to the nodes of a volume.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::volume::{Answer, Id, Lineage, Seal, Settings, Task, Verification};

/// The most entries of [`Placement::abandoned`].
pub const MAX_ABANDONED: usize = 128;

/// The nodes on which the copies of a volume belong, and the work ordered for them. The owner is in the label
/// `skiff.dev/node`, which changes in the same write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Placement {
    /// The number of times that the owner has changed.
    pub epoch: u64,
    /// The settings of the claim and its class.
    pub settings: Settings,
    /// The change of owner in progress.
    pub handover: Option<Handover>,
    /// The standby copies. The last one is kept up to date. An earlier one stays until the last is complete.
    pub standbys: Vec<Standby>,
    /// Copies that their nodes have yet to dispose of.
    pub retired: Vec<Retired>,
    /// Other nodes that have a copy, such as one that was set aside.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub holders: Vec<String>,
    /// The incarnations and backups whose later writes a user has given up, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<Id>,
    /// The IDs that are added to [`Self::abandoned`] when the failover or recovery in progress succeeds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub abandoning: Vec<Id>,
    /// The content with which the latest failover, recovery or restore began. None of its writes counts as
    /// abandoned.
    pub basis: Option<Lineage>,
    /// Whether the basis is from before a restore of the control plane, so that a repository may know a later
    /// choice.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_basis_restored: bool,
    /// The latest value of the claim's annotation [`crate::volume::SCAN`].
    pub scan: Option<Id>,
    /// Whether the settings lack the claim's retention, because of [`crate::volume::RETENTION_PAUSED`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_retention_paused: bool,
    /// Whether the owner is down, and no other node could take the volume.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_spare_node: bool,
    /// The ID of the latest survey. It changes when all nodes must scan their copies again, as after a
    /// restore. A report with another value is stale.
    pub survey: Option<Id>,
    /// The data that the owner has yet to create the volume from.
    pub fill: Option<Fill>,
    /// Whether the volume is a snapshot, which pods get read-only.
    pub is_snapshot: bool,
    /// The latest backup that was ordered.
    pub backup: Option<BackupOrder>,
    /// The next scheduled backup counts as late after this time.
    pub backup_deadline: Option<Timestamp>,
    /// The latest verification of a backup that was ordered.
    pub verify: Option<BackupOrder>,
    /// The latest verification that succeeded.
    pub verified: Option<Verification>,
    /// The answer to the claim's latest request, or the outcome of the latest handover.
    pub answer: Option<Answer>,
    /// The latest request that was handled.
    pub handled: Option<Id>,
}

impl Placement {
    /// Whether a fill or the last step of a handover is about to provide the volume's content.
    pub fn is_replacing(&self) -> bool {
        self.fill.is_some()
            || self
                .handover
                .as_ref()
                .is_some_and(|handover| handover.phase == Phase::Install)
    }

    /// Returns the ID of the current order for a task. A cleanup has none, because each node has its own.
    pub fn order(&self, task: Task) -> Option<Id> {
        match task {
            Task::Handover => self.handover.as_ref().map(|handover| handover.id),
            Task::Fill => self.fill.as_ref().map(|fill| fill.id),
            Task::Standby => self.standbys.last().map(|standby| standby.id),
            Task::Backup => self.backup.as_ref().map(|order| order.id),
            Task::Verify => self.verify.as_ref().map(|order| order.id),
            Task::Cleanup => None,
        }
    }

    /// Whether pods may be scheduled and started with the volume.
    pub fn admits_pods(&self) -> bool {
        self.fill.is_none()
            && self
                .handover
                .as_ref()
                .is_none_or(|handover| handover.phase == Phase::Copy)
    }
}

/// A move or a failover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Handover {
    /// The ID of the handover, chosen by the controller. It also names the incoming copy of a move.
    pub id: Id,
    /// The next owner.
    pub to: String,
    /// The current step.
    pub phase: Phase,
    /// The copy that becomes the volume, if this is a failover. A user can choose any copy on a node, even
    /// one on the owner.
    pub standby: Option<Id>,
    /// The request that the handover serves; `None` if a pod or a taint caused it.
    pub request: Option<Id>,
    /// An ID that the moves of the volumes of one pod share.
    pub group: Option<Id>,
}

/// A step of a [`Handover`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The owner copies while pods run.
    Copy,
    /// Pods stop. The owner then closes the volume and copies the rest.
    Stop,
    /// The next owner makes its copy the volume.
    Install,
}

/// A standby copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Standby {
    /// The ID in the name of the copy's directory.
    pub id: Id,
    /// The node that stores the copy.
    pub node: String,
}

/// Tells a node that a handover or standby copy has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retired {
    /// The ID of the handover or standby copy.
    pub id: Id,
    /// The node that is to clean up.
    pub node: String,
    /// The reason, which decides what the node may delete.
    pub cause: Cause,
}

/// The reason for a [`Retired`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// The incoming or standby copy is no longer needed.
    Unneeded,
    /// The volume has moved away, as it was when it was closed with this seal.
    Moved(Seal),
    /// The volume has failed over, so this node may have writes that no other has.
    Fenced,
}

/// The order to create a volume with content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Fill {
    /// The ID of the order.
    pub id: Id,
    /// The source of the content.
    pub origin: Origin,
    /// Whether the owner sets an existing volume aside, once the new one is built. Otherwise an existing
    /// volume ends the order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaces: bool,
}

/// The source of a [`Fill`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Origin {
    /// The PersistentVolume of this name, which has the same owner.
    Volume(String),
    /// A backup.
    Backup {
        /// The claim that was backed up, in the namespace of this volume's claim.
        claim: String,
        /// The ID of a restic snapshot; the latest if `None`.
        backup: Option<String>,
        /// The repository; that of the [`Settings`] if `None`.
        #[serde(default)]
        repository: Option<String>,
    },
}

/// The order to take or verify a backup. The owner retries until it reports success for this ID, or the order
/// is replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupOrder {
    /// The ID of the order.
    pub id: Id,
    /// The time at which the order was given.
    pub time: Timestamp,
}
