//! Applies a resize to the cgroups of a running pod.

use std::{io, sync::Arc};

use k8s_openapi::api::core::v1::{Container, Pod};
use tracing::debug;

use crate::{
    cgroup,
    context::{Config, Context},
    handle::Handle,
};

/// The reason that a resize was not applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResizeError {
    /// The supervisor refused a cgroup update or did not answer, or the usage could not be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("unable to set memory limit to {limit} (current usage: {usage})")]
    MemoryInUse { limit: u64, usage: u64 },
}

/// Updates the cgroups of a running container and of its pod to their current resources. Does nothing without
/// cgroups. With `pod_follows`, a refused update of the pod's cgroup is no error, because [`resize_pod`] sets
/// that cgroup once all containers have shrunk.
pub(crate) async fn resize(
    context: &Context,
    pod: &Pod,
    handle: &Arc<Handle>,
    container: &Container,
    id: String,
    pod_follows: bool,
) -> Result<(), ResizeError> {
    let Config {
        cgroups, capacity, ..
    } = &context.config;
    if !cgroups.any {
        return Ok(());
    }
    let whole = cgroup::as_update(cgroups, cgroup::pod_resources(cgroups, pod));
    let own = cgroup::as_update(
        cgroups,
        cgroup::resizable_resources(cgroups, capacity, pod, container),
    );
    let changed = handle.call(move |pod| {
        // Grow the pod first, but shrink the container first: the kernel refuses the other order.
        let first = pod.update_pod(&whole);
        pod.update(&id, &own)?;
        if pod_follows {
            return Ok(());
        }
        first.or_else(|_| pod.update_pod(&whole))
    });
    changed.await.map_err(ResizeError::Io)
}

/// Updates the pod's cgroup to its current resources. Does nothing without cgroups.
pub(crate) async fn resize_pod(
    context: &Context,
    pod: &Pod,
    handle: &Arc<Handle>,
) -> Result<(), ResizeError> {
    let cgroups = &context.config.cgroups;
    if !cgroups.any {
        return Ok(());
    }
    let whole = cgroup::as_update(cgroups, cgroup::pod_resources(cgroups, pod));
    handle
        .call(move |pod| pod.update_pod(&whole))
        .await
        .map_err(ResizeError::Io)
}

/// Updates the pod's cgroup before a container starts, in case the pod was resized while that container was
/// not running.
pub(crate) async fn resize_sandbox(context: &Context, pod: &Pod, handle: &Arc<Handle>) {
    if pod.metadata.generation <= Some(1) {
        return;
    }
    // Lower limits are refused while another container has yet to shrink; its resize sets them.
    if let Err(error) = resize_pod(context, pod, handle).await {
        debug!(%error, "update the cgroup of a pod");
    }
}
