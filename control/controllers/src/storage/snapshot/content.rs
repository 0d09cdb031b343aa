//! Takes, keeps and deletes the data of a VolumeSnapshotContent.
//!
//! A content orders its data with a snapshot claim of its own name. Once that claim's volume is filled, the
//! content records the volume's name as its handle, and from then on trusts only the volume, which no tenant
//! can write.
//!
//! Each step is derived from the stored objects, so a new leader continues after any of them. The claim has
//! no owner reference, because the garbage collector would ignore the policy `Retain`.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, TypedLocalObjectReference,
    VolumeResourceRequirements,
};
use skiff_protocol::{
    names::local_volume::PROVISIONER,
    volume::{SNAPSHOT, Status, Task},
};
use skiff_resources::class_alias::name_for_copy;
use skiff_support::chain;
use skiff_volume_plan::{
    inventory::{Inventory, Sight, State},
    summary::failures,
};

use super::{
    SNAPSHOT_CONTENT, VolumeSnapshot, VolumeSnapshotContent, contents_of, kinds::ContentStatus,
    pending_restores, problem::Problem, with_finalizer, without_finalizer,
};
use crate::{
    DeleteOptions,
    machinery::{Caches, Client, Error, Object, Outcome},
    storage::{
        localvolume::{self, RETAINED_BY_RESTORE},
        record,
        volume::matching,
    },
};

/// The finalizer of a content. Upstream's controller adds the same one, and leaves its removal to the driver.
pub const FINALIZER: &str = "snapshot.storage.kubernetes.io/volumesnapshotcontent-bound-protection";
/// Annotation of a snapshot claim: the UID of the content that created it.
/// A tenant can create a claim of the same name, so one without this UID is neither used nor deleted.
const CREATION_ID: &str = "skiff.dev/creation-id";
/// The period at which a content without a volume is checked.
const RETRY: Duration = Duration::from_secs(10);

pub async fn reconcile(client: &Client, content: &VolumeSnapshotContent) -> Outcome {
    let caches = &client.caches;
    if is_due(caches, content) {
        return finalize(client, content).await.map(|()| None);
    }
    if client
        .patch(content, &with_finalizer(content, FINALIZER), "")
        .await?
        .is_some()
    {
        return Ok(None);
    }
    let Some(name) = volume_name(caches, content) else {
        return order(client, content).await;
    };
    let volume = volume(caches, content, &name);
    if let (Ok(volume), Some(_)) = (&volume, content.handle())
        && client
            .patch(&**volume, &with_hold(caches, content, volume), "")
            .await?
            .is_some()
    {
        return Ok(None);
    }
    report(
        client,
        content,
        volume.and_then(|volume| status(caches, content, &volume)),
    )
    .await?;
    Ok(None)
}

/// Returns the content's snapshot, unless that is deleted and no claim waits for its data.
fn user(caches: &Caches, content: &VolumeSnapshotContent) -> Option<Arc<VolumeSnapshot>> {
    let snapshot = caches.snapshots.get_key(&content.snapshot_key())?;
    let is_needed = !snapshot.is_terminating() || !pending_restores(caches, &snapshot).is_empty();
    (content.is_bound_to(&snapshot) && is_needed).then_some(snapshot)
}

fn is_due(caches: &Caches, content: &VolumeSnapshotContent) -> bool {
    content.is_terminating() && user(caches, content).is_none()
}

/// Returns the claim that the content has created, as long as the content has no handle.
fn ordered_claim(caches: &Caches, content: &VolumeSnapshotContent) -> Option<Arc<PersistentVolumeClaim>> {
    let claim = caches
        .claims
        .get(&content.snapshot_key().namespace, content.name())?;
    let is_ours = claim.annotations().get(CREATION_ID) == content.metadata.uid.as_ref();
    (is_ours && content.handle().is_none()).then_some(claim)
}

pub fn volume_name(caches: &Caches, content: &VolumeSnapshotContent) -> Option<String> {
    let ordered = ordered_claim(caches, content).map(|claim| localvolume::volume_name(&claim));
    ordered
        .filter(|name| caches.volumes.get("", name).is_some())
        .or(content.handle().map(String::from))
}

/// Returns a volume if the content may restore and delete it.
pub fn volume(
    caches: &Caches,
    content: &VolumeSnapshotContent,
    name: &str,
) -> Result<Arc<PersistentVolume>, Problem> {
    let refuse = |why| Err(Problem::Volume(name.into(), why));
    let Some(volume) = caches
        .volumes
        .get("", name)
        .filter(|volume| !volume.is_terminating())
    else {
        return refuse("does not exist, or is being deleted");
    };
    if !record::is_ours(&volume) || !record::placement(&volume).is_some_and(|placement| placement.is_snapshot)
    {
        return refuse("is not the volume of a snapshot claim");
    }
    if matching::claim_ref(&volume)
        .is_none_or(|claim| claim.namespace != content.spec.volume_snapshot_ref.namespace)
    {
        return refuse("belongs to another namespace");
    }
    Ok(volume)
}

pub fn has_our_class(caches: &Caches, claim: &PersistentVolumeClaim) -> bool {
    matching::class_named(caches, matching::claim_class(claim))
        .is_some_and(|class| class.provisioner == PROVISIONER)
}

/// Creates the snapshot claim of a content that has no volume yet.
async fn order(client: &Client, content: &VolumeSnapshotContent) -> Outcome {
    let caches = &client.caches;
    let source =
        user(caches, content).and_then(|snapshot| snapshot.spec.source.persistent_volume_claim_name.clone());
    let Some(source) = source else { return Ok(None) };
    match (
        ordered_claim(caches, content),
        new_claim(caches, content, &source),
    ) {
        (Some(claim), Ok(wanted)) if matching::requested(&claim) >= matching::requested(&wanted) => {}
        // The source has grown or is gone. The empty claim would wait forever, or copy a later claim of the
        // same name.
        (Some(claim), _) => client.delete(&*claim, DeleteOptions::default()).await?,
        (None, Err(problem)) => report(client, content, Err(problem)).await?,
        (None, Ok(wanted)) if caches.claims.get_key(&wanted.key()).is_some() => {
            report(client, content, Err(Problem::NameTaken(wanted.name().into()))).await?;
        }
        (None, Ok(wanted)) => {
            // A webhook's message may differ each time, and each write of it causes another attempt. So a
            // recent error stays.
            let reported = content
                .status
                .error
                .as_ref()
                .and_then(|error| error.time.as_ref());
            let is_recent =
                reported.is_some_and(|time| client.now().duration_since(time.0).unsigned_abs() < RETRY);
            if let Err(error) = client.create(&wanted).await
                && !is_recent
            {
                let why = error
                    .api()
                    .map_or_else(|| chain(&error), |error| error.message.clone());
                report(client, content, Err(Problem::ClaimRefused(why))).await?;
            }
        }
    }
    Ok(Some(RETRY))
}

fn new_claim(
    caches: &Caches,
    content: &VolumeSnapshotContent,
    source: &str,
) -> Result<PersistentVolumeClaim, Problem> {
    let namespace = content.snapshot_key().namespace;
    let refuse = |why| Problem::Source(source.into(), why);
    let volume = localvolume::source_volume(caches, &namespace, source).map_err(refuse)?;
    if volume.metadata.name != content.spec.source.volume_handle {
        return Err(refuse("was replaced before the snapshot was taken"));
    }
    let classes = matching::classes(caches);
    let class = name_for_copy(matching::volume_class(&volume), &classes)
        .ok_or_else(|| refuse("has a StorageClass that no longer exists"))?;
    let spec = volume.spec.clone().unwrap_or_default();
    let mut claim = PersistentVolumeClaim::default();
    claim.metadata.namespace = Some(namespace);
    claim.metadata.name = Some(content.name().into());
    claim.annotations_mut().insert(SNAPSHOT.into(), "true".into());
    claim
        .annotations_mut()
        .insert(CREATION_ID.into(), content.uid().into());
    claim.spec = Some(PersistentVolumeClaimSpec {
        storage_class_name: Some(class.into()),
        access_modes: spec.access_modes,
        resources: Some(VolumeResourceRequirements {
            requests: spec.capacity,
            limits: None,
        }),
        data_source: Some(TypedLocalObjectReference {
            api_group: None,
            kind: "PersistentVolumeClaim".into(),
            name: source.into(),
        }),
        ..PersistentVolumeClaimSpec::default()
    });
    Ok(claim)
}

/// Marks a volume so that it outlives its claim and its namespace.
fn with_hold(
    caches: &Caches,
    content: &VolumeSnapshotContent,
    volume: &PersistentVolume,
) -> PersistentVolume {
    let mut new = volume.clone();
    let holder = new.annotations_mut().entry(SNAPSHOT_CONTENT.into()).or_default();
    if caches.snapshot_contents.get("", holder).is_none() {
        *holder = content.name().into();
    }
    // The policy outlasts the annotation, which `finalize` removes even if the data is to stay.
    set_policy(&mut new, "Retain");
    new
}

fn set_policy(volume: &mut PersistentVolume, policy: &str) {
    volume
        .spec
        .get_or_insert_default()
        .persistent_volume_reclaim_policy = Some(policy.into());
}

fn status(
    caches: &Caches,
    content: &VolumeSnapshotContent,
    volume: &PersistentVolume,
) -> Result<ContentStatus, Problem> {
    let state = Status::from_annotations(record::owner(volume), volume.annotations())
        .map_err(|_| Problem::Volume(volume.name().into(), "has an invalid placement"))?;
    if caches.nodes.get("", &state.owner).is_none() {
        return Err(Problem::Volume(
            volume.name().into(),
            "is on a node that does not exist",
        ));
    }
    if let Some(failure) = failures(&state, Task::Fill).next() {
        return Err(Problem::Copy(failure.message.clone()));
    }
    // The creation time must wait for the copy, because CloudNativePG ends PostgreSQL's backup mode when it
    // appears.
    if state.placement.fill.is_some() {
        return Ok(ContentStatus {
            ready_to_use: Some(false),
            error: None,
            ..content.status.clone()
        });
    }
    if Inventory::new(&state, Sight::Records).verdict().state == State::Lost {
        return Err(Problem::Volume(volume.name().into(), "has lost its data"));
    }
    // After a move, the seal has the time of that move.
    let time = match state.installed() {
        Some(installed) if state.placement.epoch == 0 => Some(installed.seal.time),
        _ => volume.metadata.creation_timestamp.as_ref().map(|time| time.0),
    };
    Ok(ContentStatus {
        snapshot_handle: Some(volume.name().into()),
        creation_time: content
            .status
            .creation_time
            .or_else(|| time?.as_nanosecond().try_into().ok()),
        ready_to_use: Some(volume.annotations().contains_key(SNAPSHOT_CONTENT)),
        restore_size: Some(matching::capacity(volume).to_units()),
        error: None,
    })
}

async fn report(
    client: &Client,
    content: &VolumeSnapshotContent,
    status: Result<ContentStatus, Problem>,
) -> Result<(), Error> {
    let status = status.unwrap_or_else(|problem| ContentStatus {
        ready_to_use: Some(false),
        error: Some(problem.to_status(content.status.error.as_ref(), client.time())),
        ..content.status.clone()
    });
    let new = VolumeSnapshotContent {
        status,
        ..content.clone()
    };
    client.patch_if_exists(content, &new, "status").await
}

/// Applies the deletion policy, unless another content needs the volume. A content that was never bound
/// deletes nothing.
async fn finalize(client: &Client, content: &VolumeSnapshotContent) -> Result<(), Error> {
    let caches = &client.caches;
    let deletes = content.deletes_data() && content.snapshot_uid().is_some();
    // Of two contents that are deleted together, the one that retains the data decides.
    let prevails = |other: &VolumeSnapshotContent| {
        !is_due(caches, other) || (content.deletes_data() && !other.deletes_data())
    };
    let is_shared = |name: &str| {
        let keys = contents_of(caches, name).into_iter();
        keys.filter_map(|key| caches.snapshot_contents.get_key(&key))
            .any(|other| prevails(&other) && volume(caches, &other, name).is_ok())
    };
    let mut claim = ordered_claim(caches, content);
    if let Some(name) = volume_name(caches, content).filter(|name| !is_shared(name))
        && let Ok(volume) = volume(caches, content, &name)
    {
        let mut new = (*volume).clone();
        new.annotations_mut().remove(SNAPSHOT_CONTENT);
        if !content.deletes_data() {
            set_policy(&mut new, "Retain");
        } else if deletes && !volume.annotations().contains_key(RETAINED_BY_RESTORE) {
            set_policy(&mut new, "Delete");
        }
        client.patch(&*volume, &new, "").await?;
        claim = matching::referenced_claim(caches, &volume);
    }
    if deletes && let Some(claim) = claim {
        client.delete(&*claim, DeleteOptions::default()).await?;
    }
    client
        .patch_if_exists(content, &without_finalizer(content, FINALIZER), "")
        .await
}
