//! Pure rules about claims and volumes, shared by the binder, the scheduler and provisioners.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use k8s_openapi::{
    Resource as _,
    api::{
        core::v1::{
            ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimTemplate, Pod,
        },
        storage::v1::StorageClass,
    },
    apimachinery::pkg::api::resource,
};
use skiff_objects::{PodFacts as _, ephemeral_claim_name};
use skiff_protocol::names::class_alias::ANNOTATION as ALIAS_MARK;
use skiff_resources::{class_alias, kinds::persistent_volume::CLASS_ANNOTATION, quantity::Quantity};
pub use skiff_volume_plan::summary::{SELECTED_NODE, STORAGE_PROVISIONER};

use crate::{
    machinery::{Caches, Key, Object, selector},
    storage::record::is_ours,
};

/// [`STORAGE_PROVISIONER`] as older provisioners spell it.
pub const BETA_STORAGE_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// Annotation of a volume: the provisioner that created it, and that deletes it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// Annotation of a claim that has been bound.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Annotation of a claim or volume whose reference to the other was set by a controller, not by its user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";

/// Returns a claim's StorageClass name, or an empty string.
pub fn claim_class(claim: &PersistentVolumeClaim) -> &str {
    let field = claim.spec.as_ref().and_then(|s| s.storage_class_name.as_ref());
    let class = claim.annotations().get(CLASS_ANNOTATION).or(field);
    class.map_or("", String::as_str)
}

/// Returns a volume's StorageClass name, or an empty string.
pub fn volume_class(volume: &PersistentVolume) -> &str {
    let field = volume.spec.as_ref().and_then(|s| s.storage_class_name.as_ref());
    let class = volume.annotations().get(CLASS_ANNOTATION).or(field);
    class.map_or("", String::as_str)
}

/// A cached StorageClass, in the form that the functions of [`class_alias`] take.
pub struct CachedClass(Arc<StorageClass>);

impl class_alias::Class for CachedClass {
    fn fields(&self) -> class_alias::Fields<'_> {
        class_alias::Fields {
            name: self.0.name(),
            provisioner: &self.0.provisioner,
            mark: self.0.annotations().get(ALIAS_MARK).map(String::as_str),
        }
    }
}

/// Returns all StorageClasses, for the functions of [`class_alias`].
pub fn classes(caches: &Caches) -> Vec<CachedClass> {
    caches
        .storage_classes
        .all()
        .into_iter()
        .map(CachedClass)
        .collect()
}

/// Returns the StorageClass of this name, or the one that stands in for it. The result has the name `name`.
pub fn class_named(caches: &Caches, name: &str) -> Option<Arc<StorageClass>> {
    if let Some(class) = caches.storage_classes.get("", name) {
        return Some(class);
    }
    let mut class = StorageClass::clone(&class_alias::resolve(name, &classes(caches))?.0);
    class.metadata.name = Some(name.into());
    Some(Arc::new(class))
}

/// Returns the class that holds an existing volume of the built-in provisioner.
pub fn class_holding(caches: &Caches, volume: &PersistentVolume) -> Option<Arc<StorageClass>> {
    class_alias::holder(volume_class(volume), &classes(caches)).map(|class| Arc::clone(&class.0))
}

/// Whether the class's binding mode is `WaitForFirstConsumer`. A claim whose class does not exist binds
/// immediately.
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Returns a claim's `spec.volumeName`, or an empty string.
pub fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    let name = claim.spec.as_ref().and_then(|s| s.volume_name.as_deref());
    name.unwrap_or_default()
}

/// Whether the binder has bound the claim. Its `status.phase` may still be one write behind.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    !volume_name(claim).is_empty() && claim.annotations().contains_key(BIND_COMPLETED)
}

/// Returns a claim's `status.phase`, or an empty string.
pub fn claim_phase(claim: &PersistentVolumeClaim) -> &str {
    let phase = claim.status.as_ref().and_then(|s| s.phase.as_deref());
    phase.unwrap_or_default()
}

/// Returns a volume's `status.phase`, or an empty string.
pub fn volume_phase(volume: &PersistentVolume) -> &str {
    let phase = volume.status.as_ref().and_then(|s| s.phase.as_deref());
    phase.unwrap_or_default()
}

/// Whether the volume's phase says that its claim is gone. Do not reserve it before the phase changes: its
/// provisioner could delete it.
pub fn is_released(volume: &PersistentVolume) -> bool {
    matches!(volume_phase(volume), "Released" | "Failed")
}

/// Returns the `storage` entry of a resource list, or zero. The API server stores only valid quantities.
pub fn storage(list: Option<&BTreeMap<String, resource::Quantity>>) -> Quantity {
    let amount = list.and_then(|list| list.get("storage")?.0.parse().ok());
    amount.unwrap_or(Quantity::ZERO)
}

/// Returns the size that a claim requests.
pub fn requested(claim: &PersistentVolumeClaim) -> Quantity {
    let resources = claim.spec.as_ref().and_then(|s| s.resources.as_ref());
    storage(resources.and_then(|r| r.requests.as_ref()))
}

/// Returns the size of a volume.
pub fn capacity(volume: &PersistentVolume) -> Quantity {
    storage(volume.spec.as_ref().and_then(|s| s.capacity.as_ref()))
}

pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Returns the key of the claim in a volume's `claimRef`.
pub fn claim_key(volume: &PersistentVolume) -> Option<Key> {
    let reference = claim_ref(volume)?;
    let namespace = reference.namespace.as_deref().filter(|n| !n.is_empty())?;
    Some(Key::new(namespace, reference.name.as_deref()?))
}

/// Returns the claim that has the name and the UID in a volume's `claimRef`.
pub fn referenced_claim(caches: &Caches, volume: &PersistentVolume) -> Option<Arc<PersistentVolumeClaim>> {
    let claim = caches.claims.get_key(&claim_key(volume)?)?;
    (claim.metadata.uid == claim_ref(volume)?.uid).then_some(claim)
}

/// Returns a volume's reclaim policy.
pub fn reclaim_policy(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    let policy = spec.and_then(|s| s.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or("Retain")
}

/// Whether the volume's `claimRef` names this claim. A reference without a UID matches any claim of that
/// name.
pub fn is_reserved_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim_ref(volume).is_some_and(|reference| {
        let uid = reference.uid.as_deref().unwrap_or_default();
        reference.name == claim.metadata.name
            && reference.namespace == claim.metadata.namespace
            && (uid.is_empty() || uid == claim.uid())
    })
}

/// Returns the volume with its `claimRef` set to the claim. Writing it pre-binds the volume, and the binder
/// completes the binding.
pub fn reserve(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> PersistentVolume {
    let mut new = volume.clone();
    if !is_reserved_for(volume, claim) {
        let annotations = new.metadata.annotations.get_or_insert_default();
        annotations.insert(BOUND_BY_CONTROLLER.into(), "yes".into());
    } else if claim_ref(volume).is_some_and(|reference| reference.uid == claim.metadata.uid) {
        return new;
    }
    new.spec.get_or_insert_default().claim_ref = Some(ObjectReference {
        api_version: Some(PersistentVolumeClaim::API_VERSION.into()),
        kind: Some(PersistentVolumeClaim::KIND.into()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        resource_version: claim.metadata.resource_version.clone(),
        field_path: None,
    });
    new
}

/// The reason why a volume cannot serve a claim, with the text of Kubernetes' `VolumeMismatch` event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mismatch {
    /// The volume with this name is being deleted.
    #[error("the volume is marked for deletion {0:?}")]
    Terminating(String),
    /// The volume is smaller than the request.
    #[error("requested PV is too small")]
    Size,
    /// The VolumeAttributesClasses differ.
    #[error("volumeAttributesClassName does not match")]
    AttributesClass,
    /// One is `Block`, the other `Filesystem`.
    #[error("incompatible volumeMode")]
    VolumeMode,
    /// The volume lacks an access mode of the claim.
    #[error("incompatible accessMode")]
    AccessMode,
    /// The StorageClasses differ.
    #[error("storageClassName does not match")]
    Class,
}

/// Checks that a volume can serve a claim. It ignores the claim's selector and the volume's `claimRef` and
/// node affinity.
pub fn check_fit(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), Mismatch> {
    let has = volume.spec.as_ref();
    let wants = claim.spec.as_ref();
    let attributes = [
        has.and_then(|s| s.volume_attributes_class_name.as_deref()),
        wants.and_then(|s| s.volume_attributes_class_name.as_deref()),
    ];
    let modes = [
        has.and_then(|s| s.volume_mode.as_deref()),
        wants.and_then(|s| s.volume_mode.as_deref()),
    ];
    // Only a CSI volume can have attributes. The built-in provisioner serves the claim all the same, and the
    // binder reports that they do not apply.
    let is_made_for_claim = is_reserved_for(volume, claim) && is_ours(volume);
    let mut wanted_access = wants.iter().flat_map(|s| s.access_modes.iter().flatten());
    if volume.is_terminating() {
        Err(Mismatch::Terminating(volume.name().to_owned()))
    } else if capacity(volume) < requested(claim) {
        Err(Mismatch::Size)
    } else if attributes[0].unwrap_or_default() != attributes[1].unwrap_or_default() && !is_made_for_claim {
        Err(Mismatch::AttributesClass)
    } else if modes[0].unwrap_or("Filesystem") != modes[1].unwrap_or("Filesystem") {
        Err(Mismatch::VolumeMode)
    } else if !wanted_access.all(|mode| access_modes(volume).contains(mode)) {
        Err(Mismatch::AccessMode)
    } else if volume_class(volume) != claim_class(claim) {
        // Last, because `reserved_match` accepts this mismatch alone.
        Err(Mismatch::Class)
    } else {
        Ok(())
    }
}

fn access_modes(volume: &PersistentVolume) -> &[String] {
    let modes = volume.spec.as_ref().and_then(|s| s.access_modes.as_deref());
    modes.unwrap_or_default()
}

/// Finds a volume that is reserved for the claim and can serve it. A reservation overrides class and
/// selector.
pub fn reserved_match<'a>(
    claim: &PersistentVolumeClaim,
    volumes: &'a [Arc<PersistentVolume>],
) -> Option<&'a Arc<PersistentVolume>> {
    let mut reserved = volumes.iter().filter(|volume| is_reserved_for(volume, claim));
    reserved.find(|volume| matches!(check_fit(volume, claim), Ok(()) | Err(Mismatch::Class)))
}

/// Finds the best volume for a claim among those that `usable` accepts (the scheduler checks node affinity
/// there).
///
/// A [reserved](reserved_match) volume is the only candidate. Otherwise the unclaimed volume with the fewest
/// access modes wins, then the smallest.
pub fn best_match<'a>(
    claim: &PersistentVolumeClaim,
    volumes: &'a [Arc<PersistentVolume>],
    usable: impl Fn(&PersistentVolume) -> bool,
) -> Option<&'a Arc<PersistentVolume>> {
    if let Some(volume) = reserved_match(claim, volumes) {
        return usable(volume).then_some(volume);
    }
    // No existing volume has the content that a snapshot or a restore asks for.
    if asks_for_snapshot(claim) || is_restore(claim) {
        return None;
    }
    let wanted = claim.spec.as_ref().and_then(|s| s.selector.as_ref());
    volumes
        .iter()
        .filter(|volume| claim_ref(volume).is_none() && !is_released(volume))
        .filter(|volume| wanted.is_none_or(|wanted| selector::matches(wanted, volume.labels())))
        .filter(|volume| check_fit(volume, claim).is_ok() && usable(volume))
        .min_by_key(|volume| (access_modes(volume).len(), capacity(volume)))
}

/// A claim that a pod mounts.
pub struct PodClaim<'a> {
    /// Name of the claim, in the pod's namespace.
    pub name: Cow<'a, str>,
    /// Template of a generic ephemeral volume. The pod may use such a claim only if it
    /// [controls](is_controlled_by) it.
    pub template: Option<&'a PersistentVolumeClaimTemplate>,
}

/// Lists the claims of a pod's volumes, including generic ephemeral ones.
pub fn pod_claims(pod: &Pod) -> impl Iterator<Item = PodClaim<'_>> {
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    volumes.filter_map(|volume| match &volume.persistent_volume_claim {
        Some(source) => Some(PodClaim {
            name: source.claim_name.as_str().into(),
            template: None,
        }),
        None => Some(PodClaim {
            template: Some(volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?),
            name: ephemeral_claim_name(pod.name(), &volume.name).into(),
        }),
    })
}

/// Whether the claim was created for this pod's generic ephemeral volume.
pub fn is_controlled_by(claim: &PersistentVolumeClaim, pod: &Pod) -> bool {
    claim.controller().is_some_and(|owner| owner.uid == pod.uid())
}

/// Whether the pod mounts the claim.
pub fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    pod.namespace() == claim.namespace()
        && pod_claims(pod).any(|used| {
            used.name == claim.name() && (used.template.is_none() || is_controlled_by(claim, pod))
        })
}

pub fn claim_keys(pod: &Pod) -> Vec<Key> {
    Vec::from_iter(pod.claim_names().map(|name| Key::new(pod.namespace(), name)))
}

/// Whether the claim is to start from a backup.
pub fn is_restore(claim: &PersistentVolumeClaim) -> bool {
    claim
        .annotations()
        .contains_key(skiff_protocol::volume::RESTORE_FROM)
}

pub fn asks_for_snapshot(claim: &PersistentVolumeClaim) -> bool {
    let value = claim.annotations().get(skiff_protocol::volume::SNAPSHOT);
    value.is_some_and(|value| value == "true")
}

/// Whether a claim is deleted with its pod, as that of a generic ephemeral volume is.
pub fn is_ephemeral(claim: &PersistentVolumeClaim) -> bool {
    claim.controller().is_some_and(|owner| owner.kind == "Pod")
}
