//! The records by which the controller, agents and commands move and copy volumes. Each is JSON in an
//! annotation, with one writer.
//!
//! ```text
//! user ── Settings, Request ──► claim ──► controller ── Placement ──► PersistentVolume ──► agents
//! user ◄─────── Status ──────── claim ◄── controller ◄─────────────── PersistentVolume ◄── one Report each
//! ```
//!
//! A volume that uses none of these features has none of the annotations. The terms:
//!
//! - The *owner* is the node on which pods use the volume. The *epoch* counts the changes of owner.
//! - The [`Placement`] holds the controller's orders, and a [`Report`] is one node's account of its copies.
//!   The [`Status`] is both.
//! - A [`Handover`] changes the owner. A *move* copies the volume first; a *failover* uses a copy that
//!   exists, usually a *standby*, which the owner updates periodically. A [`Fill`] creates the volume from
//!   another volume or from a backup.
//! - A [`Seal`] marks a copy as complete, with the epoch and time of its data.
//! - A [`Lineage`] is the history of a copy's content. A copy *continues* another if it has all of that
//!   copy's writes. The *incarnation* in a lineage names the directory that pods last wrote to.
//! - A complete copy *conflicts* with the volume if it has writes that the volume lacks and no user has
//!   *abandoned* them. A volume with conflicts is *disputed*, and its pods wait.
//! - A [`Predecessor`] is another volume that has had the claim's name. After a restore of the cluster, its
//!   [`Succession`] can be *later* than that of the claim's present volume.
//! - A [`Gap`] is a stretch of the cluster's history that a restore has undone. A predecessor from a gap
//!   counts as a later one.
//! - A *retired* copy is one that its node must dispose of. A copy that is *set aside* is renamed, and only a
//!   user deletes it.
//! - In a *survey*, as after a restore of the control plane, all nodes scan their disks and report their
//!   copies again.

/// Implements the conversions from and to `String` through which serde stores a type as its text.
macro_rules! convert_as_text {
    ($type:ty) => {
        impl TryFrom<String> for $type {
            type Error = <$type as std::str::FromStr>::Err;

            fn try_from(text: String) -> Result<Self, Self::Error> {
                text.parse()
            }
        }

        impl From<$type> for String {
            fn from(value: $type) -> Self {
                value.to_string()
            }
        }
    };
}

mod confirmation;
mod copy;
mod earlier_releases;
pub mod export;
mod id;
mod lineage;
pub mod mount_options;
mod ownership;
mod placement;
mod report;
mod request;
mod settings;
mod status;

use std::collections::BTreeMap;

use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    confirmation::*, copy::*, earlier_releases::*, id::*, lineage::*, ownership::*, placement::*, report::*,
    request::*, settings::*, status::*,
};

/// Annotation of a PersistentVolume: its [`Placement`].
pub const PLACEMENT: &str = "skiff.dev/placement";
/// Annotation of a claim: the latest [`Request`].
pub const REQUEST: &str = "skiff.dev/volume-request";
/// Annotation of a claim: its [`Status`].
pub const STATUS: &str = "skiff.dev/volume-status";
/// Annotation of a claim: an [`Id`]. A new value asks the owner to look at its disk again.
pub const SCAN: &str = "skiff.dev/volume-scan";
/// Annotation that a restore of the control plane or of the claim puts on a claim: its [`BACKUP_KEEP`]. No
/// backup expires while that setting has this value.
pub const RETENTION_PAUSED: &str = "skiff.dev/backup-keep-paused";
/// Annotation of a PersistentVolume: its [`Succession`].
pub const SUCCESSION: &str = "skiff.dev/succession";
/// Annotation of a PersistentVolume: its [`Ownership`].
pub const OWNERSHIP: &str = "skiff.dev/namespace";
/// Annotation of a PersistentVolume: the [`Gap`]s in which its claim's name may have had another volume.
pub const GAPS: &str = "skiff.dev/gaps";
/// Annotation of the namespace `kube-system`: the [`Gap`]s that restores have left in the cluster's history.
pub const RESTORES: &str = "skiff.dev/restores";
/// Annotation of a Namespace: the other namespaces of its name whose backups and directories an administrator
/// has handed it.
pub const ADOPTED_BACKUPS: &str = "skiff.dev/adopted-backups";
/// Annotation of a new claim whose `dataSource` is a claim: with `true`, the new claim is filled at once, and
/// is read-only.
pub const SNAPSHOT: &str = "skiff.dev/snapshot";
/// Annotation of a new claim: `CLAIM` or `CLAIM@BACKUP`, the backup of its namespace that it starts from.
pub const RESTORE_FROM: &str = "skiff.dev/restore-from";
/// Annotation of a Node, with words that are separated by spaces. It names the volumes about which the node
/// has something to report although no placement makes it a member, and describes each [`Orphan`].
pub const INVENTORY: &str = "skiff.dev/volume-inventory";
/// The value that a restore gives to [`INVENTORY`], until the agent has scanned its disk again.
pub const INVENTORY_PENDING: &str = "pending";
/// Annotation of a PersistentVolume after a restore. No pod mounts the volume until the ready nodes have
/// reported their copies.
pub const SURVEY: &str = "skiff.dev/volume-survey";
/// Annotation of a Node: the bytes per second that it sends, and that it receives, as a quantity. `0` is
/// unlimited.
pub const TRANSFER_RATE: &str = "skiff.dev/volume-transfer-rate";
/// The prefix of the annotation of a PersistentVolume that holds a node's [`Report`]. The node's name follows
/// it.
pub const REPORT_PREFIX: &str = "report.volume.skiff.dev/";
/// The prefix of the member labels of a PersistentVolume that has a [`Placement`]. A node's name follows it,
/// and the value is empty. Each of [`Status::nodes`] has such a label, and may get the volume, watch with the
/// label's key as its selector, and patch its report.
pub const MEMBER_PREFIX: &str = "member.volume.skiff.dev/";

/// The error for an annotation that is not a record of this version.
#[derive(Debug, thiserror::Error)]
#[error("the annotation {key} is invalid")]
pub struct InvalidRecord {
    key: String,
    source: serde_json::Error,
}

/// Reads the record in an annotation, if there is one.
pub fn decode<T: DeserializeOwned>(
    annotations: &BTreeMap<String, String>,
    key: &str,
) -> Result<Option<T>, InvalidRecord> {
    let parsed = annotations.get(key).map(|text| serde_json::from_str(text));
    parsed.transpose().map_err(|source| InvalidRecord {
        key: key.into(),
        source,
    })
}

/// Returns a record as an annotation's value.
pub fn encode(record: &impl Serialize) -> String {
    let mut value = serde_json::json!(record);
    prune(&mut value);
    value.to_string()
}

fn prune(value: &mut serde_json::Value) {
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| !field.is_null());
        fields.values_mut().for_each(prune);
    }
}
