//! The inputs of a pod's worker.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use skiff_image_pull::{PullFailure, Source};
use skiff_pod_network::PodAddress;
use skiff_runtime::supervisor::ContainerState;
use skiff_volume::{self as volume, Mounted};

use crate::{
    cgroup_update::ResizeError,
    container,
    handle::Handle,
    lifecycle::HookError,
    memory_limit::{Excess, Limits},
    probe,
    sandbox::SandboxError,
};

/// An event that a pod's worker handles.
#[derive(Debug)]
pub(crate) enum Msg {
    /// The latest version of the Pod object.
    Desired(Arc<Pod>),
    /// The Pod object has been deleted.
    Gone,
    /// The result of creating or attaching the sandbox.
    Sandbox(Result<(Arc<Handle>, Option<PodAddress>), SandboxError>),
    /// The result of setting up the volumes.
    Volumes(Result<Arc<Mounted>, volume::SetUpFailure>),
    /// The result of a pull, with the container and image names.
    Image(String, Option<String>, Result<Source, PullFailure>),
    /// The result of a start, with the container name and attempt.
    Started(
        String,
        u32,
        Result<container::StartedInstance, container::StartError>,
    ),
    /// The result of resizing a running container to this version of the pod.
    Resized(String, u32, Arc<Pod>, Result<(), ResizeError>),
    /// The result of resizing the pod's cgroup to this version of the pod.
    PodResized(Arc<Pod>, Result<(), ResizeError>),
    /// The result of a postStart hook.
    Hooked(String, u32, Result<(), HookError>),
    /// A container's process has exited.
    Exited(ContainerState),
    /// The supervisor with this PID has exited unexpectedly.
    SupervisorGone(u32),
    /// A probe has a new result.
    Probed(String, u32, probe::ProbeResult),
    /// A sample of the pod's memory under these limits, with those that it exceeds.
    MemorySampled(Arc<Limits>, Vec<Excess>),
    /// The pod exceeds a limit of ephemeral storage, or its node is under pressure.
    Evicted(crate::failure::Failure),
    /// The host is shutting down.
    NodeShutdown,
    /// The worker has changed the view itself, or a timer has fired.
    Replan,
    /// The sandbox and volumes have been torn down.
    TornDown,
}
