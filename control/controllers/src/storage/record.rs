//! Reads and writes the records on a provisioned PersistentVolume, for the provisioner, the placement
//! controller and the scheduler.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    LocalVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
    PersistentVolumeClaim, VolumeNodeAffinity,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use skiff_protocol::names::local_volume::{NODE_LABEL, PROVISIONER, VOLUME_DIR};
use skiff_protocol::volume::{
    Answer, BACKUP_KEEP, BackupOrder, INVENTORY, Id, InvalidSetting, MAX_PAUSE, MEMBER_PREFIX, OWNERSHIP,
    Origin, Orphan, Ownership, PLACEMENT, Placement, QUIESCE, REPORT_PREFIX, REQUEST, RETENTION_PAUSED,
    Request, SUCCESSION, SURVEY, Settings, Status, Succession, decode, encode,
};
use skiff_resources::local_volume::DRAIN;
use skiff_volume_plan::controller;

use super::volume::matching::{self, PROVISIONED_BY};
use crate::machinery::{Caches, Object};

/// Annotation of a PersistentVolume: its [`Notes`].
const NOTES: &str = "skiff.dev/placement-notes";
/// Finalizer of a PersistentVolume of which other nodes than the owner may have copies.
pub const COPIES_FINALIZER: &str = "skiff.dev/volume-copies";
const HOSTNAME: &str = "kubernetes.io/hostname";

type Annotations = BTreeMap<String, String>;

/// The controller's own state of a volume, which the next leader needs and no node reads.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Notes {
    /// The node that a clone is to reach before its first pod starts.
    pub destination: Option<String>,
    /// The group of the latest move. It outlasts the move, so that the other members see how the move ended.
    pub group: Option<Id>,
    /// When the owner last changed.
    pub switched: Option<Timestamp>,
    pub setback: Option<FailedHandover>,
    /// The fill of the latest recovery.
    pub recovery: Option<Id>,
    /// When the backup schedule was set.
    pub scheduled: Option<Timestamp>,
    /// The latest order that succeeded, with the time of its data.
    pub backed_up: Option<BackupOrder>,
    /// When the schedule of verifications was set.
    pub verify_scheduled: Option<Timestamp>,
    /// Whether the owner's `out-of-service` taint comes from a restored state.
    pub is_taint_stale: bool,
}

impl Notes {
    /// Clamps times in the future to `now`, so that a wrong clock does not lengthen a wait.
    pub fn limit_times(&mut self, now: Timestamp) {
        let setback = self.setback.as_mut().map(|setback| &mut setback.time);
        let times = [
            self.switched.as_mut(),
            self.scheduled.as_mut(),
            self.verify_scheduled.as_mut(),
            setback,
        ];
        times
            .into_iter()
            .flatten()
            .for_each(|time| *time = now.min(*time));
    }
}

/// The latest of a series of handovers that failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FailedHandover {
    pub count: u32,
    pub time: Timestamp,
    pub node: String,
}

/// Whether the built-in provisioner created the volume.
pub fn is_ours(volume: &PersistentVolume) -> bool {
    names_our_provisioner(volume.annotations())
}

fn names_our_provisioner(volume: &Annotations) -> bool {
    volume.get(PROVISIONED_BY).is_some_and(|name| name == PROVISIONER)
}

pub fn is_placed(volume: &PersistentVolume) -> bool {
    volume.annotations().contains_key(PLACEMENT)
}

/// Whether the volume's claim is gone, and its policy is `Delete`.
pub fn is_due(volume: &PersistentVolume) -> bool {
    // The phase lags when an administrator clears `claimRef` or reserves the volume for another claim.
    let had_claim = matching::claim_ref(volume).is_some_and(|claim| claim.uid.is_some());
    matching::volume_phase(volume) == "Released" && had_claim && matching::reclaim_policy(volume) == "Delete"
}

/// Returns the node that stores the volume.
pub fn owner(volume: &PersistentVolume) -> &str {
    volume.labels().get(NODE_LABEL).map_or("", String::as_str)
}

/// Returns the volume's placement, if it has a valid one. The placement controller logs an invalid one, and
/// neither it nor a node works on such a volume. See [`has_invalid_placement`].
pub fn placement(volume: &PersistentVolume) -> Option<Placement> {
    decode(volume.annotations(), PLACEMENT).ok()?
}

/// Whether the volume has a placement that cannot be read, and so may have any order.
pub fn has_invalid_placement(volume: &PersistentVolume) -> bool {
    is_placed(volume) && placement(volume).is_none()
}

/// Reads the notes among a volume's annotations.
///
/// Invalid notes are begun again, because lost backoffs and schedules do less harm than a volume without
/// backups. They may have said that a taint is stale, so a present taint starts no failover.
pub fn notes(annotations: &Annotations) -> Notes {
    match decode(annotations, NOTES) {
        Ok(notes) => notes.unwrap_or_default(),
        Err(error) => {
            tracing::debug!(
                error = skiff_support::chain(&error),
                "the notes of a volume are begun again"
            );
            Notes {
                is_taint_stale: true,
                ..Notes::default()
            }
        }
    }
}

/// Whether pods may be scheduled with the volume.
pub fn admits_pods(volume: &PersistentVolume) -> bool {
    !is_placed(volume)
        || (placement(volume).is_some_and(|placement| placement.admits_pods())
            && notes(volume.annotations()).destination.is_none())
}

/// Returns the volume that a clone or snapshot is still to be filled from.
pub fn fill_source(placement: &Placement) -> Option<&str> {
    match &placement.fill.as_ref()?.origin {
        Origin::Volume(name) => Some(name),
        Origin::Backup { .. } => None,
    }
}

/// Combines the claim's annotations with the class's parameters, which the provisioner has copied to the
/// volume.
pub fn settings(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    placement: &Placement,
) -> Result<Settings, InvalidSetting> {
    Settings::parse(&|key| {
        if key == BACKUP_KEEP && is_retention_paused(claim, volume) {
            return None;
        }
        let mut value = claim.annotations().get(key);
        // A clone's class must not override how the source's pods are paused.
        if fill_source(placement).is_none() || ![QUIESCE, MAX_PAUSE].contains(&key) {
            value = value.or(volume.annotations().get(key));
        }
        value.map(String::as_str)
    })
}

/// Returns the text of a claim's retention. `inherited` has the parameters of its class.
fn retention<'a>(claim: &'a Annotations, inherited: &'a Annotations) -> Option<&'a String> {
    let text = claim.get(BACKUP_KEEP).or(inherited.get(BACKUP_KEEP));
    text.filter(|text| !matches!(text.trim(), "" | "off"))
}

/// Whether the claim's retention is the one that a restore has brought back, and no user has confirmed since.
pub fn is_retention_paused(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    let paused = claim.annotations().get(RETENTION_PAUSED);
    paused.is_some() && paused == retention(claim.annotations(), volume.annotations())
}

/// Pauses the retention of a claim in a restored state, because a user may have changed it since. `inherited`
/// has the annotations of the claim's volume, or the parameters of its class.
pub fn pause_retention(claim: &mut Annotations, inherited: &Annotations) {
    if let Some(text) = retention(claim, inherited).cloned() {
        claim.insert(RETENTION_PAUSED.into(), text);
    }
}

/// Records a bound volume's place among those of its claim's name. The UID of the namespace `kube-system`
/// identifies the cluster.
pub fn stamp_succession(volume: &mut PersistentVolume, caches: &Caches) {
    let succession = || {
        let claim = matching::claim_ref(volume).filter(|claim| claim.uid.is_some())?;
        Some(Succession {
            cluster: Id::from_digest(Sha256::digest(caches.namespaces.get("", "kube-system")?.uid()).into()),
            revision: claim.resource_version.as_ref()?.parse().ok()?,
        })
    };
    if let Some(succession) = succession() {
        volume
            .annotations_mut()
            .insert(SUCCESSION.into(), succession.into());
    }
}

/// Records the namespace of a volume's claim, so that the volume's directories belong to that namespace and
/// not to its name. A volume whose claim is gone keeps its record.
pub fn stamp_ownership(volume: &mut PersistentVolume, caches: &Caches) {
    if let Some(claim) = matching::referenced_claim(caches, volume)
        && let Some(namespace) = caches.namespaces.get("", claim.namespace())
    {
        let ownership = Ownership::from_namespace(&serde_json::json!({"metadata": namespace.metadata}));
        volume
            .annotations_mut()
            .insert(OWNERSHIP.into(), encode(&ownership));
    }
}

/// Whether a directory disputes a volume of its claim's name, which has the records `status`.
pub fn is_disputed_by(volume: &PersistentVolume, status: &Status, orphan: &Orphan) -> bool {
    let ownership = Ownership::from_annotations(volume.annotations());
    orphan.disputes(status.succession, &status.gaps, ownership.as_ref())
}

/// Returns the names of the volumes in a node's inventory.
pub fn inventory(node: &Node) -> impl Iterator<Item = &str> {
    node.annotations()
        .get(INVENTORY)
        .into_iter()
        .flat_map(|names| names.split(' '))
}

/// Returns an ID that no volume has had.
pub fn new_id() -> Id {
    Id(rand::random())
}

/// Sets the owner label, the path and the node affinity. `None` if the node has no volume directory.
pub fn pin(volume: &mut PersistentVolume, node: &Node) -> Option<()> {
    let path = format!("{}/{}/data", node.annotations().get(VOLUME_DIR)?, volume.name());
    let hostname = node.labels().get(HOSTNAME).map_or(node.name(), String::as_str);
    let term = NodeSelectorTerm {
        match_expressions: Some(vec![NodeSelectorRequirement {
            key: HOSTNAME.into(),
            operator: "In".into(),
            values: Some(vec![hostname.into()]),
        }]),
        match_fields: None,
    };
    let spec = volume.spec.get_or_insert_default();
    spec.local = Some(LocalVolumeSource { path, fs_type: None });
    spec.node_affinity = Some(VolumeNodeAffinity {
        required: Some(NodeSelector {
            node_selector_terms: vec![term],
        }),
    });
    let labels = volume.metadata.labels.get_or_insert_default();
    labels.insert(NODE_LABEL.into(), node.name().into());
    Some(())
}

/// Writes the records and member labels, and drops the reports of other nodes. A volume that has never needed
/// any gets none.
pub fn store(volume: &mut PersistentVolume, status: &Status, notes: &Notes) {
    if !is_placed(volume) && status.placement == Placement::default() {
        return;
    }
    let nodes = status.nodes();
    let labels = volume.metadata.labels.get_or_insert_default();
    labels.retain(|key, _| !key.starts_with(MEMBER_PREFIX));
    labels.extend(
        nodes
            .iter()
            .map(|node| (format!("{MEMBER_PREFIX}{node}"), String::new())),
    );
    let annotations = volume.metadata.annotations.get_or_insert_default();
    annotations.retain(|key, _| {
        key.strip_prefix(REPORT_PREFIX)
            .is_none_or(|node| nodes.contains(node) && status.reports.contains_key(node))
    });
    annotations.insert(PLACEMENT.into(), encode(&status.placement));
    annotations.insert(NOTES.into(), encode(notes));
}

/// Withdraws the orders that were pending for a volume in a restored state, because they may have been
/// carried out or revoked since. Also starts a survey of the volume's copies. The arguments are the
/// annotations of the volume and of its claim, and whether the cluster has a backup repository, which then is
/// part of the survey.
pub fn withdraw_volume_orders(volume: &mut Annotations, claim: &Annotations, has_repository: bool) {
    // The controller carries out no invalid request, and leaves a volume with invalid records alone. So
    // neither has an order to withdraw.
    let request = decode::<Request>(claim, REQUEST).ok().flatten();
    let is_ours = names_our_provisioner(volume);
    if is_ours {
        volume.insert(SURVEY.into(), String::new());
    }
    let has_orders = volume.contains_key(PLACEMENT) || (is_ours && (request.is_some() || has_repository));
    if !has_orders {
        return;
    }
    let Ok(mut status) = Status::from_annotations("", volume) else {
        return;
    };
    let withdrawn = |request| Answer {
        request,
        is_success: false,
        message: "Withdrawn, because the control plane was restored".into(),
        data_time: None,
    };
    if let Some(handover) = controller::restore(&mut status, new_id()) {
        status.placement.answer = Some(withdrawn(handover.request));
    }
    volume.retain(|key, _| {
        key.strip_prefix(REPORT_PREFIX)
            .is_none_or(|node| status.reports.contains_key(node))
    });
    let mut placement = status.placement;
    if let Some(request) = request.filter(|request| placement.handled != Some(request.id)) {
        placement.handled = Some(request.id);
        placement.answer = Some(withdrawn(placement.handled));
    }
    let notes = Notes {
        destination: None,
        group: None,
        is_taint_stale: true,
        ..notes(volume)
    };
    volume.remove(DRAIN);
    volume.insert(PLACEMENT.into(), encode(&placement));
    volume.insert(NOTES.into(), encode(&notes));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_notes_do_not_make_a_restored_taint_count() {
        assert!(!notes(&Annotations::new()).is_taint_stale);
        assert!(notes(&Annotations::from([(NOTES.into(), "{".into())])).is_taint_stale);
    }
}
