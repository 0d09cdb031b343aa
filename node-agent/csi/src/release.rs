//! Unpublishes the volumes of a pod, and unstages a volume after its last pod.

use std::{sync::Arc, time::Duration};

use futures::future::join_all;
use skiff_host_paths::HostPaths;
use skiff_support::chain;
use skiff_tasks::offload::on_path;

use crate::{
    context::{Context, SHUTDOWN_TIMEOUT, State, Volume},
    error::Error,
    layout::prune_pod,
};

/// How long a pod's teardown waits for the unstaging, which then goes on without it.
const UNSTAGE_WAIT: Duration = Duration::from_secs(2);

/// See [`crate::Csi::release`].
pub(crate) async fn release(context: &Arc<Context>, pod: &str) -> Result<(), Error> {
    let volumes = context.volumes_of(pod);
    if volumes.is_empty() {
        return Ok(());
    }
    let outcomes = join_all(volumes.into_iter().map(|volume| leave(context, volume, pod))).await;
    let kubelet = HostPaths::new(&context.data_dir).kubelet();
    let pod = pod.to_owned();
    on_path(&kubelet.join("pods").join(&pod), move || {
        prune_pod(&kubelet, &pod)
    })
    .await;
    outcomes.into_iter().collect()
}

async fn leave(context: &Arc<Context>, volume: Arc<Volume>, pod: &str) -> Result<(), Error> {
    let mut state = volume.state.lock().await;
    state.followers.retain(|target, _| target.pod != pod);
    state.failures.remove(pod);
    for target in state
        .record
        .targets
        .clone()
        .iter()
        .filter(|target| target.pod == pod)
    {
        let client = context.client(&state.record.driver).await?;
        state.record.unpublish(&client, target).await?;
    }
    volume.pods.lock().remove(pod);
    drop(state);
    // During a shutdown the driver is stopped next, so the unstaging gets longer to finish.
    let wait = if context.shutdown.is_cancelled() {
        SHUTDOWN_TIMEOUT
    } else {
        UNSTAGE_WAIT
    };
    // After the timeout the task goes on, and reports its own failures.
    let _ = tokio::time::timeout(wait, tokio::spawn(retire(Arc::clone(context), volume))).await;
    Ok(())
}

/// Unstages and forgets a volume. Retries until that succeeds, or a pod uses the volume.
#[tracing::instrument(name = "csi_unstage", skip_all, fields(volume = volume.name))]
pub(crate) async fn retire(context: Arc<Context>, volume: Arc<Volume>) {
    let mut state = volume.state.lock().await;
    state.retirements += 1;
    let own = state.retirements;
    let mut failures = 0;
    while state.retirements == own && volume.pods.lock().is_empty() {
        let Err(error) = unstage(&context, &mut state).await else {
            return context.forget(&volume);
        };
        drop(state);
        let message = format!("Cannot unstage {}, will retry: {}", volume.name, chain(&error));
        if let Some(node) = context.node.object.borrow().as_ref() {
            context.node.events.warn_node(node, "FailedCleanup", message);
        }
        failures += 1;
        context.back_off(failures).await;
        state = volume.state.lock().await;
    }
}

async fn unstage(context: &Context, state: &mut State) -> Result<(), Error> {
    if state.record.staging.is_none() {
        return Ok(());
    }
    let client = context.client(&state.record.driver).await?;
    state.is_staged = false;
    state.record.unstage(&client).await
}
