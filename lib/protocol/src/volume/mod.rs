//! The records by which the controller, agents and commands move and copy volumes. Each is JSON in an annotation, with one writer.
//!
//! ```text
//! user ── Settings, Request ──► claim ──► controller ── Placement ──► PersistentVolume ──► agents
//! user ◄─────── Status ──────── claim ◄── controller ◄─────────────── PersistentVolume ◄── one Report each
//! ```
//!
//! A volume that uses none of these features has none of the annotations.

mod candidate;
mod id;
mod lineage;
mod placement;
mod report;
mod request;
mod settings;
mod status;

use std::collections::BTreeMap;

use serde::{Serialize, de::DeserializeOwned};

pub use self::{
    candidate::*, id::*, lineage::*, placement::*, report::*, request::*, settings::*, status::*,
};

/// Annotation of a PersistentVolume: its [`Placement`].
pub const PLACEMENT: &str = "skiff.dev/placement";
/// Annotation of a claim: the latest [`Request`].
pub const REQUEST: &str = "skiff.dev/volume-request";
/// Annotation of a claim: its [`Status`].
pub const STATUS: &str = "skiff.dev/volume-status";
/// Annotation of a new claim whose `dataSource` is a claim: with `true` it is filled at once, and is read-only.
pub const SNAPSHOT: &str = "skiff.dev/snapshot";
/// Annotation of a new claim: `CLAIM` or `CLAIM@BACKUP`, the backup of its namespace that it starts from.
pub const RESTORE_FROM: &str = "skiff.dev/restore-from";
/// Annotation of a Node: the version of this protocol that its agent speaks.
pub const NODE_VERSION: &str = "skiff.dev/volume-protocol";
/// The value of [`NODE_VERSION`].
pub const VERSION: &str = "1";
/// Annotation of a Node whose agent records a [`Lineage`] and keeps an [`INVENTORY`]. Its value is `1`.
pub const NODE_LINEAGE: &str = "skiff.dev/volume-lineage";
/// Annotation of a Node: the volumes of which it has a directory that no placement assigns to it, separated by spaces.
pub const INVENTORY: &str = "skiff.dev/volume-inventory";
/// The value that a restore gives to [`INVENTORY`], until the agent has looked again.
pub const INVENTORY_PENDING: &str = "pending";
/// Annotation of a PersistentVolume after a restore. No pod mounts it until the ready nodes have reported their copies.
pub const SURVEY: &str = "skiff.dev/volume-survey";
/// Annotation of a Node: the bytes per second that it sends, and that it receives, as a quantity. `0` is unlimited.
pub const TRANSFER_RATE: &str = "skiff.dev/volume-transfer-rate";
/// Followed by a node's name, the annotation of a PersistentVolume with that node's [`Report`].
pub const REPORT_PREFIX: &str = "report.volume.skiff.dev/";
/// Followed by a node's name, a label with an empty value of a PersistentVolume that has a [`Placement`]. There is one for each of
/// [`Status::nodes`]. That node may get the volume, watch with the key as its selector, and patch its report.
pub const MEMBER_PREFIX: &str = "member.volume.skiff.dev/";

/// An annotation is not a record of this version.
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
