//! The stretches of a cluster's history that its restores have undone.
//!
//! A claim that was created in such a [`Gap`] is missing from the restored cluster although nobody deleted
//! it, and a StatefulSet creates it again at once. So a new volume carries the gaps, and the copies of a
//! volume that was bound in one of them dispute it.
//!
//! The deletion of a claim is a user's choice to go on without its data. Once a claim has shown the copies
//! from a gap, that gap is therefore *settled* for the claim's name, and the next claim starts empty.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use skiff_protocol::volume::Gap;

use crate::inventory::{Inventory, Remedy};

/// The most gaps that a cluster remembers. Beyond that, the two oldest become one.
const MAX_GAPS: usize = 8;
/// The most bytes of settled names, which share an annotation. A name that finds no room is disputed for as
/// long as the copies from its gap exist.
const MAX_SETTLED_BYTES: usize = 128 << 10;
/// The bytes that a settled name takes in the annotation, besides its own.
const ENTRY_BYTES: usize = 24;

/// The record in the annotation [`skiff_protocol::volume::RESTORES`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Restores {
    /// The gaps, the oldest first.
    gaps: Vec<Gap>,
    /// The end of the latest settled gap, by `NAMESPACE/NAME` of the claim.
    settled: BTreeMap<String, u64>,
}

impl Restores {
    /// Records a restore. An empty gap, as when the recording is repeated, changes nothing.
    pub fn add(&mut self, gap: Gap) {
        if gap.until.saturating_sub(gap.after) < 2 {
            return;
        }
        self.gaps.push(gap);
        if self.gaps.len() > MAX_GAPS {
            let oldest = self.gaps.remove(0);
            self.gaps[0].after = oldest.after;
        }
    }

    /// Returns the gaps for a new volume of the claim `NAMESPACE/NAME`.
    pub fn gaps_of(&self, claim: &str) -> Vec<Gap> {
        let settled = self.settled.get(claim).copied().unwrap_or(0);
        Vec::from_iter(self.gaps.iter().copied().filter(|gap| gap.until > settled))
    }

    /// Settles the gaps whose copies the verdict on the claim `NAMESPACE/NAME` has put before its user. A
    /// claim that is removed before that, as a clone is when it fails, settles nothing.
    pub fn settle(&mut self, claim: &str, inventory: &Inventory<'_>) {
        let verdict = inventory.verdict();
        if verdict.remedy == Remedy::Wait {
            return;
        }
        let successions = verdict
            .conflicts
            .iter()
            .filter_map(|copy| copy.provenance.predecessor.as_ref()?.succession);
        let is_shown = |gap: &&Gap| successions.clone().any(|other| gap.contains(other.revision));
        let Some(until) = self.gaps_of(claim).iter().rfind(is_shown).map(|gap| gap.until) else {
            return;
        };
        let bytes: usize = self.settled.keys().map(|name| name.len() + ENTRY_BYTES).sum();
        if bytes < MAX_SETTLED_BYTES || self.settled.contains_key(claim) {
            self.settled.insert(claim.into(), until);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::inventory::Sight;

    const GAP: Gap = Gap { after: 10, until: 20 };

    /// Returns whether a new volume with this placement settles the gap of a directory that its owner has.
    fn settles(placement: Value) -> bool {
        let copy = json!({"kind": "aside", "id": "1", "namesake": {"volume": "pvc-old", "succession": "a:15"},
            "content": {"lineage": "7 0 7:1", "time": "2026-01-01T00:00:00Z"}});
        let status = json!({"owner": "a", "isUnused": true, "succession": "a:30", "gaps": [GAP],
            "placement": placement, "reports": {"a": {"copies": [copy]}}});
        let status = serde_json::from_value(status).unwrap();
        let mut restores = Restores::default();
        restores.add(GAP);
        restores.settle("n/c", &Inventory::new(&status, Sight::Records));
        assert_eq!(restores.gaps_of("n/other"), [GAP]);
        restores.gaps_of("n/c").is_empty()
    }

    #[test]
    fn a_gap_is_settled_only_once_the_verdict_has_shown_its_copies() {
        assert!(settles(json!({})));
        assert!(!settles(
            json!({"fill": {"id": "2", "origin": {"volume": "pvc-source"}}})
        ));
    }

    #[test]
    fn no_revision_is_forgotten_among_many_gaps() {
        let mut restores = Restores::default();
        for after in (0..200).step_by(10) {
            restores.add(Gap {
                after,
                until: after + 5,
            });
        }
        let gaps = restores.gaps_of("n/c");
        assert_eq!(gaps.len(), MAX_GAPS);
        assert!(
            (1..200)
                .step_by(10)
                .all(|revision| gaps.iter().any(|gap| gap.contains(revision)))
        );
    }
}
