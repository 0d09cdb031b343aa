//! The requests that servers answer, and the limits of a node's access.

use serde::{Deserialize, Serialize};

use crate::{
    ClaimKey, Location, MARKER, Marker, Owner,
    catalog::{Backup, Shape},
};

/// The path to which a node posts an [`AccessRequest`]. The answer is a [`Grant`], or for an operation a
/// permit: a signed URL, or an empty string for a directory.
pub const ACCESS_PATH: &str = "/skiff/v1/volume-backups/access";
/// The path to which a node posts an [`AccessRequest`], to learn the names of the repositories that the
/// volume's namespace may use.
pub const REPOSITORIES_PATH: &str = "/skiff/v1/volume-backups/repositories";
/// The path that serves a [`crate::catalog::Listing`]. The parameters `repository`, `namespace` and `claim`
/// narrow it.
pub const LIST_PATH: &str = "/skiff/v1/volume-backups";

/// A request of a volume's owner.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AccessRequest {
    /// The name of the PersistentVolume.
    pub volume: String,
    /// Whether the access is for the volume's backup order. Otherwise it only reads: the source of the
    /// volume's fill, or else the claim's own backups.
    pub is_backup: bool,
    /// The repository in which to read the claim's own backups; that of the volume's order or settings if
    /// `None`.
    pub repository: Option<String>,
    /// [`Grant::scope`], and the operation to permit.
    pub operation: Option<(String, Operation)>,
    /// The `Content-MD5` of an upload.
    pub checksum: Option<String>,
    /// Whether the agent obeys [`Grant::owner`]. Agents of release 0.5.0 do not.
    /// Remove in the release after 0.6.0.
    #[serde(default)]
    pub checks_owner: bool,
}

/// Access to the restic repository of one claim.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Grant {
    /// An identifier that changes with the owner and the location, so that no job continues in another
    /// repository.
    pub scope: String,
    /// The name of the repository.
    pub repository: String,
    /// The base of the repository.
    pub location: Location,
    /// The marker that the base must have.
    pub marker: Marker,
    /// The namespace of the claim.
    pub namespace: String,
    /// Decides which of the backups belong to that namespace. Servers of release 0.5.0 name no owner, and
    /// grant them all, which is the only reason for the `Option`.
    /// Remove in the release after 0.6.0.
    #[serde(default)]
    pub owner: Option<Owner>,
    /// The claim whose backups these are.
    pub claim: String,
    /// The key of that claim's backups.
    pub key: ClaimKey,
    /// The UID of the volume's own claim.
    pub claim_uid: String,
    /// The volume's capacity.
    pub capacity: String,
    /// The settings of the claim and the volume that a backup records.
    pub shape: Shape,
    /// Whether the fill replaces lost data, so that only a backup of this same volume is acceptable.
    pub is_recovery: bool,
}

impl Grant {
    /// Whether a backup in the claim's directory belongs to the claim's namespace.
    pub fn covers(&self, backup: &Backup) -> bool {
        self.owner.as_ref().is_none_or(|owner| owner.owns(backup))
    }
}

/// A request to the storage. Paths are relative to the base.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Operation {
    /// Reads a file.
    Read(String),
    /// Creates or replaces a file.
    Write(String),
    /// Deletes a file.
    Delete(String),
    /// Returns one page of a directory.
    List {
        /// The directory; empty for the base.
        dir: String,
        /// Whether to list the files of subdirectories in place of their names.
        deep: bool,
        /// S3's continuation token.
        token: Option<String>,
    },
}

impl Operation {
    /// Whether the operation stays within the directory of a claim, or reads the marker.
    pub fn is_within(&self, claim_dir: &str, may_write: bool) -> bool {
        let path = match self {
            Self::Read(path) if path == MARKER => return true,
            Self::Read(path) | Self::List { dir: path, .. } => path,
            Self::Write(path) | Self::Delete(path) if may_write => path,
            _ => return false,
        };
        let rest = path
            .strip_prefix(claim_dir)
            .and_then(|rest| rest.strip_prefix('/'));
        rest.is_some_and(|rest| rest.split('/').count() <= 3) && path.split('/').all(is_name)
    }
}

/// Whether `text` is safe as one segment of a path or URL, as the names of namespaces, claims and restic's
/// files are.
pub fn is_name(text: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    text.len() <= 253
        && text.starts_with(is_plain)
        && text.chars().all(|c| is_plain(c) || c == '-' || c == '.')
}
