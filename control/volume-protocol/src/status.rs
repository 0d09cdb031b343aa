//! The whole replicated state of a volume.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Backup, InvalidRecord, PLACEMENT, Placement, REPORT_PREFIX, Report, Seal, Standby, decode};

/// The records of a PersistentVolume. The controller copies them to the claim, for users who may not read volumes. A tenant can edit
/// that copy, so only displays may rely on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// The node on which pods use the volume.
    pub owner: String,
    /// The controller's instructions.
    pub placement: Placement,
    /// By node.
    pub reports: BTreeMap<String, Report>,
}

impl Status {
    /// Reads the annotations of a PersistentVolume. An invalid report counts as none.
    pub fn of_volume(owner: &str, annotations: &BTreeMap<String, String>) -> Result<Self, InvalidRecord> {
        let report = |key: &String| {
            Some((
                key.strip_prefix(REPORT_PREFIX)?.to_owned(),
                decode(annotations, key).ok()??,
            ))
        };
        Ok(Self {
            owner: owner.into(),
            placement: decode(annotations, PLACEMENT)?.unwrap_or_default(),
            reports: annotations.keys().filter_map(report).collect(),
        })
    }

    /// Returns the nodes that have a part in the volume.
    pub fn nodes(&self) -> BTreeSet<&str> {
        let Placement {
            handover,
            standbys,
            retired,
            ..
        } = &self.placement;
        let nodes = handover.iter().map(|handover| &handover.to).chain([&self.owner]);
        let nodes = nodes.chain(standbys.iter().map(|standby| &standby.node));
        nodes
            .chain(retired.iter().map(|retired| &retired.node))
            .map(String::as_str)
            .collect()
    }

    /// Returns the state of a standby copy; `None` until its first update is complete.
    pub fn seal(&self, standby: &Standby) -> Option<Seal> {
        self.reports.get(&standby.node)?.sealed.get(&standby.id).copied()
    }

    /// Returns the complete standby copy with the newest data.
    pub fn newest_standby(&self) -> Option<(&Standby, Seal)> {
        let sealed = self
            .placement
            .standbys
            .iter()
            .filter_map(|standby| Some((standby, self.seal(standby)?)));
        sealed.max_by_key(|(_, seal)| *seal)
    }

    /// Returns the latest backup that succeeded.
    pub fn last_backup(&self) -> Option<&Backup> {
        self.reports.get(&self.owner)?.backup.as_ref()
    }
}
