//! The whole replicated state of a volume.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    names::local_volume::CREATED,
    volume::{
        Backup, CopyKind, GAPS, Gap, HeldCopy, Installed, InvalidRecord, Lineage, PLACEMENT, Placement,
        REPORT_PREFIX, Report, SURVEY, Seal, Standby, Succession, decode,
    },
};

/// The records of a PersistentVolume. The controller copies them to the claim, for users who may not read
/// volumes. A tenant can edit that copy, so only displays may rely on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// The node on which pods use the volume.
    pub owner: String,
    /// The controller's instructions.
    pub placement: Placement,
    /// The report of each node, by the node's name.
    pub reports: BTreeMap<String, Report>,
    /// Whether the volume has the annotation [`SURVEY`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_surveying: bool,
    /// The members of [`Self::nodes`] that are not ready, or cannot read their disk. The controller adds them
    /// for the commands, whose users may not read nodes.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub down: BTreeSet<String>,
    /// Whether the owner's Node has been deleted. The controller adds this as it does [`Self::down`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_owner_deleted: bool,
    /// The nodes that have not been ready since a restore of the cluster, and so may have any copy. The
    /// controller adds them as it does [`Self::down`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unsurveyed: BTreeSet<String>,
    /// Whether the volume lacks the annotation [`CREATED`], so that its first pod creates it empty.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unused: bool,
    /// The volume's place among those that have had its claim's name.
    pub succession: Option<Succession>,
    /// The volume's annotation [`GAPS`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
    /// The other places that have data of the claim. The controller adds them as it does [`Self::down`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub relatives: Vec<Relative>,
}

/// Data of a claim that cannot become its volume in place.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Relative {
    /// A healthy snapshot that was taken of the claim, or that the claim was cloned from. The text is its
    /// name.
    Snapshot(String),
    /// The backup that the claim was restored from, as `CLAIM` or `CLAIM@ID`.
    Backup(String),
    /// An earlier volume of the claim's name, which is retained or unknown to the cluster.
    Volume {
        /// The name of its PersistentVolume.
        name: String,
        /// The node that stores it.
        node: String,
    },
}

impl Status {
    /// Reads the annotations of a PersistentVolume. An invalid report counts as none, which permits no
    /// deletion, and its node writes it again. The API server refuses such a report from a node.
    pub fn from_annotations(
        owner: &str,
        annotations: &BTreeMap<String, String>,
    ) -> Result<Self, InvalidRecord> {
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
            is_surveying: annotations.contains_key(SURVEY),
            is_unused: !annotations.contains_key(CREATED),
            succession: Succession::from_annotations(annotations),
            gaps: decode(annotations, GAPS)?.unwrap_or_default(),
            ..Self::default()
        })
    }

    /// Whether another volume of the claim's name disputes this one. See [`Succession::is_later`].
    pub fn is_later_volume(&self, other: Option<Succession>) -> bool {
        Succession::is_later(other, self.succession, &self.gaps)
    }

    /// Whether no node could restore a backup of the volume now.
    pub fn is_stranded(&self) -> bool {
        self.placement.lacks_spare_node && self.down.contains(&self.owner)
    }

    /// Sets [`Self::down`] and [`Self::is_owner_deleted`]. `is_ready` returns `None` for a Node that does not
    /// exist.
    pub fn note_nodes(&mut self, is_ready: impl Fn(&str) -> Option<bool>) {
        let nodes = self.nodes().into_iter();
        let down = nodes.filter(|node| is_ready(node) != Some(true) || self.is_unreadable(node));
        self.down = down.map(String::from).collect();
        self.is_owner_deleted = is_ready(&self.owner).is_none();
    }

    /// Returns the nodes that have a part in the volume.
    pub fn nodes(&self) -> BTreeSet<&str> {
        let mut nodes = self.assigned_nodes();
        nodes.extend(self.placement.holders.iter().map(String::as_str));
        nodes
    }

    /// Returns [`Self::nodes`] without the nodes that only hold a copy.
    pub fn assigned_nodes(&self) -> BTreeSet<&str> {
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

    /// Returns the seal of a standby copy; `None` until its first update is complete.
    pub fn seal(&self, standby: &Standby) -> Option<Seal> {
        self.reports.get(&standby.node)?.sealed.get(&standby.id).copied()
    }

    /// Returns the complete standby copy with the newest data. Only the last one of the list is updated.
    pub fn newest_standby(&self) -> Option<(&Standby, Seal)> {
        let mut standbys = self.placement.standbys.iter().rev();
        standbys.find_map(|standby| Some((standby, self.seal(standby)?)))
    }

    /// Returns the copies that a node has reported, if its report lists them.
    pub fn copies(&self, node: &str) -> Option<&[HeldCopy]> {
        self.reports.get(node)?.copies.as_deref()
    }

    /// Whether a node's report lists its copies. A report of release 0.3.0 does not.
    pub fn reports_copies(&self, node: &str) -> bool {
        self.copies(node).is_some()
    }

    /// Whether a node's report is from before the latest [`Placement::survey`].
    pub fn is_stale(&self, node: &str) -> bool {
        self.reports_copies(node) && self.reports[node].survey != self.placement.survey
    }

    /// Whether a node has reported that it cannot read its disk.
    pub fn is_unreadable(&self, node: &str) -> bool {
        self.reports.get(node).is_some_and(|report| report.is_unreadable)
    }

    /// Whether the owner's report shows its disk as it is, as far as anyone can know. Only then may a copy be
    /// deleted in its favour.
    pub fn is_owner_current(&self) -> bool {
        !self.is_stale(&self.owner) && !self.is_unreadable(&self.owner)
    }

    /// Returns the lineage that the owner has reported for its volume, if it has one. The count of the latest
    /// timeline may lag.
    pub fn lineage(&self) -> Option<Lineage> {
        let Some(copies) = self.copies(&self.owner) else {
            return Some(Lineage::for_old_volume());
        };
        let volume = copies.iter().find(|copy| copy.kind == CopyKind::Volume)?;
        Some(volume.content.as_ref()?.lineage.clone())
    }

    /// Whether pods wait for the nodes to scan their copies after a restore. An owner that was down during
    /// the survey still has to scan its own.
    pub fn awaits_survey(&self) -> bool {
        let has_reported = self.reports.contains_key(&self.owner) && !self.is_stale(&self.owner);
        self.is_surveying || (self.placement.survey.is_some() && !has_reported)
    }

    /// Whether the owner has reported that pods and backups wait until a user has chosen among the copies.
    pub fn is_disputed(&self) -> bool {
        self.owner_report().is_some_and(|report| report.is_disputed) && !self.placement.is_replacing()
    }

    /// Returns the handover or fill that created the owner's volume.
    pub fn installed(&self) -> Option<Installed> {
        self.owner_report()?.installed
    }

    /// Returns the latest backup that succeeded.
    pub fn last_backup(&self) -> Option<&Backup> {
        self.owner_report()?.backup.as_ref()
    }

    /// Returns the owner's report, if it has made one.
    pub fn owner_report(&self) -> Option<&Report> {
        self.reports.get(&self.owner)
    }
}
