//! Commands that users give through their claims, so that RBAC on the claim covers them.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::volume::Id;

/// A command for a claim's volume. Each request is handled once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Request {
    /// The ID of the request, chosen by the client.
    pub id: Id,
    /// The claim's UID, so that a copy of the claim's manifest does not repeat the request.
    pub claim_uid: String,
    /// The epoch that the client saw. A request for any epoch but the current one is refused.
    pub epoch: u64,
    /// The command.
    pub action: Action,
}

/// The command of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Moves the volume to the node of this name.
    Move(String),
    /// Ends the handover in progress.
    Cancel,
    /// Makes the standby copy the volume.
    Failover,
    /// Orders a backup, with the request's ID.
    Backup,
    /// Fills a volume whose node or data is gone from its claim's latest backup. A former owner is fenced.
    Recover {
        /// The next owner; the controller chooses if `None`.
        node: Option<String>,
    },
    /// Makes a copy or backup the volume. A volume that it replaces is set aside.
    Choose {
        /// The content.
        choice: Choice,
        /// The incarnations and backups that the user was shown and gives up, besides the owner's volume.
        abandons: Vec<Id>,
    },
    /// Orders a verification of the latest backup, with the request's ID.
    Verify,
}

/// The content that [`Action::Choose`] names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Choice {
    /// A copy on a node, which becomes the owner.
    Copy {
        /// The node that stores the copy.
        node: String,
        /// See [`crate::volume::HeldCopy::id`].
        id: Id,
    },
    /// A backup.
    Backup {
        /// The start of the backup's ID.
        id: Id,
        /// The next owner; the controller chooses if `None`.
        node: Option<String>,
        /// The repository; that of the volume's settings if `None`.
        #[serde(default)]
        repository: Option<String>,
    },
}

/// The outcome of a request or handover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Answer {
    /// The ID of the request, if there was one.
    pub request: Option<Id>,
    /// Whether the request or handover was carried out.
    pub is_success: bool,
    /// One sentence for the user.
    pub message: String,
    /// The time of the data after a failover: the volume has every write before this time.
    pub data_time: Option<Timestamp>,
}
