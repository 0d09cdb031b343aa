//! Lets a pod use a provisioned volume only while this node owns it, no move has closed it to new pods, and
//! its claim's data is [healthy](State::Healthy).
//!
//! The PersistentVolume may be out of date by the time the pod is recorded as a user of the volume. So it is
//! read again afterwards, if the directory has a record of a move, failover or restore. A move that begins
//! later waits until the pod has released the volume.

use std::{collections::HashMap, path::PathBuf, time::Duration};

use k8s_openapi::api::core::v1::PersistentVolume;
use kube::{Api, ResourceExt as _};
use skiff_protocol::volume::{PLACEMENT, Placement, Status, decode};
use skiff_support::chain;
use skiff_volume_plan::inventory::{Inventory, Sight, State};
use tokio::time::{Instant, timeout_at};

use super::is_stored_on;
use crate::{context::Context, error::Error, fs::unblock, local::StoreError};

/// How long one attempt to mount a volume waits for the inspection of its repositories.
const INSPECTION_WAIT: Duration = Duration::from_secs(5);

pub(crate) fn placement(volume: &PersistentVolume) -> Result<Placement, Error> {
    Ok(decode(volume.annotations(), PLACEMENT)?.unwrap_or_default())
}

/// Fails if the PersistentVolume lets no new pod on this node use the volume.
pub(crate) async fn check(context: &Context, volume: &PersistentVolume) -> Result<(), Error> {
    let name = volume.name_any();
    let status = Status::from_annotations(&context.node.name, volume.annotations())?;
    match &status.placement.handover {
        _ if !is_stored_on(volume, &context.node.name) => return Err(Error::NodeAffinity(name)),
        _ if status.placement.admits_pods() => {}
        Some(handover) => return Err(Error::Moving(name, handover.to.clone())),
        None => return Err(Error::Filling(name)),
    }
    await_verdict(context, volume).await
}

/// Fails unless the claim's data is healthy. Waits briefly if the node is still listing the claim's backups.
pub(crate) async fn await_verdict(context: &Context, volume: &PersistentVolume) -> Result<(), Error> {
    let name = volume.name_any();
    let status = Status::from_annotations(&context.node.name, volume.annotations())?;
    let deadline = Instant::now() + INSPECTION_WAIT;
    let mut inspections = context.inspections.subscribe();
    loop {
        let store = context.store();
        let subject = super::subject(volume, &status, &context.node.name);
        let mut disk = unblock(move || store.scan(&subject)).await?.disk;
        disk.inspection = inspections.borrow_and_update().get(&name).cloned();
        let inventory = Inventory::new(&status, Sight::Owner(&disk));
        let verdict = inventory.verdict();
        if verdict.state == State::Healthy {
            return Ok(());
        }
        // The controller and the volume's worker may not know yet what this scan has found.
        context.inventory_wanted.notify_one();
        if verdict.state == State::Unknown && disk.awaits_inspection(&status) {
            let is_new = |all: &HashMap<_, _>| all.get(&name) != disk.inspection.as_ref();
            if timeout_at(deadline, inspections.wait_for(is_new)).await.is_ok() {
                continue;
            }
        }
        return Err(match verdict.state {
            State::Behind | State::Disputed => StoreError::Disputed(name).into(),
            State::Lost => StoreError::Missing(name).into(),
            _ if inventory.volume().is_none() && !status.is_unused => {
                let store = context.store();
                let unavailable = unblock(move || store.unavailable()).await?.pop();
                unavailable.map_or(Error::Surveying(name), Error::from)
            }
            _ => Error::Surveying(name),
        });
    }
}

/// Checks the volume again once the pod is recorded as its user, and returns its directory. `was_held` is for
/// a pod that was a user before, and may be running.
pub(crate) async fn confirm(
    context: &Context,
    volume: &PersistentVolume,
    was_held: bool,
) -> Result<PathBuf, Error> {
    let store = context.store();
    let name = volume.name_any();
    let records = unblock(move || match store.find_assigned(&name)? {
        Some(found) => Ok((
            found.closed()?.is_some(),
            !was_held && found.installed()?.is_some(),
        )),
        None => Ok::<_, StoreError>((false, false)),
    });
    let (is_closed, was_installed) = records.await?;
    let store = context.store();
    let name = volume.name_any();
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
        // A failure is only logged, because a pod must be able to start on a full disk, to make room. No
        // deletion of a volume rests on its lineage alone.
        // A lineage that cannot be read fails `advance` too.
        if (is_closed || !was_held || !matches!(found.has_lineage(), Ok(true)))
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
