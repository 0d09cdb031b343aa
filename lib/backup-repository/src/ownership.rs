//! Decides which backups belong to a namespace.
//!
//! A repository files backups under the name of their namespace, but a later tenant or another cluster can
//! have a namespace of that name too. So each backup records its namespace's UID, and a namespace gets other
//! backups only from an administrator.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use skiff_protocol::volume::Id;
pub use skiff_protocol::volume::{Adoption, UNRECORDED};

use crate::catalog::Backup;

/// A namespace, as far as it decides which backups under its name are its own.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Owner {
    /// The UID of the namespace.
    pub uid: String,
    adopted: BTreeSet<String>,
    /// The cluster, as a [`skiff_protocol::volume::Succession`] names it.
    cluster: Id,
    created: Timestamp,
    create_revision: u64,
}

impl Owner {
    /// Describes a Namespace that the store created at `create_revision`. `cluster_uid` is the UID of the
    /// namespace `kube-system`.
    pub fn new(namespace: &Value, create_revision: u64, cluster_uid: &str) -> Self {
        let Adoption { uid, from } = Adoption::from_namespace(namespace);
        let created = namespace["metadata"]["creationTimestamp"].as_str();
        Self {
            uid,
            adopted: from,
            cluster: Id::from_digest(Sha256::digest(cluster_uid).into()),
            // A namespace of unknown age gets no backup on account of its time.
            created: created
                .and_then(|text| text.parse().ok())
                .unwrap_or(Timestamp::MAX),
            create_revision,
        }
    }

    /// Whether a backup that is filed under the namespace's name belongs to it. A backup without a UID does
    /// if it dates from the namespace's lifetime.
    pub fn owns(&self, backup: &Backup) -> bool {
        if self.adopted.contains(backup.owner()) {
            return true;
        }
        match (&backup.namespace_uid, backup.succession) {
            (Some(uid), _) => *uid == self.uid,
            (None, Some(bound)) => bound.cluster == self.cluster && bound.revision > self.create_revision,
            (None, None) => backup.time >= self.created,
        }
    }
}

/// Summarizes the backups of a namespace that is gone, or is in another cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForeignBackups {
    /// The name of the repository.
    pub repository: String,
    /// The name of the namespace.
    pub namespace: String,
    /// See [`Backup::owner`].
    pub owner: String,
    /// The number of backups.
    pub count: usize,
    /// The time of the latest backup.
    pub latest: Timestamp,
    /// The names of the claims. Only a user who may list the claims of all namespaces gets them.
    pub claims: BTreeSet<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_protocol::volume::{ADOPTED_BACKUPS, Succession};

    use super::*;

    const CREATED: &str = "2026-06-01T00:00:00Z";

    fn owner(adoption: &Value) -> Owner {
        let annotations = json!({ADOPTED_BACKUPS: adoption.to_string()});
        let metadata = json!({"uid": "new", "creationTimestamp": CREATED, "annotations": annotations});
        Owner::new(&json!({"metadata": metadata}), 100, "cluster")
    }

    fn backup(uid: Option<&str>, time: &str, succession: Option<Succession>) -> Backup {
        Backup {
            namespace_uid: uid.map(String::from),
            time: time.parse().unwrap(),
            succession,
            ..Backup::default()
        }
    }

    #[test]
    fn a_namespace_gets_the_backups_of_another_uid_only_by_its_own_adoption() {
        let [own, earlier, other] = ["new", "old", "other"].map(|uid| backup(Some(uid), CREATED, None));
        let owned = |adoption| [&own, &earlier, &other].map(|backup| owner(&adoption).owns(backup));
        assert_eq!(owned(Value::Null), [true, false, false]);
        assert_eq!(owned(json!({"uid": "new", "from": ["old"]})), [true, true, false]);
        assert_eq!(
            owned(json!({"uid": "copied", "from": ["old"]})),
            [true, false, false]
        );
    }

    #[test]
    fn a_backup_without_a_uid_belongs_to_the_namespace_that_existed_then() {
        let plain = owner(&Value::Null);
        let adopting = owner(&json!({"uid": "new", "from": [UNRECORDED]}));
        let bound = |cluster, revision| Some(Succession { cluster, revision });
        let [before, after] = ["2026-05-31T23:59:59Z", "2026-06-01T00:00:01Z"];
        for (time, succession, is_owned) in [
            (after, None, true),
            (before, None, false),
            (before, bound(plain.cluster, 101), true),
            (after, bound(plain.cluster, 99), false),
            (after, bound(Id(1), 101), false),
        ] {
            let backup = backup(None, time, succession);
            assert_eq!(plain.owns(&backup), is_owned, "{time} {succession:?}");
            assert!(adopting.owns(&backup));
        }
    }
}
