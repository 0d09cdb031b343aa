//! The provisioner's decisions, as pure functions.

use std::sync::Arc;

use k8s_openapi::api::{
    core::v1::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec},
    storage::v1::StorageClass,
};
use skiff_protocol::volume::{
    BACKUP_REPOSITORY, BACKUP_SCHEDULE, Fill, InvalidSetting, Origin, RESTORE_FROM, SETTING_KEYS, STANDBY,
    STANDBY_NODE, Status, VERIFY_SCHEDULE,
};
use skiff_resources::local_volume::{FINALIZER, PROVISIONER, VOLUME_DIR, backup_origin};

use crate::{
    machinery::{Caches, Object},
    storage::{
        record::{self, Notes, is_ours},
        snapshot::{self, SNAPSHOT_CONTENT, SOURCE_FINALIZER},
        volume::matching::{self, PROVISIONED_BY, SELECTED_NODE, STORAGE_PROVISIONER},
    },
};

/// Why a claim gets no volume.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The claim waits for its first pod, or for its source to be moved or filled. This is not a failure.
    #[error("no node is selected yet")]
    NoNodeYet,
    #[error("{PROVISIONER} does not support {0}")]
    Unsupported(&'static str),
    #[error("the selected node {0:?} does not exist")]
    NodeGone(String),
    #[error("node {0:?} has no annotation {VOLUME_DIR}; upgrade its agent")]
    OldAgent(String),
    #[error("the source {0} {1}")]
    Source(String, &'static str),
    #[error("{RESTORE_FROM} must be CLAIM or CLAIM@ID, on a claim without a dataSource")]
    InvalidRestore,
    #[error("{RESTORE_FROM} needs {BACKUP_REPOSITORY} on the claim or its class")]
    NoRepository,
    #[error("{PROVISIONER} does not support {0:?} among the parameters")]
    Parameter(String),
    #[error(transparent)]
    Setting(#[from] InvalidSetting),
    #[error("{0}, so it is unknown whether the claim's name had data before a restore; correct or remove it")]
    Record(String),
}

/// The next step for a provisioned volume.
#[derive(Debug, PartialEq, Eq)]
pub enum Reclaim {
    /// It is in use, retained, or its node is to delete the data.
    Wait,
    /// Delete the object, which tells its node to delete the data.
    Delete,
    /// Remove the finalizers: the object goes and the data stays.
    KeepData,
}

fn is_snapshot(claim: &PersistentVolumeClaim) -> bool {
    matching::asks_for_snapshot(claim) && source_name(claim).is_some()
}

/// Returns the name in a claim's data source, if that is a claim.
pub fn source_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    let source = claim.spec.as_ref()?.data_source.as_ref()?;
    (source.kind == "PersistentVolumeClaim" && source.api_group.as_deref().is_none_or(str::is_empty))
        .then_some(&source.name)
}

/// Describes a claim's data source for messages, if that is a claim or a VolumeSnapshot.
pub fn data_source(claim: &PersistentVolumeClaim) -> Option<String> {
    let snapshot = snapshot::source_name(claim).map(|name| format!("VolumeSnapshot {name:?}"));
    snapshot.or_else(|| source_name(claim).map(|name| format!("claim {name:?}")))
}

/// Whether a claim's data source is of a kind that a volume populator serves. As in Kubernetes'
/// external-provisioner, that is every kind but a claim and a VolumeSnapshot, whatever its group.
pub fn awaits_populator(claim: &PersistentVolumeClaim) -> bool {
    let Some(spec) = &claim.spec else { return false };
    let kind = spec.data_source.as_ref().map(|source| &source.kind);
    kind.or(spec.data_source_ref.as_ref().map(|source| &source.kind))
        .is_some_and(|kind| !matches!(kind.as_str(), "PersistentVolumeClaim" | "VolumeSnapshot"))
}

/// Whether a claim's data source exists, and has its data in a volume of this provisioner.
pub fn has_local_source(caches: &Caches, claim: &PersistentVolumeClaim) -> bool {
    if let Some(name) = snapshot::source_name(claim) {
        let snapshot = caches.snapshots.get(claim.namespace(), name);
        let content = snapshot.and_then(|snapshot| caches.snapshot_contents.get_key(&snapshot.content_key()));
        return content.is_some_and(|content| content.is_ours());
    }
    let source = source_name(claim).and_then(|name| caches.claims.get(claim.namespace(), name));
    let volume = source.and_then(|source| caches.volumes.get("", matching::volume_name(&source)));
    volume.is_some_and(|volume| is_ours(&volume))
}

/// Returns the volume of a claim that is to be copied, or a clause that says why it cannot be.
pub fn source_volume(
    caches: &Caches,
    namespace: &str,
    name: &str,
) -> Result<Arc<PersistentVolume>, &'static str> {
    let source = caches.claims.get(namespace, name).ok_or("does not exist")?;
    let is_leaving = source.is_terminating() && !source.has_finalizer(SOURCE_FINALIZER);
    // Any tenant can write a `volumeName`; only the volume's `claimRef` shows whose data it is.
    let volume = caches.volumes.get("", matching::volume_name(&source));
    match volume
        .filter(|volume| matching::claim_ref(volume).is_some_and(|bound| bound.uid == source.metadata.uid))
    {
        None => Err("is not bound"),
        Some(volume) if is_leaving || volume.is_terminating() => Err("is being deleted"),
        Some(volume) if !is_ours(&volume) => Err("has a volume of another provisioner"),
        Some(volume) => Ok(volume),
    }
}

/// Returns the volume that a clone or snapshot starts from.
pub fn source(
    claim: &PersistentVolumeClaim,
    caches: &Caches,
) -> Result<Option<Arc<PersistentVolume>>, Refusal> {
    let volume = match (source_name(claim), snapshot::source_name(claim)) {
        (Some(name), _) => source_volume(caches, claim.namespace(), name),
        (_, Some(name)) => snapshot::restorable(caches, claim.namespace(), name),
        _ => return Ok(None),
    };
    let refuse = |why| Refusal::Source(data_source(claim).unwrap_or_default(), why);
    match volume.map_err(refuse)? {
        volume if matching::requested(claim) < matching::capacity(&volume) => {
            Err(refuse("is larger than this claim"))
        }
        volume if !record::admits_pods(&volume) => Err(Refusal::NoNodeYet),
        volume => Ok(Some(volume)),
    }
}

/// Returns the name of the source volume from which `volume` has yet to be filled.
pub fn needed_source(volume: &PersistentVolume) -> Option<String> {
    if matching::is_released(volume) {
        return None;
    }
    record::fill_source(&record::placement(volume)?).map(String::from)
}

/// Whether `clone` may have yet to be filled from `source`. With an invalid placement, it may need any other
/// volume of its namespace.
pub fn may_need(clone: &PersistentVolume, source: &PersistentVolume) -> bool {
    let [own, other] = [clone, source].map(|volume| matching::claim_ref(volume)?.namespace.as_deref());
    let is_unknown = own == other
        && clone.name() != source.name()
        && !matching::is_released(clone)
        && record::has_invalid_placement(clone);
    is_unknown || needed_source(clone).as_deref() == Some(source.name())
}

/// Whether the binder has handed the claim to this provisioner. A snapshot does not wait for that.
pub fn is_requested(claim: &PersistentVolumeClaim, class: &StorageClass) -> bool {
    let provisioner = claim.annotations().get(STORAGE_PROVISIONER);
    class.provisioner == PROVISIONER
        && (is_snapshot(claim) || provisioner.is_some_and(|name| name == PROVISIONER))
        && !claim.is_terminating()
}

/// Returns the name of a claim's volume. It is derived from the UID, so a repeated attempt creates no second
/// volume.
pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.uid())
}

/// Returns the name of the volume that a claim is bound to, or else of the one that it would be given.
pub fn volume_of(claim: &PersistentVolumeClaim) -> String {
    match matching::volume_name(claim) {
        "" => volume_name(claim),
        bound => bound.into(),
    }
}

/// Builds the volume for a claim. `node` is the Node that [`node_name`] names, if it exists.
pub fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    source: Option<&PersistentVolume>,
    node: Option<&Node>,
) -> Result<PersistentVolume, Refusal> {
    if let Some(feature) = unsupported(claim, class) {
        return Err(Refusal::Unsupported(feature));
    }
    if let Some((key, _)) = class
        .parameters
        .iter()
        .flatten()
        .find(|(key, _)| !SETTING_KEYS.contains(&key.as_str()))
    {
        return Err(Refusal::Parameter(key.clone()));
    }
    let selected = node_name(claim, source).ok_or(Refusal::NoNodeYet)?;
    let node = node.ok_or_else(|| match data_source(claim) {
        Some(source) => Refusal::Source(source, "is on a node that does not exist"),
        None => Refusal::NodeGone(selected.into()),
    })?;
    let wanted = claim.spec.clone().unwrap_or_default();
    let mut volume = PersistentVolume {
        spec: Some(PersistentVolumeSpec {
            access_modes: wanted.access_modes,
            capacity: wanted.resources.and_then(|resources| resources.requests),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone().or(Some("Delete".into())),
            storage_class_name: Some(class.name().into()),
            volume_mode: Some("Filesystem".into()),
            ..PersistentVolumeSpec::default()
        }),
        ..PersistentVolume::default()
    };
    volume = matching::reserve(&volume, claim);
    volume.metadata.name = Some(volume_name(claim));
    record::pin(&mut volume, node).ok_or_else(|| Refusal::OldAgent(selected.into()))?;
    // The volume keeps the parameters, so that its backups do not end with its class.
    let mut annotations = class.parameters.clone().unwrap_or_default();
    annotations.retain(|key, _| {
        !is_snapshot(claim)
            || ![STANDBY, STANDBY_NODE, BACKUP_SCHEDULE, VERIFY_SCHEDULE].contains(&key.as_str())
    });
    annotations.insert(PROVISIONED_BY.into(), PROVISIONER.into());
    volume.metadata.annotations = Some(annotations);
    volume.metadata.finalizers = Some(vec![FINALIZER.into()]);
    place(&mut volume, claim, source, node)?;
    Ok(volume)
}

/// Returns the node on which a claim's volume is created.
pub fn node_name<'a>(
    claim: &'a PersistentVolumeClaim,
    source: Option<&'a PersistentVolume>,
) -> Option<&'a str> {
    source
        .map(record::owner)
        .or(claim.annotations().get(SELECTED_NODE).map(String::as_str))
}

/// Gives a new volume its placement, so that no pod ever sees it without its content.
fn place(
    volume: &mut PersistentVolume,
    claim: &PersistentVolumeClaim,
    source: Option<&PersistentVolume>,
    node: &Node,
) -> Result<(), Refusal> {
    let restore = claim.annotations().get(RESTORE_FROM);
    let origin = match restore {
        Some(_) if source.is_some() => return Err(Refusal::InvalidRestore),
        Some(text) => Some(backup_origin(text).ok_or(Refusal::InvalidRestore)?),
        None => source.map(|source| Origin::Volume(source.name().into())),
    };
    let mut status = Status {
        owner: node.name().into(),
        ..Status::default()
    };
    let placement = &mut status.placement;
    placement.fill = origin.map(|origin| Fill {
        id: record::new_id(),
        origin,
        replaces: false,
    });
    placement.is_snapshot = is_snapshot(claim);
    placement.settings = record::settings(claim, volume, placement)?;
    if restore.is_some() && placement.settings.backup_repository.is_none() {
        return Err(Refusal::NoRepository);
    }
    let destination = claim
        .annotations()
        .get(SELECTED_NODE)
        .filter(|selected| *selected != node.name())
        .cloned();
    record::store(
        volume,
        &status,
        &Notes {
            destination,
            ..Notes::default()
        },
    );
    Ok(())
}

/// Names the first thing that the claim or its class asks for and a directory cannot give.
fn unsupported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    let features = [
        (
            !matching::waits_for_consumer(class),
            "volumeBindingMode Immediate; use WaitForFirstConsumer",
        ),
        (
            class.mount_options.iter().flatten().next().is_some(),
            "mountOptions",
        ),
        (spec.volume_mode.as_deref() == Some("Block"), "volumeMode Block"),
        (spec.selector.is_some(), "claims with a selector"),
        (
            (spec.data_source.is_some() || spec.data_source_ref.is_some()) && data_source(claim).is_none(),
            "a dataSource other than a claim or a VolumeSnapshot",
        ),
    ];
    features
        .into_iter()
        .find_map(|(is_used, name)| is_used.then_some(name))
}

/// Returns the volume and the claim after expansion, if the claim requests more than its status shows.
pub fn expand(
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Option<(PersistentVolume, PersistentVolumeClaim)> {
    let is_bound = matching::claim_phase(claim) == "Bound" && matching::is_reserved_for(volume, claim);
    let requested = matching::requested(claim);
    let shown = matching::storage(claim.status.as_ref()?.capacity.as_ref());
    if !is_ours(volume) || !is_bound || requested <= shown {
        return None;
    }
    let mut new_volume = volume.clone();
    let mut new_claim = claim.clone();
    let capacity = &mut new_volume.spec.as_mut()?.capacity;
    if matching::capacity(volume) < requested {
        capacity.clone_from(&claim.spec.as_ref()?.resources.as_ref()?.requests);
    }
    new_claim.status.as_mut()?.capacity.clone_from(capacity);
    Some((new_volume, new_claim))
}

/// Returns the warning for a volume that a restore has retained, until its policy or its claim is changed.
pub fn restore_warning(volume: &PersistentVolume) -> Option<String> {
    let claim = matching::claim_ref(volume)?;
    let uid = volume.annotations().get(super::RETAINED_BY_RESTORE)?;
    let key = matching::claim_key(volume)?;
    (claim.uid.as_ref() == Some(uid) && matching::reclaim_policy(volume) == "Retain").then(|| {
        format!(
            "The volume of claim {key} was about to be deleted in the restored state, or may have been retained \
             since, so its reclaim policy is now Retain. To use the data once that claim is gone, remove spec.claimRef and create a \
             claim with this volumeName. To delete the data, set the policy to Delete"
        )
    })
}

/// Decides how to reclaim a provisioned volume. Without its Node the data cannot be deleted, so the object
/// does not wait for that.
pub fn reclaim(volume: &PersistentVolume, has_node: bool) -> Reclaim {
    let phase = matching::volume_phase(volume);
    let is_due = record::is_due(volume);
    if !volume.is_terminating() {
        let is_held = volume.annotations().contains_key(SNAPSHOT_CONTENT);
        return if is_due && !is_held {
            Reclaim::Delete
        } else {
            Reclaim::Wait
        };
    }
    if !volume.has_finalizer(FINALIZER) || phase == "Bound" || (is_due && has_node) {
        Reclaim::Wait
    } else {
        Reclaim::KeepData
    }
}
