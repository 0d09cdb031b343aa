//! The copies of a volume as nodes and repositories describe them. `skiff-volume-plan` compares them.

use std::{collections::BTreeMap, fmt, str::FromStr};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::volume::{Id, Lineage, SUCCESSION};

/// The purpose of a copy. Among equal copies, an earlier kind is the quicker one to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum CopyKind {
    /// The directory that pods would mount, also on a node that does not own the volume.
    Volume,
    /// The target of a move.
    Incoming,
    /// A standby copy.
    Standby,
    /// A copy that was set aside, or any directory of a [`Predecessor`]. Only a user deletes it.
    Aside,
    /// A backup.
    Backup,
}

impl CopyKind {
    /// Returns the word for this kind in the name of a copy's directory.
    pub fn word(self) -> &'static str {
        match self {
            Self::Volume => "volume",
            Self::Incoming => "incoming",
            Self::Standby => "standby",
            Self::Aside => "aside",
            Self::Backup => "backup",
        }
    }
}

/// The ID of every copy of the kind [`CopyKind::Volume`]. A node has at most one.
pub const VOLUME_ID: Id = Id(0);

/// A copy on a node's disk, or a backup that the owner has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldCopy {
    /// The purpose of the copy.
    pub kind: CopyKind,
    /// The ID in the name of the copy's directory, or the start of a backup's ID.
    pub id: Id,
    /// The copy's content. `None` if the copy is incomplete, or its files are gone.
    pub content: Option<Content>,
    /// Further facts about the copy.
    #[serde(flatten)]
    pub provenance: Provenance,
}

/// Describes the files of a complete copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content {
    /// The history of the files.
    pub lineage: Lineage,
    /// The files have every write before this time. The time is shown to users, and decides nothing.
    pub time: Timestamp,
}

/// The facts about a copy that its own directory or snapshot does not imply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Provenance {
    /// The repository of a backup. If it is `None`, the repository is that of the volume's settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    /// The volume that the copy belongs to, if that is another one which has had the claim's name.
    #[serde(rename = "namesake", skip_serializing_if = "Option::is_none")]
    pub predecessor: Option<Predecessor>,
    /// Whether the repository records that a user has given this backup up.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rejected: bool,
    /// Whether another backup of the same volume continues this one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_superseded: bool,
}

/// Another volume that has had the name of a claim.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// The name of its PersistentVolume.
    pub volume: String,
    /// Its place among the volumes of the claim's name. Releases up to 0.4.0 recorded none.
    pub succession: Option<Succession>,
}

/// Orders the volumes that have had one claim's name, without a clock. It is written as `CLUSTER:REVISION`.
///
/// The revisions of a store only rise, also across a restore. Those of two clusters do not compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Succession {
    /// Identifies the cluster, and survives its restore.
    pub cluster: Id,
    /// The `resourceVersion` that the claim had when the volume was bound to it.
    pub revision: u64,
}

/// The revisions that a cluster may have used between a backup and its restore. Both bounds are excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The latest revision in the backup.
    pub after: u64,
    /// The revision at which the restored cluster continued.
    pub until: u64,
}

impl Gap {
    /// Whether the restore has undone a revision.
    pub fn contains(self, revision: u64) -> bool {
        self.after < revision && revision < self.until
    }
}

/// The error for a text that is not a [`Succession`].
#[derive(Debug, thiserror::Error)]
#[error("the succession is invalid")]
pub struct InvalidSuccession;

impl Succession {
    /// Reads the annotations of a PersistentVolume. An invalid value counts as none until the controller
    /// replaces it.
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> Option<Self> {
        annotations.get(SUCCESSION)?.parse().ok()
    }

    /// Whether the volume with the succession `one` continues the history from which that with `other` stems:
    /// it has replaced that volume, or was bound in one of that volume's `gaps`.
    pub fn is_later(one: Option<Self>, other: Option<Self>, gaps: &[Gap]) -> bool {
        let Some((one, other)) = one.zip(other).filter(|(one, other)| one.cluster == other.cluster) else {
            return false;
        };
        one.revision > other.revision || gaps.iter().any(|gap| gap.contains(one.revision))
    }
}

impl fmt::Display for Succession {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.cluster, self.revision)
    }
}

impl FromStr for Succession {
    type Err = InvalidSuccession;

    fn from_str(text: &str) -> Result<Self, InvalidSuccession> {
        let (cluster, revision) = text.split_once(':').ok_or(InvalidSuccession)?;
        Ok(Self {
            cluster: cluster.parse().map_err(|_| InvalidSuccession)?,
            revision: revision.parse().map_err(|_| InvalidSuccession)?,
        })
    }
}

convert_as_text!(Succession);

/// A place that may have copies of a volume, and could not be asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownSource {
    /// The kind of the place.
    pub kind: SourceKind,
    /// The name of the node or repository, or the path of the directory.
    pub name: String,
    /// A clause that says why there is no answer.
    pub cause: String,
}

/// The kind of an [`UnknownSource`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SourceKind {
    /// A node.
    Node,
    /// One of a node's volume directories.
    Directory,
    /// A backup repository.
    Repository,
}

/// A directory whose volume the cluster does not assign to its node, as a word of
/// [`crate::volume::INVENTORY`] describes it: `VOLUME/NAMESPACE/CLAIM/SUCCESSION[/NAMESPACE_UID]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orphan {
    /// The volume's last claim, as `NAMESPACE/NAME`.
    pub claim: String,
    /// The UID of that claim's namespace. Releases up to 0.5.0 recorded none.
    pub namespace_uid: Option<String>,
    /// The volume.
    pub predecessor: Predecessor,
}

impl Orphan {
    /// Parses a word of an inventory. Returns `None` for the other words, which are the names of volumes.
    pub fn parse(word: &str) -> Option<Self> {
        let mut fields = word.split('/');
        let volume = fields.next()?;
        let claim = format!("{}/{}", fields.next()?, fields.next()?);
        let succession = fields.next()?;
        Some(Self {
            claim,
            namespace_uid: fields.next().map(String::from),
            predecessor: Predecessor {
                volume: volume.into(),
                // The text is empty for a directory that records no succession.
                succession: succession.parse().ok(),
            },
        })
    }
}

impl fmt::Display for Orphan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let succession = self.predecessor.succession.map(String::from).unwrap_or_default();
        write!(out, "{}/{}/{succession}", self.predecessor.volume, self.claim)?;
        match &self.namespace_uid {
            Some(uid) => write!(out, "/{uid}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_of_one_cluster_have_an_order() {
        let [first, second, foreign] = ["a:5", "a:9", "b:70"].map(|text| text.parse().ok());
        assert!(Succession::is_later(second, first, &[]));
        let gap = |after, until| [Gap { after, until }];
        assert!(Succession::is_later(first, second, &gap(4, 6)));
        assert!(!Succession::is_later(first, second, &gap(5, 8)));
        assert!(!Succession::is_later(first, foreign, &gap(4, 6)));
        for (one, other) in [(first, second), (first, first), (foreign, first), (second, None)] {
            assert!(!Succession::is_later(one, other, &[]));
        }
    }

    #[test]
    fn the_words_of_an_inventory_do_not_change() {
        for word in [
            "pvc-1/ns/data/000000000000000a:5",
            "pvc-1/ns/data/",
            "pvc-1/ns/data//uid",
        ] {
            let orphan = Orphan::parse(word).unwrap();
            assert_eq!((&*orphan.claim, &*orphan.to_string()), ("ns/data", word));
        }
        assert_eq!(Orphan::parse("pvc-1"), None);
    }
}
