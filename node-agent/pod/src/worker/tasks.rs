//! The tasks that a worker runs for one container.

use std::sync::{Arc, atomic::AtomicBool};

use skiff_image_pull::Source;
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

/// A task that is aborted when this handle is dropped.
pub(super) type Task = AbortOnDropHandle<()>;

/// The worker's state of one container that is not saved. It lasts across the container's restarts.
#[derive(Default)]
pub(super) struct ContainerTasks {
    /// The latest pull. A pull holds a slot of its namespace, so it ends with the pod.
    pub pull: Option<Task>,
    /// The result of the latest pull that succeeded.
    pub source: Option<Source>,
    /// The postStart hook and the startup and liveness probes. They end when the instance is stopped.
    pub health_checks: Vec<Task>,
    /// The readiness probe, which goes on while a deleted pod terminates.
    pub readiness: Option<Task>,
    /// The stop that is under way, with whether it has sent its signal.
    pub stop: Option<(Task, Arc<AtomicBool>)>,
    /// Is cancelled when the current instance exits; `None` while there is no instance.
    pub exited: Option<CancellationToken>,
    /// The latest attempt whose back-off has had its event.
    pub reported_back_off: Option<u32>,
}

impl ContainerTasks {
    /// Ends the hook and the probes of an instance that has ended, and wakes the tasks that wait for that.
    pub fn end_instance(&mut self) {
        self.health_checks.clear();
        self.readiness = None;
        if let Some(exited) = self.exited.take() {
            exited.cancel();
        }
    }
}
