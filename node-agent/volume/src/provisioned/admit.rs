//! Lets a pod use a provisioned volume only while this node owns it and no move has closed it.
//!
//! The object that led here may be out of date by the time the pod has its hold. So the object is read again afterwards, if the
//! volume shows any trace of a handover. A move that begins later waits for the hold.

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{Api, ResourceExt as _};
use skiff_volume_protocol::{PLACEMENT, Placement, decode};

use super::is_stored_on;
use crate::{context::Context, error::Error, fs::unblock, local::StoreError};

pub(crate) fn placement(volume: &PersistentVolume) -> Result<Placement, Error> {
    Ok(decode(volume.annotations(), PLACEMENT)?.unwrap_or_default())
}

/// Fails if the object lets no new pod on this node use the volume.
pub(crate) fn check(context: &Context, volume: &PersistentVolume) -> Result<(), Error> {
    let (name, placement) = (volume.name_any(), placement(volume)?);
    match &placement.handover {
        _ if !is_stored_on(volume, &context.node.name) => Err(Error::NodeAffinity(name)),
        _ if placement.admits_pods() => Ok(()),
        Some(handover) => Err(Error::Moving(name, handover.to.clone())),
        None => Err(Error::Filling(name)),
    }
}

/// Confirms a hold. `was_held` is for a pod that had it before, and may be running.
pub(crate) async fn confirm(context: &Context, name: &str, was_held: bool) -> Result<(), Error> {
    let (store, key) = (context.store(), name.to_owned());
    let traced = unblock(move || match store.find_assigned(&key)? {
        Some(found) if found.closed()?.is_some() => Ok(Some((found, true))),
        Some(found) if !was_held && found.installed()?.is_some() => Ok(Some((found, false))),
        _ => Ok::<_, StoreError>(None),
    });
    let Some((found, is_closed)) = traced.await? else {
        return Ok(());
    };
    check(context, &Api::all(context.node.client.clone()).get(name).await?)?;
    if is_closed {
        unblock(move || found.reopen()).await?;
    }
    Ok(())
}
