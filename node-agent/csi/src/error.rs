//! Errors of CSI volumes and drivers. Their texts appear in events.

use std::{io, path::PathBuf};

use skiff_plugins::{CallError, Code};
use skiff_support::versioned::FormatError;

/// A failed operation on a CSI volume or driver.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Error {
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    NotRegistered(String),
    #[error("{0:?} is not a valid name for a CSI driver")]
    DriverName(String),
    #[error("the driver supports the CSI versions {0:?}, but version 1 is required")]
    Versions(Vec<String>),
    #[error("NodeGetInfo returned no node ID")]
    NoNodeId,
    #[error("the driver reports the topology {key}={value}, but the Node has another value for that label")]
    Topology { key: String, value: String },
    #[error(
        "volume mode {mode:?} not supported by driver {driver}: no CSIDriver lists it in volumeLifecycleModes"
    )]
    Lifecycle { driver: String, mode: &'static str },
    #[error(
        "PersistentVolume {0:?} uses the ReadWriteOncePod access mode and is already in use by another pod"
    )]
    InUse(String),
    #[error("the pod's inline CSI volume {0:?} has the name of a PersistentVolume that it uses; rename it")]
    NameClash(String),
    #[error(
        "the driver mounted the volume in the host's mount namespace, but skiff's /var/lib/kubelet exists only in pods"
    )]
    MountedOnHost,
    #[error("VolumeAttachment {name} is not attached: {reason}")]
    NotAttached { name: String, reason: String },
    #[error("the key {key:?} of Secret {secret} is not UTF-8 text, which CSI requires")]
    BinarySecret { secret: String, key: String },
    #[error("get a ServiceAccount token for the driver")]
    Token(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("{method}")]
    Call { method: &'static str, source: CallError },
    #[error("parse the Node's annotation csi.volume.kubernetes.io/nodeid")]
    NodeIds(#[source] serde_json::Error),
    #[error("{method} {path}")]
    Api {
        method: http::Method,
        path: String,
        source: Box<kube::Error>,
    },
    #[error("{action} {path:?}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("the driver has left a mount or files at {0:?}, which skiff does not delete")]
    Remains(PathBuf),
    #[error(transparent)]
    Record(FormatError),
    #[error("the pod ended before the volume was ready")]
    PodEnded,
    #[error("the driver did not respond in time for the shutdown")]
    Shutdown,
}

impl Error {
    /// Returns a function that adds the action and the path to an I/O error.
    pub(crate) fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }

    /// Returns the status code of a failed call to a driver.
    pub(crate) fn code(&self) -> Option<Code> {
        match self {
            Self::Call { source, .. } => Some(source.code()),
            _ => None,
        }
    }

    /// Returns whether the driver has refused a call. After any other failure, the call may have succeeded or
    /// still run.
    pub(crate) fn is_final(&self) -> bool {
        use Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
        !matches!(
            self.code(),
            None | Some(Aborted | Cancelled | DeadlineExceeded | ResourceExhausted | Unavailable)
        )
    }

    /// Returns the HTTP status of a request that the API server has refused.
    pub(crate) fn status(&self) -> Option<u16> {
        let Self::Api { source, .. } = self else {
            return None;
        };
        match &**source {
            kube::Error::Api(status) => Some(status.code),
            _ => None,
        }
    }

    pub(crate) fn log(&self, message: &str) {
        tracing::warn!(error = skiff_support::chain(self), "{message}");
    }
}
