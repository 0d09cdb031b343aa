//! Lets a pod use a provisioned volume only while this node owns it, no move has closed it, and no other copy has writes that it lacks.
//!
//! The object that led here may be out of date by the time the pod has its hold. So the object is read again afterwards, if the
//! volume shows any trace of a handover. A move that begins later waits for the hold.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{Api, ResourceExt as _};
use skiff_protocol::volume::{PLACEMENT, Placement, Status, decode};
use skiff_support::chain;

use super::is_stored_on;
use crate::{context::Context, error::Error, fs::unblock, local::StoreError};

pub(crate) fn placement(volume: &PersistentVolume) -> Result<Placement, Error> {
    Ok(decode(volume.annotations(), PLACEMENT)?.unwrap_or_default())
}

/// Fails if the object lets no new pod on this node use the volume.
pub(crate) async fn check(context: &Context, volume: &PersistentVolume) -> Result<(), Error> {
    let name = volume.name_any();
    let status = Status::of_volume(&context.node.name, volume.annotations())?;
    match &status.placement.handover {
        _ if !is_stored_on(volume, &context.node.name) => return Err(Error::NodeAffinity(name)),
        _ if status.placement.admits_pods() => {}
        Some(handover) => return Err(Error::Moving(name, handover.to.clone())),
        None => return Err(Error::Filling(name)),
    }
    if status.awaits_survey() {
        return Err(Error::Surveying(name));
    }
    let (store, home) = (context.store(), super::home(volume).unwrap_or_default());
    unblock(move || {
        let own = match store.find_assigned(&name)? {
            Some(found) => found.lineage()?,
            None => None,
        };
        match own {
            _ if status.rivals(own.as_ref()).is_empty() => Ok(()),
            Some(_) => Err(StoreError::Disputed(name).into()),
            None => Ok(store.check_absent(&home).and(Err(StoreError::Missing(name)))?),
        }
    })
    .await
}

/// Confirms a hold, and returns the volume's directory. `was_held` is for a pod that had it before, and may be running.
pub(crate) async fn confirm(
    context: &Context,
    volume: &PersistentVolume,
    was_held: bool,
) -> Result<PathBuf, Error> {
    let (store, name) = (context.store(), volume.name_any());
    let traces = unblock(move || match store.find_assigned(&name)? {
        Some(found) => Ok((
            found.closed()?.is_some(),
            !was_held && found.installed()?.is_some(),
        )),
        None => Ok::<_, StoreError>((false, false)),
    });
    let (is_closed, was_installed) = traces.await?;
    let (store, name) = (context.store(), volume.name_any());
    if is_closed || was_installed {
        check(context, &Api::all(context.node.client.clone()).get(&name).await?).await?;
    }
    let path = super::open(context, volume).await?;
    unblock(move || {
        let _lock = store.lock()?;
        let found = store
            .find_assigned(&name)?
            .ok_or_else(|| StoreError::Missing(name.clone()))?;
        if is_closed {
            found.reopen()?;
        }
        // A failure is only logged, because a pod must be able to start on a full disk, to make room. No deletion of a volume rests on its
        // lineage alone.
        if (is_closed || !was_held || !found.has_lineage())
            && let Err(error) = found.advance()
        {
            tracing::warn!(
                volume = name,
                error = chain(&error),
                "cannot record that a volume is in use"
            );
        }
        Ok(path)
    })
    .await
}
