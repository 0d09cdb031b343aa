//! Tells whether a volume that has the reclaim policy `Delete` in a restored state may have been given
//! `Retain` since.
//!
//! A node records the policies that it sees, but it may have been down, and a CSI driver records none. The
//! only complete record is the store that the restore replaces, which a reset leaves on the machine.

use std::{collections::HashMap, path::Path};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use skiff_formats::json::text;
use skiff_resources::local_volume::is_local;
use skiff_store::snapshot::Offline;
use skiff_support::absence::list;

use crate::members::identity::Identity;

const PREFIX: &str = "/registry/core/persistentvolumes/";

/// The reclaim policies in the stores that resets have set aside.
#[derive(Default)]
pub(crate) struct LaterPolicies {
    stores: Vec<OldStore>,
    has_unreadable: bool,
}

struct OldStore {
    revision: u64,
    /// Whether the store was its cluster's only one. Any other may have missed the last writes.
    is_sole: bool,
    /// Whether each PersistentVolume has the policy `Delete`, by UID.
    deletes: HashMap<String, bool>,
}

impl LaterPolicies {
    /// Reads the server's state in each subdirectory of `dir`. Blocks.
    pub fn read(dir: &Path) -> Self {
        let states = match list(dir) {
            Ok(states) => Vec::from_iter(states.iter().map(|state| OldStore::read(state))),
            Err(error) => vec![Err(error.into())],
        };
        let mut all = Self::default();
        for state in states {
            match state {
                Ok(store) => all.stores.extend(store),
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(?dir, error, "cannot read the reclaim policies of an old store");
                    all.has_unreadable = true;
                }
            }
        }
        all
    }

    /// Whether a bound volume with the policy `Delete` may have had another one later. The volume was last
    /// written at the revision `modified`, and the restored state ends at `revision`.
    ///
    /// If the cluster `is_one_machine`, its agent starts and stops with its server, so the node's record
    /// stands in for a store that is gone.
    pub fn may_retain(&self, volume: &Value, modified: u64, revision: u64, is_one_machine: bool) -> bool {
        if text(volume, "spec.persistentVolumeReclaimPolicy") != "Delete"
            || text(volume, "spec.claimRef.uid").is_empty()
        {
            return false;
        }
        let mut is_confirmed = is_one_machine && is_local(volume);
        for store in &self.stores {
            match store.deletes.get(text(volume, "metadata.uid")) {
                Some(false) if store.revision > modified => return true,
                Some(true) if store.is_sole && store.revision >= revision => is_confirmed = true,
                _ => {}
            }
        }
        self.has_unreadable || !is_confirmed
    }
}

impl OldStore {
    fn read(state: &Path) -> Result<Option<Self>> {
        let dir = state.join("store");
        if list(&dir).with_context(|| format!("list {dir:?}"))?.is_empty() {
            return Ok(None);
        }
        let identity = Identity::load(state)?.unwrap_or_else(Identity::first);
        let is_sole = identity.members.iter().all(|member| member.id == identity.id);
        let store = Offline::open(&dir, identity.id).with_context(|| format!("open {dir:?}"))?;
        ensure!(store.lost() == 0, "the end of the log in {dir:?} is corrupt");
        let mut deletes = HashMap::new();
        for value in store.values(PREFIX).values() {
            let volume: Value = serde_json::from_slice(value)
                .with_context(|| format!("parse a PersistentVolume in {dir:?}"))?;
            let policy = text(&volume, "spec.persistentVolumeReclaimPolicy");
            deletes.insert(text(&volume, "metadata.uid").to_owned(), policy == "Delete");
        }
        let revision = store.summary().revision;
        Ok(Some(Self {
            revision,
            is_sole,
            deletes,
        }))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_protocol::names::local_volume::{NODE_LABEL, PROVISIONER};

    use super::*;

    fn volume(provisioner: &str) -> Value {
        let annotations = json!({"pv.kubernetes.io/provisioned-by": provisioner});
        json!({"metadata": {"uid": "v", "labels": {NODE_LABEL: "a"}, "annotations": annotations},
            "spec": {"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"uid": "c"}}})
    }

    #[test]
    fn delete_stays_only_if_a_later_record_confirms_it() {
        // The volume was written at revision 5, in a state that ends at 10.
        for (stores, on_one_machine, on_several) in [
            (vec![], false, true),
            (vec![(20, "v", true)], false, false),
            (vec![(20, "v", false)], true, true),
            (vec![(20, "v", false), (30, "v", true)], true, true),
            (vec![(4, "v", false), (20, "v", true)], false, false),
            (vec![(7, "v", true)], false, true),
            (vec![(20, "other", true)], false, true),
        ] {
            let old = |&(revision, uid, deletes): &(u64, &str, bool)| OldStore {
                revision,
                is_sole: true,
                deletes: [(uid.into(), deletes)].into(),
            };
            let later = LaterPolicies {
                stores: stores.iter().map(old).collect(),
                has_unreadable: false,
            };
            let local = [true, false].map(|is_one| later.may_retain(&volume(PROVISIONER), 5, 10, is_one));
            assert_eq!(local, [on_one_machine, on_several], "{stores:?}");
            assert_eq!(
                later.may_retain(&volume("csi"), 5, 10, true),
                on_several,
                "{stores:?}"
            );
        }
    }

    #[test]
    fn the_store_of_one_of_several_members_confirms_nothing() {
        let store = OldStore {
            revision: 20,
            is_sole: false,
            deletes: [("v".into(), true)].into(),
        };
        let later = LaterPolicies {
            stores: vec![store],
            has_unreadable: false,
        };
        assert!(later.may_retain(&volume("csi"), 5, 10, false));
    }

    #[test]
    fn a_store_that_cannot_be_read_may_have_any_policy() {
        let dir = tempfile::tempdir().unwrap();
        let may_retain = || LaterPolicies::read(dir.path()).may_retain(&volume(PROVISIONER), 5, 10, true);
        assert!(!may_retain());
        std::fs::create_dir_all(dir.path().join("earlier/store")).unwrap();
        std::fs::write(dir.path().join("earlier/store/FORMAT"), "corrupt").unwrap();
        assert!(may_retain());
    }
}
