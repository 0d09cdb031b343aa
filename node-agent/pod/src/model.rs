//! What is known of a pod on this node: plain values that [`super::plan`] and [`super::status`] decide on, kept in
//! `<run dir>/pods/<uid>/pod.json` so that an agent started after a crash goes on where the last one stopped.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, ResourceRequirements};
use serde::{Deserialize, Serialize};
use skiff_pod_network::PodAddress;
use skiff_pod_spec::pod::{Kind, containers};

/// Reason of a pod that took more of its node than it may.
pub(crate) const EVICTED: &str = "Evicted";

/// The start of the status message of a pod that was evicted for its node's sake, not for exceeding a limit of its own.
pub const NODE_WAS_LOW: &str = "The node was low on resource: ";

/// The status reason and message of a pod that a shutdown has terminated.
pub(crate) const SHUTDOWN_REASON: &str = "Terminated";
pub(crate) const SHUTDOWN_MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";

/// The waiting reasons just after a failed pull, and during the backoff that follows.
pub(crate) const ERR_IMAGE_PULL: &str = "ErrImagePull";
pub(crate) const IMAGE_PULL_BACK_OFF: &str = "ImagePullBackOff";

/// Resources by container name.
pub type Resources = BTreeMap<String, ResourceRequirements>;

/// A pod as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct View {
    /// Namespaces, supervisor and network.
    #[serde(skip)]
    pub sandbox: Sandbox,
    /// Addresses of the pod, once it had them.
    #[serde(default)]
    pub ip: Option<PodAddress>,
    /// Volumes and the files beside them.
    #[serde(skip)]
    pub volumes: Step,
    /// By container name, all kinds.
    pub containers: BTreeMap<String, Instance>,
    /// Removed from the API; nobody reads its status any more.
    #[serde(skip)]
    pub gone: bool,
    /// When this node first saw the pod.
    pub start_time: Option<Timestamp>,
    /// When its containers were first told to end.
    pub terminating_since: Option<Timestamp>,
    /// The node gave up on the pod: reason and message of its status.
    pub failure: Option<(String, String)>,
    /// The node does not give what the pod asks for now: the `PodResizePending` condition.
    #[serde(skip)]
    pub resize_pending: Option<PendingResize>,
    /// A container of `spec.containers` has begun in this sandbox: init containers are through.
    #[serde(default)]
    pub initialized: bool,
}

impl View {
    /// Returns whether the node has evicted the pod.
    pub fn is_evicted(&self) -> bool {
        self.failure.as_ref().is_some_and(|(reason, _)| reason == EVICTED)
    }

    /// Takes note of what the pod asks for now, and asked for before. Another image is looked for at once, whatever came of the
    /// one before.
    pub fn follow(&mut self, before: &Pod, now: &Pod) {
        let before = containers(before);
        for (_, container) in containers(now) {
            let old = before.iter().find(|(_, old)| old.name == container.name);
            let instance = self.containers.entry(container.name).or_default();
            if old.is_some_and(|(_, old)| old.image != container.image) {
                instance.image = Image::Unknown;
                instance.hold = None;
                instance.backoff_s = 0;
            }
        }
    }

    /// Takes note of what was found running: container and instance. Whoever started it may have ended before it noted what
    /// follows from that; a stop that was under way is asked for again by the plan.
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
            // Unknown without `pod.json`. Left empty, it would count as a changed image and restart the container.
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

    /// Marks all containers that have ended, except ephemeral ones, to run again, beginning with the init containers.
    pub fn restart_all(&mut self, pod: &Pod) {
        self.initialized = false;
        for (kind, container) in containers(pod) {
            if let Some(State::Exited(ended)) = self.containers.get_mut(&container.name).map(|i| &mut i.state)
            {
                ended.again = kind != Kind::Ephemeral;
            }
        }
    }

    /// The sandbox is gone, or was never there: in the next one init containers run before the others once more.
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

/// Conditions that are there only while what they say is so.
pub(crate) const RESIZE_PENDING: &str = "PodResizePending";

/// A resize that the node has not granted.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingResize {
    /// `Deferred` or `Infeasible`.
    pub reason: &'static str,
    /// The resource that is lacking.
    pub message: String,
    /// The resources that the containers keep meanwhile.
    pub allocated: Resources,
}

/// How far the sandbox is.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Sandbox {
    /// Not there.
    #[default]
    Absent,
    /// Being made.
    Creating,
    /// There. `None`: the pod uses the host's network.
    Ready(Option<PodAddress>),
    /// Could not be made; tried again later.
    Failed(Hold),
    /// Being taken down.
    Removing,
    /// Taken down for good.
    Removed,
}

/// How far a preparation is.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Step {
    /// Not begun.
    #[default]
    Absent,
    /// Under way.
    Doing,
    /// Done.
    Ready,
    /// Failed; tried again later.
    Failed(Hold),
}

/// A reason to wait, as the container status shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Hold {
    /// `ImagePullBackOff`, `CreateContainerConfigError`, …
    pub reason: String,
    /// Text for people.
    pub message: String,
    /// Try again then.
    pub until: Timestamp,
}

impl Hold {
    /// Returns whether the container waits because pulling its image has failed.
    pub fn is_image_pull(&self) -> bool {
        matches!(self.reason.as_str(), ERR_IMAGE_PULL | IMAGE_PULL_BACK_OFF)
    }
}

/// One container.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Instance {
    /// Its image.
    #[serde(skip)]
    pub image: Image,
    /// The current instance.
    pub state: State,
    /// Number of the current instance, from 0: the restart count.
    pub attempt: u32,
    /// Why the next instance can't be created yet.
    #[serde(skip)]
    pub hold: Option<Hold>,
    /// How the instance before the current one ended.
    pub last: Option<Ended>,
    /// Seconds the next restart waits after the current instance's end; 0: none.
    pub backoff_s: u32,
    /// Seconds the current instance waited for its start.
    #[serde(skip)]
    pub waited_s: u32,
    /// Readiness as probed.
    pub ready: bool,
    /// Startup probe has passed and the postStart hook has run.
    pub started: bool,
    /// The postStart hook runs: to others the container does not run yet.
    #[serde(skip)]
    pub hooking: bool,
    /// Its liveness or startup probe gave up on it: the message.
    #[serde(default)]
    pub unhealthy: Option<Unhealthy>,
    /// The current instance was told to end for another one to follow.
    #[serde(default)]
    pub again: bool,
    /// Image name the current instance was created with.
    pub image_name: String,
    /// Image id as in the status.
    pub image_id: String,
    /// Stop signal of the image.
    pub stop_signal: Option<String>,
    /// What the current instance has been given of cpu and memory; none of one that an older agent has started.
    #[serde(default)]
    pub given: Option<ResourceRequirements>,
    /// Its being given something else.
    #[serde(skip)]
    pub resize: Step,
}

/// A probe that gave up on a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unhealthy {
    /// Event text.
    pub message: String,
    /// Grace period of the probe, if it has one of its own.
    pub grace_s: Option<i64>,
}

/// An image on its way.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Image {
    /// Not looked for.
    #[default]
    Unknown,
    /// Being looked for or pulled.
    Pulling {
        /// What the status still says, from the failure before.
        hold: Option<Hold>,
        /// Seconds of the back-off before, 0: none.
        backoff_s: u32,
    },
    /// In the store.
    Present,
    /// Not to be had now.
    Failed {
        /// What the status says.
        hold: Hold,
        /// Seconds of the back-off.
        backoff_s: u32,
        /// The back-off runs; before, for a moment, the status shows the error itself: the reason has changed from ErrImagePull to ImagePullBackOff.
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
    /// Its process runs.
    Running {
        /// Since when.
        started_at: Timestamp,
    },
    /// It was told to end.
    Stopping {
        /// Since when it runs.
        started_at: Timestamp,
        /// Seconds it was given.
        grace_s: i64,
    },
    /// Its process has ended.
    Exited(Ended),
}

impl State {
    /// A process may exist.
    pub fn is_alive(&self) -> bool {
        matches!(
            self,
            Self::Creating | Self::Running { .. } | Self::Stopping { .. }
        )
    }

    /// The process is known to run.
    pub fn started_at(&self) -> Option<Timestamp> {
        match self {
            Self::Running { started_at } | Self::Stopping { started_at, .. } => Some(*started_at),
            _ => None,
        }
    }

    /// How it ended, once it has.
    pub fn ended(&self) -> Option<&Ended> {
        match self {
            Self::Exited(ended) => Some(ended),
            _ => None,
        }
    }
}

/// How an instance ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ended {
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
    /// End.
    pub finished_at: Timestamp,
    /// `skiff://…`.
    pub container_id: String,
    /// Another instance follows, whatever the exit code.
    #[serde(default)]
    pub again: bool,
}

/// The id the supervisor knows an instance by.
pub fn instance_id(container: &str, attempt: u32) -> String {
    format!("{container}-{attempt}")
}

/// The id in container statuses: as other runtimes', 64 hexadecimal digits; the same for the same instance.
pub fn container_id(pod_uid: &str, container: &str, attempt: u32) -> String {
    use sha2::Digest as _;
    let digest = sha2::Sha256::digest(format!("{pod_uid}/{container}/{attempt}"));
    format!("skiff://{}", hex::encode(digest))
}
