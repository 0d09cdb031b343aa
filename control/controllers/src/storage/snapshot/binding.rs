//! Gives a VolumeSnapshot its content, copies the content's status to it, and deletes the content with it.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::{
    Resource as _,
    api::core::v1::{ObjectReference, PersistentVolumeClaim},
};
use skiff_protocol::names::local_volume::PROVISIONER;

use super::{
    BUILT_IN_CLASS, VolumeSnapshot, VolumeSnapshotClass, VolumeSnapshotContent, content,
    kinds::{ContentSource, ContentSpec, SnapshotStatus},
    pending_restores,
    problem::{self, Problem},
    with_finalizer, without_finalizer,
};
use crate::{
    DeleteOptions,
    machinery::{Caches, Client, Error, Object, Severity, seconds},
    storage::{localvolume::source_volume, record, volume::matching},
};

/// The finalizer of a snapshot. It is not upstream's, whose controller would remove it if it had not seen the
/// content yet.
const FINALIZER: &str = "skiff.dev/volume-snapshot";
const IS_DEFAULT: &str = "snapshot.storage.kubernetes.io/is-default-class";

pub async fn reconcile(client: &Client, snapshot: &VolumeSnapshot) -> Result<(), Error> {
    let caches = &client.caches;
    let found = caches.snapshot_contents.get_key(&snapshot.content_key());
    let bound = found
        .as_deref()
        .filter(|content| content.is_ours() && content.is_bound_to(snapshot));
    if snapshot.is_terminating() {
        return finalize(client, snapshot, bound).await;
    }
    let wanted = match &found {
        Some(content) if content.is_ours() => bind(snapshot, content),
        None if is_ours(caches, snapshot) => new_content(caches, snapshot),
        _ => return leave_to_other_driver(client, snapshot).await,
    };
    let wanted = match wanted {
        Ok(wanted) => wanted,
        Err(problem) => {
            let mut status = snapshot.status.clone();
            status.ready_to_use = Some(false);
            status.error = Some(problem.to_status(status.error.as_ref(), client.time()));
            return report(client, snapshot, status).await;
        }
    };
    let mut new = with_finalizer(snapshot, FINALIZER);
    if found.is_none() {
        // Upstream's controller reports an error as long as the snapshot names no class.
        new.spec.volume_snapshot_class_name = wanted.spec.volume_snapshot_class_name.clone();
    }
    let patched = client.patch(snapshot, &new, "").await?;
    let snapshot = patched.as_deref().unwrap_or(snapshot);
    let Some(found) = found else {
        return client.create(&wanted).await.map(drop);
    };
    client.patch(&*found, &wanted, "").await?;
    report(client, snapshot, status(caches, snapshot, &wanted)).await
}

/// Whether a snapshot without a content is for this driver. Its class decides, or else its source.
/// If neither exists, it is for this driver unless another driver has a class.
fn is_ours(caches: &Caches, snapshot: &VolumeSnapshot) -> bool {
    let Some(source) = &snapshot.spec.source.persistent_volume_claim_name else {
        return snapshot.has_finalizer(FINALIZER);
    };
    let is_local =
        |claim: Arc<PersistentVolumeClaim>| match caches.volumes.get("", matching::volume_name(&claim)) {
            Some(volume) => record::is_ours(&volume),
            None => content::has_our_class(caches, &claim),
        };
    let class = snapshot.spec.volume_snapshot_class_name.as_ref();
    match class.and_then(|name| caches.snapshot_classes.get("", name)) {
        Some(class) => class.driver == PROVISIONER,
        None => match caches.claims.get(snapshot.namespace(), source) {
            Some(claim) => is_local(claim),
            None => {
                let classes = caches.snapshot_classes.all();
                !is_bound(snapshot) && classes.iter().all(|class| class.driver == PROVISIONER)
            }
        },
    }
}

fn is_bound(snapshot: &VolumeSnapshot) -> bool {
    snapshot.status.bound_volume_snapshot_content_name.is_some()
}

/// Handles a snapshot that is, or may turn out to be, another driver's. Its status is left to upstream's
/// controller, so a missing source gets only an event, and an earlier error of this driver is withdrawn.
async fn leave_to_other_driver(client: &Client, snapshot: &VolumeSnapshot) -> Result<(), Error> {
    if let Some(source) = &snapshot.spec.source.persistent_volume_claim_name
        && snapshot.spec.volume_snapshot_class_name.is_none()
        && !is_bound(snapshot)
        && client.caches.claims.get(snapshot.namespace(), source).is_none()
    {
        let problem = Problem::Source(source.clone(), "does not exist");
        client.event(snapshot, Severity::Warning, "SnapshotFailed", problem.to_string());
    }
    if !snapshot.status.error.as_ref().is_some_and(problem::is_ours) {
        return Ok(());
    }
    let status = SnapshotStatus {
        error: None,
        ..snapshot.status.clone()
    };
    report(client, snapshot, status).await
}

fn class(caches: &Caches, snapshot: &VolumeSnapshot) -> Result<Arc<VolumeSnapshotClass>, Problem> {
    let mut defaults = caches.snapshot_classes.all();
    defaults.retain(|class| {
        class.driver == PROVISIONER
            && class
                .annotations()
                .get(IS_DEFAULT)
                .is_some_and(|value| value == "true")
    });
    let name = match (snapshot.spec.volume_snapshot_class_name.as_deref(), &defaults[..]) {
        (Some(name), _) => name,
        (None, []) => BUILT_IN_CLASS,
        (None, [class]) => class.name(),
        (None, _) => return Err(Problem::SeveralDefaults),
    };
    let why = match caches.snapshot_classes.get("", name) {
        None => "does not exist",
        Some(class) if class.driver != PROVISIONER => "belongs to another driver",
        Some(class) if !class.parameters.is_empty() => "has parameters, but this driver takes none",
        Some(class) => return Ok(class),
    };
    Err(Problem::Class(name.into(), why))
}

fn new_content(caches: &Caches, snapshot: &VolumeSnapshot) -> Result<VolumeSnapshotContent, Problem> {
    let name = snapshot.content_key().name;
    // A snapshot that has lost its content is not taken again, because it would have later data.
    let (Some(source), None) = (
        &snapshot.spec.source.persistent_volume_claim_name,
        &snapshot.status.bound_volume_snapshot_content_name,
    ) else {
        return Err(Problem::Content(name, "does not exist"));
    };
    let class = class(caches, snapshot)?;
    let volume = source_volume(caches, snapshot.namespace(), source)
        .map_err(|why| Problem::Source(source.clone(), why))?;
    let mut new = with_finalizer(&VolumeSnapshotContent::default(), content::FINALIZER);
    new.metadata.name = Some(name);
    new.spec = ContentSpec {
        driver: PROVISIONER.into(),
        deletion_policy: class.deletion_policy.clone(),
        source: ContentSource {
            volume_handle: Some(volume.name().into()),
            snapshot_handle: None,
        },
        source_volume_mode: Some("Filesystem".into()),
        volume_snapshot_class_name: Some(class.name().into()),
        volume_snapshot_ref: ObjectReference {
            api_version: Some(VolumeSnapshot::API_VERSION.into()),
            kind: Some(VolumeSnapshot::KIND.into()),
            namespace: Some(snapshot.namespace().into()),
            name: Some(snapshot.name().into()),
            uid: Some(snapshot.uid().into()),
            ..ObjectReference::default()
        },
    };
    Ok(new)
}

/// Returns an existing content with the snapshot's UID, if the content is reserved for that snapshot.
fn bind(
    snapshot: &VolumeSnapshot,
    content: &VolumeSnapshotContent,
) -> Result<VolumeSnapshotContent, Problem> {
    let mut new = content.clone();
    if content.snapshot_uid().is_none() && !content.is_terminating() {
        new.spec.volume_snapshot_ref.uid = Some(snapshot.uid().into());
    }
    let is_imported = snapshot.spec.source.volume_snapshot_content_name.is_some();
    let why = if !new.is_bound_to(snapshot) {
        "is not reserved for this snapshot"
    } else if is_imported != content.spec.source.snapshot_handle.is_some() {
        "has the wrong source: a content needs a snapshotHandle exactly if its snapshot names it"
    } else {
        return Ok(new);
    };
    Err(Problem::Content(content.name().into(), why))
}

fn status(caches: &Caches, snapshot: &VolumeSnapshot, content: &VolumeSnapshotContent) -> SnapshotStatus {
    let old = snapshot.status.clone();
    if content.status.ready_to_use.is_none() {
        return old;
    }
    let time = || {
        Timestamp::from_nanosecond(content.status.creation_time?.into())
            .ok()
            .map(seconds)
    };
    let size = || {
        let volume = content::volume(caches, content, content.handle()?).ok()?;
        Some(matching::capacity(&volume).to_string().into())
    };
    // VolSync may delete the source once the snapshot is bound. So the binding waits for the volume, which
    // keeps the source's data.
    let bound = content::volume_name(caches, content).map(|_| content.name().to_owned());
    SnapshotStatus {
        bound_volume_snapshot_content_name: bound.or(old.bound_volume_snapshot_content_name),
        creation_time: old.creation_time.or_else(time),
        ready_to_use: content.status.ready_to_use,
        restore_size: size().or(old.restore_size),
        error: content.status.error.clone(),
    }
}

/// Writes a status. An error of upstream's controller is replaced only together with another field, because
/// that controller would write it again at once, without end.
async fn report(client: &Client, snapshot: &VolumeSnapshot, status: SnapshotStatus) -> Result<(), Error> {
    let old = &snapshot.status;
    if let Some(error) = &status.error
        && status.error != old.error
    {
        client.event(
            snapshot,
            Severity::Warning,
            "SnapshotFailed",
            error.message.clone(),
        );
    }
    let is_same_otherwise = *old
        == SnapshotStatus {
            error: old.error.clone(),
            ..status.clone()
        };
    if is_same_otherwise && old.error.as_ref().is_some_and(|error| !problem::is_ours(error)) {
        return Ok(());
    }
    let new = VolumeSnapshot {
        status,
        ..snapshot.clone()
    };
    client.patch_if_exists(snapshot, &new, "status").await
}

async fn finalize(
    client: &Client,
    snapshot: &VolumeSnapshot,
    content: Option<&VolumeSnapshotContent>,
) -> Result<(), Error> {
    if let Some(content) = content {
        if let Some(claim) = pending_restores(&client.caches, snapshot).first() {
            let message = format!(
                "The snapshot is kept until claim {} is bound or deleted",
                claim.name
            );
            client.event(snapshot, Severity::Warning, "SnapshotDeletePending", message);
            return Ok(());
        }
        if content.deletes_data() && content.is_terminating() {
            return Ok(());
        }
        if content.deletes_data() {
            // The precondition fails if the policy has changed since.
            let options = DeleteOptions {
                resource_version: content.metadata.resource_version.clone(),
                ..DeleteOptions::default()
            };
            return client.delete(content, options).await;
        }
    }
    client
        .patch_if_exists(snapshot, &without_finalizer(snapshot, FINALIZER), "")
        .await
}
