//! Finds the data of a claim that is not a copy of its volume: snapshots, earlier volumes, and the backup
//! that it came from.

use std::collections::HashMap;

use skiff_protocol::volume::{RESTORE_FROM, Relative};
use skiff_volume_plan::inventory::{Inventory, Sight, State};

use super::{pass::Pass, volume::Volume};
use crate::storage::localvolume::source_name;
use crate::{
    machinery::Object,
    storage::{record, volume::matching},
};

/// The most snapshots, and the most earlier volumes, in the status of a claim.
const MAX_LISTED: usize = 4;

/// The indices of the volumes that belong to a claim's name without being its volume, the latest first.
#[derive(Default)]
pub struct RelativeIndex(HashMap<String, Vec<usize>>);

impl RelativeIndex {
    pub fn read(volumes: &[Volume]) -> Self {
        let mut by_claim = HashMap::<_, Vec<_>>::new();
        for (index, volume) in volumes.iter().enumerate() {
            let name = match &volume.claim {
                Some(claim) if volume.status.placement.is_snapshot => source_name(claim),
                None if volume.stored.is_terminating() || record::is_due(&volume.stored) => None,
                None if matching::is_released(&volume.stored) => {
                    matching::claim_ref(&volume.stored).and_then(|claim| claim.name.as_deref())
                }
                _ => None,
            };
            if let Some(name) = name {
                by_claim.entry(name.to_owned()).or_default().push(index);
            }
        }
        for indices in by_claim.values_mut() {
            indices.sort_by_key(|index| {
                let volume = &volumes[*index];
                let revision = volume.status.succession.map(|succession| succession.revision);
                (std::cmp::Reverse(revision), volume.stored.name())
            });
        }
        Self(by_claim)
    }
}

impl Pass<'_> {
    pub fn find_relatives(&mut self, index: usize) {
        let volume = &self.volumes[index];
        let Some(claim) = volume.claim.as_deref() else {
            return;
        };
        let indices = self.relatives.0.get(claim.name()).into_iter().flatten();
        let source = source_name(claim).and_then(|name| self.by_claim.get(name));
        let is_usable_snapshot = |other: &&Volume| {
            other.is_claimed()
                && other.status.placement.is_snapshot
                && Inventory::new(&other.status, Sight::Records).verdict().state == State::Healthy
        };
        let snapshots = indices.clone().chain(source).map(|other| &self.volumes[*other]);
        let snapshots = snapshots
            .filter(is_usable_snapshot)
            .map(|snapshot| Relative::Snapshot(snapshot.claim_name().into()));

        let backup = claim
            .annotations()
            .get(RESTORE_FROM)
            .cloned()
            .map(Relative::Backup);

        let retained = indices
            .map(|other| &self.volumes[*other])
            .filter(|other| other.claim.is_none());
        let retained = retained.map(|other| (other.stored.name(), other.status.owner.as_str()));
        // The directories of a later volume are copies in the nodes' reports.
        let orphans = self.inventories.orphans(claim.name()).iter();
        let orphans = orphans
            .filter(|(_, orphan)| !record::is_disputed_by(&volume.stored, &volume.status, orphan))
            .map(|(node, orphan)| (orphan.predecessor.volume.as_str(), node.as_str()));
        let earlier = retained.chain(orphans).map(|(name, node)| Relative::Volume {
            name: name.into(),
            node: node.into(),
        });

        let relatives = snapshots
            .take(MAX_LISTED)
            .chain(backup)
            .chain(earlier.take(MAX_LISTED));
        self.volumes[index].status.relatives = relatives.collect();
    }
}
