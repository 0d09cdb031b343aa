//! Keeps a volume's data when its PersistentVolume goes back in time, as after a restore.
//!
//! The volume's description remembers the reclaim policy and the claim. Whenever they change, the agent
//! raises a serial number on the object, and then in the description. An object with a lower number therefore
//! stems from before that change, whatever was done to it since. It is trusted only if it retains the data,
//! or agrees with the description.

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use skiff_protocol::names::local_volume::CREATED;

/// The facts that decide on the deletion of a volume's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Binding {
    pub policy: String,
    /// The UID of the claim; empty while there is none.
    pub claim_uid: String,
    /// The value of the annotation [`CREATED`], which is `true` before the first number.
    pub serial: u64,
}

/// The result of comparing a PersistentVolume with the volume's description.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BindingCheck {
    /// The description is up to date.
    Current,
    /// The object is to get this serial number, and the description this binding.
    Changed(Binding),
    /// The object is older than the description, and must not cause a deletion.
    RolledBack,
}

impl Binding {
    pub fn from_volume(volume: &PersistentVolume) -> Self {
        let spec = volume.spec.as_ref();
        let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.clone());
        let claim_uid = spec.and_then(|spec| spec.claim_ref.as_ref()?.uid.clone());
        // The first value, `true`, counts as 0. So does any other text, and the lowest number permits the
        // least.
        let serial = volume
            .annotations()
            .get(CREATED)
            .and_then(|text| text.parse().ok());
        Self {
            policy: policy.unwrap_or_default(),
            claim_uid: claim_uid.unwrap_or_default(),
            serial: serial.unwrap_or(0),
        }
    }

    pub fn deletes(&self) -> bool {
        self.policy == "Delete"
    }

    /// Compares an object's binding with the recorded one.
    pub fn compare(self, recorded: Option<&Self>) -> BindingCheck {
        if let Some(recorded) = recorded {
            if self == *recorded {
                return BindingCheck::Current;
            }
            let agrees = recorded.deletes() && self.claim_uid == recorded.claim_uid;
            if self.serial < recorded.serial && self.deletes() && !agrees {
                return BindingCheck::RolledBack;
            }
        }
        let newest = self.serial.max(recorded.map_or(0, |recorded| recorded.serial));
        BindingCheck::Changed(Self {
            serial: newest.saturating_add(1),
            ..self
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binding(policy: &str, claim: &str, serial: u64) -> Binding {
        Binding {
            policy: policy.into(),
            claim_uid: claim.into(),
            serial,
        }
    }

    #[test]
    fn an_older_object_neither_undoes_a_retain_nor_revives_an_earlier_claim() {
        for recorded in [
            binding("Retain", "a", 5),
            binding("Delete", "b", 5),
            binding("Delete", "", 5),
        ] {
            for serial in [0, 4] {
                let verdict = binding("Delete", "a", serial).compare(Some(&recorded));
                assert_eq!(verdict, BindingCheck::RolledBack);
            }
            let changed = BindingCheck::Changed(binding("Delete", "a", 6));
            assert_eq!(binding("Delete", "a", 5).compare(Some(&recorded)), changed);
            assert_eq!(recorded.clone().compare(Some(&recorded)), BindingCheck::Current);
        }
    }

    #[test]
    fn an_older_object_that_retains_or_agrees_is_brought_up_to_date() {
        let recorded = binding("Delete", "b", 5);
        for (policy, claim) in [("Retain", "a"), ("Delete", "b")] {
            let verdict = binding(policy, claim, 1).compare(Some(&recorded));
            assert_eq!(verdict, BindingCheck::Changed(binding(policy, claim, 6)));
        }
        let first = binding("Delete", "a", 0).compare(None);
        assert_eq!(first, BindingCheck::Changed(binding("Delete", "a", 1)));
    }
}
