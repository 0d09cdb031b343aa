//! The inputs of a pod's worker.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use skiff_image_pull::{Missing, Source};
use skiff_pod_network::PodAddress;
use skiff_runtime::supervisor::ContainerState;
use skiff_volume::{self as volume, Mounted};
use tokio::sync::mpsc;

use crate::{
    cgroup_update::ResizeError,
    container,
    handle::{Handle, Notice},
    lifecycle::HookError,
    probe,
    sandbox::SandboxError,
};

/// What can happen to a pod.
#[derive(Debug)]
pub(crate) enum Msg {
    /// The API has it so.
    Desired(Arc<Pod>),
    /// The API has it no more.
    Gone,
    /// The sandbox is there, or not.
    Sandbox(Result<(Arc<Handle>, Option<PodAddress>), SandboxError>),
    /// The volumes are there, or not.
    Volumes(Result<Arc<Mounted>, volume::Failed>),
    /// The image of this name that a container wanted is there, or not.
    Image(String, Option<String>, Result<Source, Missing>),
    /// A container runs, or does not.
    Started(String, u32, Result<ContainerState, container::Failed>),
    /// A running container has been given these amounts, or not.
    Resized(String, u32, Option<ResourceRequirements>, Result<(), ResizeError>),
    /// Its postStart hook is through, or has failed.
    Hooked(String, u32, Result<(), HookError>),
    /// A container's process has ended.
    Exited(ContainerState),
    /// The supervisor with this process id is gone without having been told to go.
    SupervisorGone(u32),
    /// A probe has a new opinion.
    Probed(String, u32, probe::Verdict),
    /// The pod exceeds a limit of ephemeral storage, or its node is under pressure: the status message.
    Evicted(String),
    /// The host is shutting down.
    NodeShutdown,
    /// The worker has changed the view itself.
    Replan,
    /// Sandbox and volumes are taken down.
    TornDown,
}

/// Returns a listener for [`Handle::new`] that passes a supervisor's notices to a worker.
pub(crate) fn forward(worker: &mpsc::UnboundedSender<Msg>) -> impl Fn(Notice) -> bool + Send + use<> {
    let worker = worker.clone();
    move |notice| {
        let message = match notice {
            Notice::Exited(state) => Msg::Exited(state),
            Notice::Gone(pid) => Msg::SupervisorGone(pid),
        };
        worker.send(message).is_ok()
    }
}
