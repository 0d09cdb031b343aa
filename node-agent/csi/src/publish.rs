//! Sets a volume up for a pod, or adopts it from an earlier agent.

use std::{path::PathBuf, sync::Arc};

use skiff_tasks::offload::on_path;
use tokio_util::sync::CancellationToken;

use crate::{
    attach,
    context::{Context, State},
    error::Error,
    expand,
    follow::{Follower, Origin},
    layout::{is_mounted, is_mounted_on_host},
    operation::Operation,
    request::Request,
};

/// See [`crate::Csi::publish`].
#[tracing::instrument(name = "csi_publish", skip_all, fields(driver = request.source.driver, volume = request.target.name))]
pub(crate) async fn publish(
    context: &Arc<Context>,
    request: Arc<Request>,
    leaving: &CancellationToken,
) -> Result<PathBuf, Error> {
    let Request { source, target, .. } = &*request;
    let volume = context.join(&source.driver, &source.volume_handle, &target.pod);
    let follow = |state: &mut State, origin| {
        let start = || Follower::start(context, &volume, &request, origin);
        state.followers.entry(target.clone()).or_insert_with(start);
    };

    let mut state = leaving
        .run_until_cancelled(volume.state.lock())
        .await
        .ok_or(Error::PodEnded)?;
    let path = state.record.place(target).for_agent();
    let owned = path.clone();
    if state.followers.contains_key(target)
        || (state.record.ready.contains(target) && on_path(&path, move || is_mounted(&owned)).await?)
    {
        follow(&mut state, Origin::Adopted);
        return Ok(path);
    }
    let failures = state.failures.get(&target.pod).copied().unwrap_or_default();
    drop(state);

    let prepared = leaving.run_until_cancelled(async {
        context.back_off(failures).await;
        let mut operation = Operation::new(context, &request).await?;
        if request.needs_attachment(&operation.spec) {
            operation.publish_context = attach::wait(context, &volume.name, &request).await?;
        }
        Ok((operation, volume.state.lock().await))
    });
    let (operation, mut state) = prepared.await.unwrap_or(Err(Error::PodEnded))?;
    let outcome = set_up(&operation, &mut state).await;
    if outcome.as_ref().is_err_and(|error| error.code().is_some()) {
        state.failures.insert(target.pod.clone(), failures + 1);
    }
    outcome?;
    drop(state);

    let applied = leaving.run_until_cancelled(operation.apply_fs_group(&path));
    applied.await.ok_or(Error::PodEnded)?;
    let mut state = volume.state.lock().await;
    state
        .record
        .update(|record| record.ready.push(target.clone()))
        .await?;
    follow(&mut state, Origin::Published);
    Ok(path)
}

async fn set_up(operation: &Operation<'_>, state: &mut State) -> Result<(), Error> {
    operation.set_up(state).await?;
    // If the driver has mounted in the host's namespace, the pod would write to an empty directory on the
    // node's disk.
    let target = state.record.place(&operation.request.target);
    for place in state.record.staging_place().into_iter().chain([target]) {
        let ours = place.for_agent();
        let on_host = place.for_driver();
        let lane = ours.clone();
        let check = move || {
            if !is_mounted(&ours)? && is_mounted_on_host(on_host.as_ref())? {
                return Err(Error::MountedOnHost);
            }
            Ok(())
        };
        on_path(&lane, check).await?;
    }
    state.expands_offline_only = false;
    expand::expand(operation, state).await.map(drop)
}
