//! The provisioner's decisions, as pure functions.

use k8s_openapi::api::{
    core::v1::{
        LocalVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
        PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
    },
    storage::v1::StorageClass,
};
use skiff_names::local_volume::{FINALIZER, NODE_LABEL, PROVISIONER, VOLUME_DIR};

use crate::{
    machinery::Object,
    storage::volume::matching::{self, PROVISIONED_BY, SELECTED_NODE, STORAGE_PROVISIONER},
};

const HOSTNAME: &str = "kubernetes.io/hostname";

/// Why a claim gets no volume.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Not a failure: the claim waits for its first pod.
    #[error("no node is selected yet")]
    NoNodeYet,
    #[error("{PROVISIONER} does not support {0}")]
    Unsupported(&'static str),
    #[error("the selected node {0:?} does not exist")]
    NodeGone(String),
    #[error("node {0:?} has no annotation {VOLUME_DIR}; upgrade its agent")]
    NoVolumeDir(String),
}

/// The next step for a provisioned volume.
#[derive(Debug, PartialEq, Eq)]
pub enum Reclaim {
    /// It is in use, retained, or its node is to delete the data.
    Wait,
    /// Delete the object, which tells its node to delete the data.
    Delete,
    /// Remove the finalizer: the object goes and the data stays.
    KeepData,
}

/// Whether this provisioner created the volume.
pub fn is_ours(volume: &PersistentVolume) -> bool {
    let provisioner = volume.annotations().get(PROVISIONED_BY);
    provisioner.is_some_and(|name| name == PROVISIONER)
}

/// Whether the binder has handed the claim to this provisioner.
pub fn is_requested(claim: &PersistentVolumeClaim, class: &StorageClass) -> bool {
    let provisioner = claim.annotations().get(STORAGE_PROVISIONER);
    class.provisioner == PROVISIONER
        && provisioner.is_some_and(|name| name == PROVISIONER)
        && !claim.is_terminating()
}

/// Returns the name of a claim's volume. It is derived from the UID, so a repeated attempt creates no second volume.
pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.uid())
}

/// Builds the volume for a claim. `node` is the selected node, if it exists.
pub fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
) -> Result<PersistentVolume, Refusal> {
    if let Some(feature) = unsupported(claim, class) {
        return Err(Refusal::Unsupported(feature));
    }
    let selected = claim.annotations().get(SELECTED_NODE).ok_or(Refusal::NoNodeYet)?;
    let node = node.ok_or_else(|| Refusal::NodeGone(selected.clone()))?;
    let dir = node.annotations().get(VOLUME_DIR);
    let dir = dir.ok_or_else(|| Refusal::NoVolumeDir(selected.clone()))?;
    let name = volume_name(claim);
    let wanted = claim.spec.clone().unwrap_or_default();
    let mut volume = PersistentVolume {
        spec: Some(PersistentVolumeSpec {
            access_modes: wanted.access_modes,
            capacity: wanted.resources.and_then(|resources| resources.requests),
            local: Some(LocalVolumeSource {
                path: format!("{dir}/{name}/data"),
                fs_type: None,
            }),
            node_affinity: Some(affinity(node.labels().get(HOSTNAME).unwrap_or(selected))),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone().or(Some("Delete".into())),
            storage_class_name: Some(class.name().into()),
            volume_mode: Some("Filesystem".into()),
            ..PersistentVolumeSpec::default()
        }),
        ..PersistentVolume::default()
    };
    volume = matching::reserve(&volume, claim);
    volume.metadata.name = Some(name);
    volume.metadata.labels = Some([(NODE_LABEL.into(), selected.clone())].into());
    volume.metadata.annotations = Some([(PROVISIONED_BY.into(), PROVISIONER.into())].into());
    volume.metadata.finalizers = Some(vec![FINALIZER.into()]);
    Ok(volume)
}

/// Names the first thing that the claim or its class asks for and a directory cannot give.
fn unsupported(claim: &PersistentVolumeClaim, class: &StorageClass) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    let features = [
        (
            !matching::waits_for_consumer(class),
            "volumeBindingMode Immediate; use WaitForFirstConsumer",
        ),
        (class.parameters.iter().flatten().next().is_some(), "parameters"),
        (
            class.mount_options.iter().flatten().next().is_some(),
            "mountOptions",
        ),
        (spec.volume_mode.as_deref() == Some("Block"), "volumeMode Block"),
        (spec.selector.is_some(), "claims with a selector"),
        (
            spec.data_source.is_some() || spec.data_source_ref.is_some(),
            "claims with a dataSource",
        ),
    ];
    features
        .into_iter()
        .find_map(|(is_used, name)| is_used.then_some(name))
}

fn affinity(hostname: &str) -> VolumeNodeAffinity {
    let term = NodeSelectorTerm {
        match_expressions: Some(vec![NodeSelectorRequirement {
            key: HOSTNAME.into(),
            operator: "In".into(),
            values: Some(vec![hostname.into()]),
        }]),
        match_fields: None,
    };
    VolumeNodeAffinity {
        required: Some(NodeSelector {
            node_selector_terms: vec![term],
        }),
    }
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
    let (mut new_volume, mut new_claim) = (volume.clone(), claim.clone());
    let capacity = &mut new_volume.spec.as_mut()?.capacity;
    if matching::capacity(volume) < requested {
        capacity.clone_from(&claim.spec.as_ref()?.resources.as_ref()?.requests);
    }
    new_claim.status.as_mut()?.capacity.clone_from(capacity);
    Some((new_volume, new_claim))
}

/// Explains a volume that a restore has retained, until its policy or its claim is changed.
pub fn restore_warning(volume: &PersistentVolume) -> Option<String> {
    let (claim, uid) = (
        matching::claim_ref(volume)?,
        volume.annotations().get(super::RETAINED_BY_RESTORE)?,
    );
    let policy = volume
        .spec
        .as_ref()?
        .persistent_volume_reclaim_policy
        .as_deref()?;
    let (namespace, name) = (claim.namespace.as_deref()?, claim.name.as_deref()?);
    (claim.uid.as_ref() == Some(uid) && policy == "Retain").then(|| {
        format!(
            "The volume of claim {namespace}/{name} was about to be deleted in the restored state, so its reclaim policy is now \
             Retain. To use the data once that claim is gone, remove spec.claimRef and create a claim with this volumeName. To \
             delete the data, set the policy to Delete"
        )
    })
}

/// Decides on a provisioned volume. Without its Node the data cannot be deleted, so the object does not wait for that.
pub fn reclaim(volume: &PersistentVolume, has_node: bool) -> Reclaim {
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    let phase = matching::volume_phase(volume);
    // The phase lags when an administrator clears `claimRef` or reserves the volume for another claim.
    let had_claim = matching::claim_ref(volume).is_some_and(|claim| claim.uid.is_some());
    let is_due = phase == "Released" && had_claim && policy == Some("Delete");
    if !volume.is_terminating() {
        return if is_due { Reclaim::Delete } else { Reclaim::Wait };
    }
    let is_held = volume
        .metadata
        .finalizers
        .iter()
        .flatten()
        .any(|name| name == FINALIZER);
    if !is_held || phase == "Bound" || (is_due && has_node) {
        Reclaim::Wait
    } else {
        Reclaim::KeepData
    }
}
