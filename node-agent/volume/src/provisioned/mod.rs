//! The node's half of the provisioner `skiff.dev/local`. A controller creates and deletes the
//! PersistentVolumes; the agent creates a directory on first use ([`open`]), and measures and deletes it
//! ([`monitor`]).
//!
//! Data is deleted only on the evidence of an object, never because an object is absent, so an empty or
//! restored control plane loses nothing. An object from an earlier time is no evidence
//! ([`crate::local::fence`]), and another node's volume is never changed ([`crate::local::Owner`]).

pub(crate) mod admit;
pub(crate) mod monitor;

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{
    Api, ResourceExt as _,
    api::{Patch, PatchParams},
};
use serde_json::json;
use skiff_protocol::{
    names::local_volume::{CREATED, FINALIZER, NODE_LABEL},
    volume::{Ownership, Status, Succession},
};

use crate::{
    context::Context,
    error::Error,
    fs::unblock,
    local::{Info, Role, StoreError, Subject, store},
};

/// Whether the provisioner created this volume for this node. Any other `local` volume is mounted by its path
/// and never deleted.
pub(super) fn is_stored_on(volume: &PersistentVolume, node: &str) -> bool {
    volume.labels().get(NODE_LABEL).is_some_and(|label| label == node) && home(volume).is_some()
}

/// Returns the volume directory that a volume was provisioned in, if its path has the provisioner's form.
fn home(volume: &PersistentVolume) -> Option<PathBuf> {
    let path = Path::new(&volume.spec.as_ref()?.local.as_ref()?.path);
    let name = volume.name_any();
    let is_provisioned =
        store::check_name(&name).is_ok() && path.ends_with(Path::new(&name).join(store::DATA));
    is_provisioned.then_some(path.parent()?.parent()?.to_owned())
}

/// Returns whether the volume's data is to be deleted, or has been: the object is being deleted, its claim is
/// gone, and its policy is `Delete`.
pub fn is_discarded(volume: &PersistentVolume) -> bool {
    let (Some(spec), Some(status)) = (&volume.spec, &volume.status) else {
        return false;
    };
    volume.metadata.deletion_timestamp.is_some()
        && status.phase.as_deref() == Some("Released")
        && spec.claim_ref.as_ref().is_some_and(|claim| claim.uid.is_some())
        && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete")
}

/// Returns the description of a new directory for a volume.
pub fn info(volume: &PersistentVolume) -> Info {
    let spec = volume.spec.as_ref();
    let claim = spec.and_then(|spec| spec.claim_ref.as_ref());
    let claim =
        claim.and_then(|claim| Some(format!("{}/{}", claim.namespace.as_ref()?, claim.name.as_ref()?)));
    let capacity = spec.and_then(|spec| Some(spec.capacity.as_ref()?.get("storage")?.0.clone()));
    Info {
        claim: claim.unwrap_or_default(),
        capacity: capacity.unwrap_or_default(),
        succession: Succession::from_annotations(volume.annotations()),
        namespace_uid: Ownership::from_annotations(volume.annotations()).map(|record| record.adoption.uid),
        ..Info::default()
    }
}

/// Returns the subject of a scan for a volume on the node `node`.
pub fn subject(volume: &PersistentVolume, status: &Status, node: &str) -> Subject {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    Subject {
        name: volume.name_any(),
        info: info(volume),
        gaps: status.gaps.clone(),
        ownership: Ownership::from_annotations(volume.annotations()),
        is_released: phase == Some("Released"),
        role: if status.owner == node {
            Role::Owner
        } else {
            Role::Other
        },
        epoch: status.placement.epoch,
    }
}

/// Returns the directory of a provisioned volume, and creates it on first use. The creation is recorded on
/// the object before any pod can write, so that lost data is an error from then on.
pub(super) async fn open(context: &Context, volume: &PersistentVolume) -> Result<PathBuf, Error> {
    let store = context.store();
    let is_created = volume.annotations().contains_key(CREATED);
    let awaits_fill = admit::placement(volume)?.fill.is_some();
    let name = volume.name_any();
    let info = info(volume);
    let home = home(volume).unwrap_or_default();
    // A directory that cannot be inspected counts as missing, which is an error and creates nothing.
    let path = unblock(move || match store.find_writable(&name)? {
        Some(found) if found.path().is_dir() => Ok(found.path()),
        None if !is_created && !awaits_fill => store.create(&name, &info).map(|created| created.path()),
        _ => store.check_absent(&home).and(Err(StoreError::Missing(name))),
    })
    .await?;
    if !is_created {
        let patch = json!({"metadata": {"uid": volume.uid(), "annotations": {CREATED: "true"}}});
        patch_volume(context, volume, patch).await?;
    }
    Ok(path)
}

async fn patch_volume(
    context: &Context,
    volume: &PersistentVolume,
    patch: serde_json::Value,
) -> Result<(), Error> {
    let api: Api<PersistentVolume> = Api::all(context.node.client.clone());
    api.patch(&volume.name_any(), &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    Ok(())
}
