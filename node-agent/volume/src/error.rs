//! Errors of volumes. Their texts appear in `FailedMount` events.

use std::{io, path::PathBuf};

use skiff_protocol::messages::StartFailure;

use crate::{
    certificate::{KeyError, Refusal},
    ids::IdError,
    local::StoreError,
};

/// The reason that one volume could not be set up or torn down.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Error {
    #[error("{0} volumes are not supported by skiff")]
    UnsupportedKind(String),
    #[error("this kind of projected source is not supported")]
    UnsupportedProjection,
    #[error(transparent)]
    Block(#[from] crate::block::BlockError),
    #[error(transparent)]
    Csi(#[from] skiff_csi::Error),
    #[error("emptyDir volumes with the medium {0:?} are not supported by skiff")]
    UnsupportedMedium(String),
    #[error("the medium {0:?} must match exactly one size of huge pages that the pod requests")]
    HugePageSize(String),
    #[error(
        "mounting huge pages needs root, but this node runs rootless; use a hostPath volume of a hugetlbfs instead"
    )]
    RootlessHugePages,
    #[error("{}", .0.message)]
    Image(skiff_image_pull::PullFailure),
    #[error("the pod ended before the volume was ready")]
    PodEnded,
    /// The owner of a file does not exist in the pod's user namespace.
    #[error(transparent)]
    Owner(IdError),
    #[error("{action} {path:?}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error(transparent)]
    Api(Box<kube::Error>),
    #[error("{}", StartFailure::NotFound { kind, name })]
    NotFound { kind: &'static str, name: String },
    #[error("no ClusterTrustBundle of the signer {0:?} matches the label selector")]
    NoTrustBundle(String),
    #[error("credential bundle is not issued yet")]
    NotIssued,
    #[error("skiff supports at most {0} podCertificate sources in a pod")]
    TooManyCertificates(usize),
    #[error("the PodCertificateRequest was deleted")]
    RequestDeleted,
    /// Repeats the text of the last failure until the next attempt.
    #[error("{0}")]
    CertificateBackoff(String),
    #[error(transparent)]
    CertificateRefused(#[from] Refusal),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("{}", StartFailure::MissingVolumeKey { kind: object, key })]
    MissingKey { object: String, key: String },
    #[error(
        "the files of the pod's ConfigMap, Secret, downward API and projected volumes would take more than {} MiB",
        crate::space::MAX_BYTES >> 20
    )]
    TooManyBytes,
    /// A field of the downward API cannot be resolved.
    #[error(transparent)]
    Field(skiff_pod_spec::downward::Error),
    #[error("failed to fetch token")]
    Token(#[source] Option<Box<kube::Error>>),
    #[error("hostPath type check failed: {path} is not a {expected}")]
    HostPathType { path: String, expected: &'static str },
    #[error(
        "enter {folder:?}: Permission denied for the user of this rootless node; run `{command}` on the node"
    )]
    ClosedFolder { folder: PathBuf, command: String },
    #[error("unknown hostPath type {0:?}")]
    UnknownHostPathType(String),
    #[error(transparent)]
    HostPath(#[from] skiff_host_paths::Error),
    #[error("PersistentVolumeClaim {0:?} is not bound")]
    Unbound(String),
    #[error("PersistentVolumeClaim {0:?} was not created for this pod (pod is not owner)")]
    NotOwner(String),
    #[error("PersistentVolume {0:?} is bound to another claim")]
    OtherClaim(String),
    #[error("the node affinity of PersistentVolume {0:?} does not match this node")]
    NodeAffinity(String),
    #[error(
        "PersistentVolume {0:?} uses the ReadWriteOncePod access mode and is already in use by another pod"
    )]
    InUse(String),
    #[error("PersistentVolume {0:?} is moving to node {1}")]
    Moving(String, String),
    #[error("PersistentVolume {0:?} is still being filled from its data source")]
    Filling(String),
    #[error("PersistentVolume {0:?} waits until the nodes have looked for newer copies and backups")]
    Surveying(String),
    #[error(transparent)]
    Nfs(#[from] crate::nfs::NfsError),
    #[error(transparent)]
    Placement(#[from] skiff_protocol::volume::InvalidRecord),
    #[error(transparent)]
    Unresponsive(#[from] skiff_tasks::offload::Unresponsive),
    #[error(transparent)]
    NewerRecord(skiff_support::versioned::FormatError),
    #[error("{record:?} names the unknown volume plugin {plugin:?}; run the skiff version that wrote it")]
    UnknownPlugin { record: PathBuf, plugin: String },
    /// An unmount or a deletion failed. `ResourceBusy` names a mount point that the agent did not make.
    #[error(transparent)]
    Remove(io::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Error {
    /// Returns a function that adds the action and the path to an I/O error.
    pub(super) fn io(action: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self::Api(Box::new(error))
    }
}
