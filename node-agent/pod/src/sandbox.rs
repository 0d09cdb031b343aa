//! Creates, attaches and tears down a pod's sandbox: its supervisor, network and `/etc` files.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use k8s_openapi::api::core::v1::Pod;
use skiff_objects::PodFacts as _;
use skiff_pod_network::PodAddress;
use skiff_pod_spec::pod::{self, uid};
use skiff_protocol::messages::StartFailure;
use skiff_runtime::supervisor;
use skiff_support::{Backoff, chain};
use skiff_tasks::offload::{blocking, on_path};
use skiff_volume as volume;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::{
    cgroup, cleanup,
    context::{Context, USE_A_ROOT_NODE},
    handle::Handle,
    message::Msg,
    redirect, runtime_class, supervisors, sysctls, users,
};

/// The reason that a sandbox could not be created or attached.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SandboxError {
    #[error(transparent)]
    RuntimeClass(#[from] runtime_class::Error),
    #[error("resourceClaims are not supported by skiff")]
    ResourceClaims,
    /// Other IDs would need ID-mapped mounts of the pod's images and volumes, which only the host's root can
    /// create.
    #[error(
        "{}; remove hostUsers: false to share that of the node's other pods, or {USE_A_ROOT_NODE}",
        StartFailure::UserNamespaceNeedsRoot
    )]
    RootlessOwnUsers,
    #[error("start the supervisor")]
    StartSupervisor(#[source] io::Error),
    #[error(
        "{cause}; on a rootless node the kernel may hide or protect a sysctl, so remove it, or {USE_A_ROOT_NODE}"
    )]
    RootlessSysctl { cause: String },
    #[error(transparent)]
    WatchSupervisor(io::Error),
    #[error("network namespace")]
    NetworkNamespace(#[source] io::Error),
    #[error("the pod ended before its sandbox was ready")]
    PodEnded,
    #[error(transparent)]
    Attach(#[from] skiff_traffic::AttachError),
    #[error("{dir:?}")]
    WriteEtc { dir: PathBuf, source: io::Error },
}

/// Starts the supervisor and attaches the sandbox. The supervisor's events go to `worker`. `leaving` is
/// cancelled when the sandbox is no longer needed.
pub(crate) async fn create(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    leaving: &CancellationToken,
    worker: mpsc::UnboundedSender<Msg>,
) -> Result<(Arc<Handle>, Option<PodAddress>), SandboxError> {
    let caught_up = context.node.events.catch_up(pod::namespace(pod));
    tokio::select! {
        biased;
        () = caught_up => {}
        () = leaving.cancelled() => return Err(SandboxError::PodEnded),
    }
    runtime_class::handler(&context.node.client, pod).await?;
    let dirs = context.config.dirs.pod(pod);
    let spec = pod.spec.clone().unwrap_or_default();
    // skiff's scheduler leaves a pod with resource claims pending, but `nodeName` or another scheduler can
    // place it.
    if spec.resource_claims.iter().flatten().next().is_some() {
        return Err(SandboxError::ResourceClaims);
    }
    let own_users = pod::own_users(pod);
    if own_users && context.config.rootless {
        return Err(SandboxError::RootlessOwnUsers);
    }
    if let Some(message) = cgroup::unenforced_warning(pod, &context.config.cgroups) {
        context
            .node
            .events
            .warn_pod(pod, cgroup::LIMITS_NOT_ENFORCED, message);
    }
    let host_network = pod.uses_host_network();
    let cgroups = &context.config.cgroups;
    let run_dir = &context.config.dirs.run;
    let mut sandbox = supervisor::Sandbox {
        dir: dirs.run.clone(),
        uid: uid(pod).to_owned(),
        hostname: (!host_network).then(|| context.hostname(pod)),
        net: !host_network,
        ipc: !spec.host_ipc.unwrap_or(false),
        shared_pid: spec.share_process_namespace.unwrap_or(false),
        host_pid: spec.host_pid.unwrap_or(false),
        users: None,
        sysctls: sysctls::for_sandbox(pod),
        cgroup: cgroups.any.then(|| cgroup::pod_path(run_dir, pod)),
        resources: cgroups
            .any
            .then(|| cgroup::initial_pod_resources(cgroups, &context.config.capacity, pod)),
    };
    let owner = Arc::clone(context);
    let object = Arc::clone(pod);
    let supervisor = blocking(move || {
        // The directory gets the same mode whether the sandbox or a volume is set up first.
        supervisors::create_pod_dir(&sandbox.dir)?;
        supervisors::clean_after_crash(&sandbox.dir)?;
        let redirect = redirect::settings(&owner, &object);
        let _guard = if own_users {
            Some(users::allocate(&owner.config.dirs.run, &mut sandbox)?)
        } else {
            None
        };
        match owner.spawner.create_pod_with(&sandbox, redirect.as_ref()) {
            // The previous agent requested this sandbox just before it exited, so adoption missed it.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                let found = supervisor::Pod::adopt(&sandbox.dir)?;
                for container in found.list()? {
                    found.remove(&container.id)?;
                }
                Ok(found)
            }
            made => made,
        }
    })
    .await
    .map_err(|error| start_error(error, pod, context.config.rootless))?;
    context.devices.note_new_sandbox(uid(pod));
    let handle = Handle::new(supervisor, worker).map_err(SandboxError::WatchSupervisor)?;
    match attach(context, pod, &handle, None, leaving).await {
        Ok(ip) => Ok((handle, ip)),
        Err(error) => {
            // The next attempt takes a supervisor over that is left here, and the teardown stops it.
            if let Err(error) = handle.call(supervisor::Pod::stop).await {
                debug!(%error, "failed to stop the supervisor of an incomplete sandbox");
            }
            Err(error)
        }
    }
}

/// Classifies the failure to start a supervisor. Only the text of the error tells which step has failed.
fn start_error(error: io::Error, pod: &Pod, rootless: bool) -> SandboxError {
    let cause = chain(&error);
    let is_withheld = matches!(
        error.kind(),
        io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound
    );
    let mut sysctls = skiff_pod_spec::sysctls::from_pod(pod);
    if rootless && is_withheld && sysctls.any(|sysctl| cause.contains(&sysctl.name)) {
        return SandboxError::RootlessSysctl { cause };
    }
    SandboxError::StartSupervisor(error)
}

/// Attaches a sandbox to the pod network and writes its `/etc` files. `known` is the address that an adopted
/// sandbox already has.
pub(crate) async fn attach(
    context: &Arc<Context>,
    pod: &Arc<Pod>,
    handle: &Arc<Handle>,
    known: Option<PodAddress>,
    leaving: &CancellationToken,
) -> Result<Option<PodAddress>, SandboxError> {
    let dirs = context.config.dirs.pod(pod);
    crate::confine::report(context, pod);
    let ip = if pod.uses_host_network() {
        None
    } else {
        let netns = handle.netns().map_err(SandboxError::NetworkNamespace)?;
        tokio::select! {
            biased;
            () = leaving.cancelled() => return Err(SandboxError::PodEnded),
            _ = context.traffic.network() => {}
        }
        Some(context.traffic.attach(pod, netns, known.is_none()).await?)
    };
    let owned = (Arc::clone(context), dirs.clone(), Arc::clone(pod));
    let write_etc = move || {
        let (context, dirs, pod) = owned;
        context.write_etc(&dirs, &pod, ip)
    };
    let failed = |source| SandboxError::WriteEtc {
        dir: dirs.data.clone(),
        source,
    };
    on_path(&dirs.data, write_etc).await.map_err(failed)?;
    let obstacle = redirect::obstacle(context, pod).await;
    let adapted = context.traffic.attach_host_network(pod, &dirs.data, obstacle);
    if let Some(Err(source)) = leaving.run_until_cancelled(adapted).await {
        return Err(failed(source));
    }
    Ok(ip)
}

/// Stops the supervisor, detaches the network and tears down the volumes. Retries until it succeeds.
pub(crate) async fn tear_down(context: &Context, pod: &Pod, handle: Option<Arc<Handle>>) {
    let dirs = context.config.dirs.pod(pod);
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
    // A supervisor that is already gone counts as stopped.
    while let Some(handle) = &handle
        && let Err(error) = handle.call(supervisor::Pod::stop).await
        && supervisors::may_have_processes(&dirs.run)
        && may_be_running(&error)
    {
        warn!(%error, "failed to stop a supervisor");
        let text = format!("Cannot stop the pod sandbox, will retry: {error}");
        context.node.events.warn_pod(pod, "FailedKillPod", text);
        tokio::time::sleep(backoff.next_delay()).await;
    }
    drop(handle);
    // This step runs even with a handle, because the supervisor may have been killed just now.
    cleanup::retry(context, Some(pod), || async {
        let dir = dirs.run.clone();
        let stopped = blocking(move || supervisors::stop_remains(&dir));
        stopped.await.map_err(volume::Error::Remove)
    })
    .await;
    context.devices.release(uid(pod)).await;
    context.traffic.detach(pod).await;
    // The logs and `pod.json` stay until the object is gone.
    cleanup::retry(context, Some(pod), || volume::tear_down(&dirs)).await;
    cleanup::retry(context, Some(pod), || context.volumes.unpublish(pod::uid(pod))).await;
}

fn may_be_running(error: &io::Error) -> bool {
    use std::io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound, UnexpectedEof};
    !matches!(
        error.kind(),
        NotFound | ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof
    )
}
