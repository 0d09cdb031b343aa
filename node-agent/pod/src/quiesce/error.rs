//! The ways in which a pause fails.

use std::{io, time::Duration};

use serde::{Deserialize, Serialize};
use skiff_protocol::volume::{MAX_PAUSE, QUIESCE};
use skiff_support::chain;

/// A pod could not be paused, or did not stay paused.
#[derive(Debug, thiserror::Error)]
#[error("the pause of pod {pod} failed: {cause}")]
pub struct QuiesceError {
    pod: String,
    cause: Cause,
}

impl QuiesceError {
    /// Returns whether a retry fails too, until the pod or the volume's settings change.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self.cause,
            Cause::NoFreezer
                | Cause::NoChildLists
                | Cause::Annotation { .. }
                | Cause::HookStart { .. }
                | Cause::HookFailed { .. }
                | Cause::HookTimeout(_)
                | Cause::NotResumed(_)
        )
    }
}

/// The cause of a failed pause. No variant has a `source`, because the watchdog sends the value to the agent.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Cause {
    #[error("the pod has no cgroup freezer")]
    NoFreezer,
    #[error(
        "SIGSTOP needs a kernel with CONFIG_PROC_CHILDREN; give the node a delegated cgroup v2 for the freezer, or annotate the claim \
         with `{QUIESCE}: hook` to run the pod's own commands"
    )]
    NoChildLists,
    #[error("with `{QUIESCE}: hook`, the pod's annotation {key} must be {expected}")]
    Annotation { key: String, expected: String },
    #[error("container {0} is not running, so its hooks cannot run")]
    NotRunning(String),
    #[error("the command of {key} cannot start: {reason}")]
    HookStart { key: String, reason: String },
    /// The output may be secret, so it goes only to the agent's log.
    #[error("the command of {key} exited with {code}; the agent's log has its output")]
    HookFailed { key: String, code: i32, output: String },
    #[error("the command of {0} did not end in time, and was killed")]
    HookTimeout(String),
    #[error("the pod is starting or stopping")]
    Changing,
    #[error("a probe, a container start or another pause has not ended")]
    Busy,
    #[error("the pause reached its limit of {0:?}; raise {MAX_PAUSE}")]
    Limit(Duration),
    #[error("one of its processes ran or ended during the pause")]
    Ran,
    #[error("the pod has not resumed, and may still be locked: {0}")]
    NotResumed(Box<Cause>),
    #[error("the pause was cancelled")]
    Cancelled,
    #[error("the process that paused it has died or hangs")]
    WatchdogLost,
    #[error("{0}")]
    Io(String),
}

impl Cause {
    pub fn hook_output(&self) -> Option<&str> {
        match self {
            Self::HookFailed { output, .. } => Some(output),
            Self::NotResumed(cause) => cause.hook_output(),
            _ => None,
        }
    }

    pub fn for_pod(self, pod: &str) -> QuiesceError {
        QuiesceError {
            pod: pod.into(),
            cause: self,
        }
    }

    pub fn at(path: &std::path::Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Io(format!("{path:?}: {error}"))
    }
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Self {
        Self::Io(chain(&error))
    }
}

/// Sleeps between two polls, or fails if the pause must end.
pub(super) type Tick<'a> = &'a dyn Fn() -> Result<(), Cause>;
