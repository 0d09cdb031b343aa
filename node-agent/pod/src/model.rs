//! The state of a pod on this node: plain values from which the plan and the status are computed. It is saved
//! in `<run dir>/pods/<uid>/pod.json`, so that an agent started after a crash resumes where the last one
//! stopped.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerUser, Pod, ResourceRequirements};
use serde::{Deserialize, Serialize};
use skiff_devices::DeviceHealth;
use skiff_pod_network::PodAddress;
use skiff_pod_spec::pod::{Kind, containers};

pub use crate::failure::{Failure, NODE_WAS_LOW};

/// The status reason of an evicted pod.
pub(crate) const EVICTED: &str = "Evicted";

/// The waiting reasons just after a failed pull, and during the backoff that follows.
pub(crate) const ERR_IMAGE_PULL: &str = "ErrImagePull";
pub(crate) const IMAGE_PULL_BACK_OFF: &str = "ImagePullBackOff";

/// The key of `spec.resources` in [`Resources`]. No container has this name.
pub(crate) const POD_LEVEL: &str = "";

/// Resources by container name, and those of the pod as a whole under the empty name.
pub type Resources = BTreeMap<String, ResourceRequirements>;

/// A pod as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// Namespaces, supervisor and network.
    #[serde(skip)]
    pub sandbox: Sandbox,
    /// The pod's addresses, once assigned.
    #[serde(default)]
    pub ip: Option<PodAddress>,
    /// The setup of the volumes and related files.
    #[serde(skip)]
    pub volumes: Step,
    /// Containers of all kinds, by name.
    pub containers: BTreeMap<String, Instance>,
    /// Whether the Pod object is deleted, so that its status is no longer read.
    #[serde(skip)]
    pub gone: bool,
    /// When this node first saw the pod.
    pub start_time: Option<Timestamp>,
    /// The time at which the termination of the pod's containers began.
    pub terminating_since: Option<Timestamp>,
    /// Set if the node has failed the pod.
    pub failure: Option<Failure>,
    /// A resize that the node has not granted: the `PodResizePending` condition.
    #[serde(skip)]
    pub resize_pending: Option<PendingResize>,
    /// The `spec.resources` applied to the pod's cgroup; `None` in the file of an older agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_level: Option<ResourceRequirements>,
    /// Whether the cgroup may have other limits than `pod_level`. It must then be updated even if the resize
    /// is taken back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pod_level_is_uncertain: bool,
    /// The state of the in-place resize of the pod-level resources.
    #[serde(skip)]
    pub resize: Step,
    /// Whether a container of `spec.containers` has started in this sandbox, so that the init containers are
    /// done.
    #[serde(default)]
    pub initialized: bool,
    /// The last known health of the pod's devices. It outlasts their release, because it may explain a
    /// failure.
    #[serde(skip)]
    pub device_health: DeviceHealth,
}

impl View {
    /// Returns whether the node has evicted the pod.
    pub fn is_evicted(&self) -> bool {
        self.failure
            .as_ref()
            .is_some_and(|failure| failure.reason == EVICTED)
    }

    /// Applies a change of the pod's spec. A changed image is pulled at once, whatever the backoff of the
    /// previous one.
    pub fn follow(&mut self, before: &Pod, now: &Pod) {
        let before = containers(before);
        for (_, container) in containers(now) {
            let old = before.iter().find(|(_, old)| old.name == container.name);
            let instance = self.containers.entry(container.name).or_default();
            if old.is_some_and(|(_, old)| old.image != container.image) {
                instance.image = Image::Unknown;
                instance.waiting = None;
                instance.backoff_s = 0;
            }
        }
    }

    /// Adopts the running instances and returns their container names and attempts. The previous agent may
    /// have exited before it recorded the effects of a start. The plan repeats a stop that was in progress.
    pub fn adopt(&mut self, pod: &Pod) -> Vec<(String, u32)> {
        let mut found = Vec::new();
        for (kind, container) in containers(pod) {
            let Some(instance) = self.containers.get_mut(&container.name) else {
                continue;
            };
            let Some(started_at) = instance.state.started_at() else {
                continue;
            };
            instance.state = State::Running { started_at };
            // Unknown without `pod.json`. Left empty, it would count as a changed image and restart the
            // container.
            if instance.image_name.is_empty() {
                instance.image_name = container.image.clone().unwrap_or_default();
            }
            instance.started |= container.startup_probe.is_none();
            instance.ready |= container.readiness_probe.is_none();
            self.initialized |= kind == Kind::Main;
            found.push((container.name, instance.attempt));
        }
        found
    }

    /// Takes these pod-level resources as applied wherever none are recorded, so that an upgrade restarts no
    /// container.
    pub(crate) fn assume_pod_level(&mut self, resources: &ResourceRequirements) {
        let instances = self
            .containers
            .values_mut()
            .map(|instance| &mut instance.pod_level);
        for recorded in instances.chain([&mut self.pod_level]) {
            recorded.get_or_insert_with(|| resources.clone());
        }
    }

    /// Marks all containers that have ended, except ephemeral ones, to run again, beginning with the init
    /// containers.
    pub fn restart_all(&mut self, pod: &Pod) {
        self.initialized = false;
        for (kind, container) in containers(pod) {
            if let Some(State::Exited(ended)) = self.containers.get_mut(&container.name).map(|i| &mut i.state)
            {
                ended.again = kind != Kind::Ephemeral;
            }
        }
    }

    /// Prepares for a new sandbox, in which the init containers run again before the others.
    pub fn start_over(&mut self, pod: &Pod) {
        self.initialized = false;
        for (_, container) in containers(pod).iter().filter(|(kind, _)| *kind == Kind::Init) {
            if let Some(State::Exited(ended)) = self.containers.get_mut(&container.name).map(|i| &mut i.state)
            {
                ended.again |= ended.code == 0;
            }
        }
    }
}

/// The type of a condition that is present only while it is true.
pub(crate) const RESIZE_PENDING: &str = "PodResizePending";

/// A resize that the node has not granted.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingResize {
    /// `Deferred` or `Infeasible`.
    pub reason: &'static str,
    /// The resource that is lacking.
    pub message: String,
    /// The resources that the pod and its containers keep meanwhile.
    pub allocated: Resources,
}

/// The state of the sandbox.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Sandbox {
    /// Not created.
    #[default]
    Absent,
    /// Being created.
    Creating,
    /// Running, with its addresses. `None`: the pod uses the host's network.
    Ready(Option<PodAddress>),
    /// Creation failed, and is retried later.
    Failed(WaitingReason),
    /// Being torn down.
    Removing,
    /// Torn down; terminal.
    Removed,
}

/// The state of an asynchronous operation.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Step {
    /// Not started.
    #[default]
    Absent,
    /// In progress.
    Doing,
    /// Done.
    Ready,
    /// Failed; tried again later.
    Failed(WaitingReason),
}

/// A reason to wait, as the container status shows it.
#[derive(Clone, Debug, PartialEq)]
pub struct WaitingReason {
    /// `ImagePullBackOff`, `CreateContainerConfigError`, …
    pub reason: String,
    /// The human-readable message.
    pub message: String,
    /// The time of the next retry.
    pub until: Timestamp,
}

impl WaitingReason {
    /// Returns whether the container waits because pulling its image has failed.
    pub fn is_image_pull(&self) -> bool {
        matches!(self.reason.as_str(), ERR_IMAGE_PULL | IMAGE_PULL_BACK_OFF)
    }
}

/// One container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Instance {
    /// The container's image.
    #[serde(skip)]
    pub image: Image,
    /// The current instance.
    pub state: State,
    /// Number of the current instance, from 0: the restart count.
    pub attempt: u32,
    /// Why the next instance can't be created yet.
    #[serde(skip)]
    pub waiting: Option<WaitingReason>,
    /// How the instance before the current one ended.
    pub last: Option<Termination>,
    /// Seconds between the current instance's exit and the restart; 0: none.
    pub backoff_s: u32,
    /// Seconds the current instance waited for its start.
    #[serde(skip)]
    pub waited_s: u32,
    /// Readiness as probed.
    pub ready: bool,
    /// Startup probe has passed and the postStart hook has run.
    pub started: bool,
    /// Whether the postStart hook is running. The container is not reported as running until it ends.
    #[serde(skip)]
    pub hooking: bool,
    /// Set when the liveness or startup probe has reached its failure threshold.
    #[serde(default)]
    pub unhealthy: Option<FailedProbe>,
    /// Whether the current instance is being stopped for a restart.
    #[serde(default)]
    pub again: bool,
    /// Image name the current instance was created with.
    pub image_name: String,
    /// Image id as in the status.
    pub image_id: String,
    /// The user and groups that the latest instance was started with, as in the status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<ContainerUser>,
    /// Stop signal of the image.
    pub stop_signal: Option<String>,
    /// The resources applied to the current instance; `None` if an older agent started it.
    #[serde(default)]
    pub given: Option<ResourceRequirements>,
    /// The pod-level resources whose limits the current instance inherits; `None` in the file of an older
    /// agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_level: Option<ResourceRequirements>,
    /// The state of the container's in-place resize.
    #[serde(skip)]
    pub resize: Step,
    /// How the agent enforces the memory limit of the current instance.
    #[serde(default, skip_serializing_if = "MemoryCheck::is_off")]
    pub memory_check: MemoryCheck,
}

/// The agent's part in enforcing the memory limit of an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryCheck {
    /// The instance has a memory cgroup, or was adopted and has not yet been seen within its limits. An
    /// upgrade thus does not kill a container that had outgrown its limit before.
    #[default]
    Off,
    /// The instance is killed if a sample exceeds a limit.
    Sampled,
    /// A sample has exceeded a limit, and the instance is being killed.
    Exceeded,
}

impl MemoryCheck {
    pub(crate) fn is_off(&self) -> bool {
        *self == Self::Off
    }
}

/// A probe failure that stops a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedProbe {
    /// Event text.
    pub message: String,
    /// Grace period of the probe, if it has one of its own.
    pub grace_s: Option<i64>,
}

/// The state of a container's image.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Image {
    /// Not looked up yet.
    #[default]
    Unknown,
    /// Being looked up or pulled.
    Pulling {
        /// The previous failure, which the status still shows.
        waiting: Option<WaitingReason>,
        /// Seconds of the previous backoff; 0: none.
        backoff_s: u32,
    },
    /// In the store.
    Present,
    /// Currently unavailable.
    Failed {
        /// The waiting reason in the status.
        waiting: WaitingReason,
        /// Seconds of the back-off.
        backoff_s: u32,
        /// Whether the reason has changed from `ErrImagePull`, which the status shows briefly, to
        /// `ImagePullBackOff`.
        backing_off: bool,
    },
}

/// The current instance of a container.
///
/// ```text
/// Waiting ─► Creating ─► Running ─► Stopping ─► Exited ─┐
///    ▲          └───────────┴───────────────────► Exited│
///    └──────────── (next attempt: Creating) ◄───────────┘
/// ```
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub enum State {
    /// Never created.
    #[default]
    Waiting,
    /// Create and start are under way.
    Creating,
    /// The instance's process runs.
    Running {
        /// The start time.
        started_at: Timestamp,
    },
    /// The process is being stopped.
    Stopping {
        /// The start time.
        started_at: Timestamp,
        /// The grace period in seconds.
        grace_s: i64,
    },
    /// The process has exited.
    Exited(Termination),
}

impl State {
    /// Returns whether a process may exist.
    pub fn is_alive(&self) -> bool {
        matches!(
            self,
            Self::Creating | Self::Running { .. } | Self::Stopping { .. }
        )
    }

    /// Returns the start time, if the process is known to be running.
    pub fn started_at(&self) -> Option<Timestamp> {
        match self {
            Self::Running { started_at } | Self::Stopping { started_at, .. } => Some(*started_at),
            _ => None,
        }
    }

    /// Returns how the instance ended, if it has.
    pub fn ended(&self) -> Option<&Termination> {
        match self {
            Self::Exited(ended) => Some(ended),
            _ => None,
        }
    }
}

/// How an instance ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Termination {
    /// Exit code.
    pub code: i32,
    /// Signal, when killed by one.
    pub signal: Option<i32>,
    /// `Completed`, `Error`, `OOMKilled`, `StartError`, …
    pub reason: String,
    /// Termination message.
    pub message: Option<String>,
    /// Start of its process; `None`: never ran.
    pub started_at: Option<Timestamp>,
    /// The exit time.
    pub finished_at: Timestamp,
    /// `skiff://…`.
    pub container_id: String,
    /// Another instance follows, whatever the exit code.
    #[serde(default)]
    pub again: bool,
}

/// Returns the ID of an instance in the supervisor.
pub fn instance_id(container: &str, attempt: u32) -> String {
    format!("{container}-{attempt}")
}

/// Returns the ID in container statuses: 64 hexadecimal digits as with other runtimes, stable for an
/// instance.
pub fn container_id(pod_uid: &str, container: &str, attempt: u32) -> String {
    use sha2::Digest as _;
    let digest = sha2::Sha256::digest(format!("{pod_uid}/{container}/{attempt}"));
    format!("skiff://{}", hex::encode(digest))
}
