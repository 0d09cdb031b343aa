//! Decides which directories of other volumes belong to a volume's namespace.
//!
//! A directory names its claim as `NAMESPACE/NAME`, but another tenant can have a namespace of that name
//! later, or after a restore. So it records its namespace's UID too, and a namespace gets other directories
//! only from an administrator.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::volume::{ADOPTED_BACKUPS, Gap, OWNERSHIP, Orphan, Succession, decode};

/// Stands for the UID in the backups and directories of releases up to 0.5.0, which record none.
pub const UNRECORDED: &str = "unrecorded";

/// The record in the annotation [`ADOPTED_BACKUPS`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Adoption {
    /// The UID of the adopting namespace. A copy of its manifest therefore adopts nothing.
    pub uid: String,
    /// The UIDs of the other namespaces, or [`UNRECORDED`].
    pub from: BTreeSet<String>,
}

impl Adoption {
    /// Reads a Namespace. An invalid record, or that of another namespace, adopts nothing.
    pub fn from_namespace(namespace: &Value) -> Self {
        let metadata = &namespace["metadata"];
        let uid = metadata["uid"].as_str().unwrap_or_default();
        let text = metadata["annotations"][ADOPTED_BACKUPS].as_str();
        match text.map(serde_json::from_str::<Self>) {
            Some(Ok(record)) if record.uid == uid => record,
            _ => Self {
                uid: uid.into(),
                from: BTreeSet::new(),
            },
        }
    }
}

/// The record in the annotation [`OWNERSHIP`]: the namespace of a volume's claim, which nodes may not read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ownership {
    /// The UID of the namespace, and those whose data it has been handed.
    #[serde(flatten)]
    pub adoption: Adoption,
    /// The namespace's `creationTimestamp`.
    created: Option<Timestamp>,
}

impl Ownership {
    /// Describes a Namespace.
    pub fn from_namespace(namespace: &Value) -> Self {
        let created = namespace["metadata"]["creationTimestamp"].as_str();
        Self {
            adoption: Adoption::from_namespace(namespace),
            created: created.and_then(|text| text.parse().ok()),
        }
    }

    /// Reads the annotations of a PersistentVolume. An invalid value counts as none until the controller
    /// replaces it, and a volume without the record gets no directory that has a UID.
    pub fn from_annotations(annotations: &BTreeMap<String, String>) -> Option<Self> {
        decode(annotations, OWNERSHIP).ok()?
    }

    /// Whether the namespace has this UID, or has been handed the data of one that had.
    pub fn includes(&self, uid: &str) -> bool {
        self.adoption.uid == uid || self.adoption.from.contains(uid)
    }

    /// Whether a directory with the namespace's name belongs to it. One without a UID does, unless it is from
    /// one of `gaps` and the namespace was created after that restore.
    pub fn owns(&self, orphan: &Orphan, gaps: &[Gap]) -> bool {
        if let Some(uid) = &orphan.namespace_uid {
            return self.includes(uid);
        }
        // A restored store continues at the revision that equals the time in microseconds.
        let is_newer_than = |gap: &Gap| {
            self.created
                .is_none_or(|created| i128::from(created.as_microsecond()) >= i128::from(gap.until))
        };
        let is_from = |gap: &Gap| {
            let succession = orphan.predecessor.succession;
            succession.is_some_and(|succession| gap.contains(succession.revision))
        };
        self.includes(UNRECORDED) || !gaps.iter().any(|gap| is_from(gap) && is_newer_than(gap))
    }
}

impl Orphan {
    /// Whether the directory disputes a volume of its claim's name, and can replace it: it is of a
    /// [later](Succession::is_later) volume, and belongs to the same namespace. The arguments describe that
    /// volume.
    pub fn disputes(
        &self,
        succession: Option<Succession>,
        gaps: &[Gap],
        ownership: Option<&Ownership>,
    ) -> bool {
        let is_owned = match ownership {
            Some(ownership) => ownership.owns(self, gaps),
            // Servers up to 0.5.0 know namespaces only by name.
            None => self.namespace_uid.is_none(),
        };
        is_owned && Succession::is_later(self.predecessor.succession, succession, gaps)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::volume::encode;

    const BEFORE: &str = "2026-05-31T23:59:59Z";
    const RESTORED: &str = "2026-06-01T00:00:00.5Z";
    const AFTER: &str = "2026-06-01T00:00:01Z";

    /// Whether a directory from the gap, with this end of its word, disputes a volume of the namespace `own`.
    fn disputes(uid: &str, created: &str, adoption: &Value) -> bool {
        let annotations = json!({ADOPTED_BACKUPS: adoption.to_string()});
        let metadata = json!({"uid": "own", "creationTimestamp": created, "annotations": annotations});
        let record = encode(&Ownership::from_namespace(&json!({"metadata": metadata})));
        let ownership = Ownership::from_annotations(&[(OWNERSHIP.into(), record)].into());
        let until = RESTORED
            .parse::<Timestamp>()
            .unwrap()
            .as_microsecond()
            .unsigned_abs();
        let own = format!("a:{}", until + 9).parse().ok();
        let orphan = Orphan::parse(&format!("pvc-1/ns/data/a:15{uid}")).unwrap();
        orphan.disputes(own, &[Gap { after: 10, until }], ownership.as_ref())
    }

    #[test]
    fn a_namespace_gets_the_directory_of_another_uid_only_by_its_own_adoption() {
        for created in [BEFORE, AFTER] {
            assert!(disputes("/own", created, &Value::Null));
            assert!(!disputes("/other", created, &Value::Null));
            assert!(disputes(
                "/other",
                created,
                &json!({"uid": "own", "from": ["other"]})
            ));
            assert!(!disputes(
                "/other",
                created,
                &json!({"uid": "copied", "from": ["other"]})
            ));
        }
    }

    #[test]
    fn a_directory_without_a_uid_belongs_to_a_namespace_that_the_restore_brought_back() {
        assert!(disputes("", BEFORE, &Value::Null));
        assert!(!disputes("", AFTER, &Value::Null));
        assert!(disputes("", AFTER, &json!({"uid": "own", "from": [UNRECORDED]})));
    }
}
