//! Errors, whose texts appear in reports and from there in events.

use std::{io, time::Duration};

use skiff_protocol::volume::{Failure, Id, InvalidRecord, MAX_PAUSE, TRANSFER_RATE};
use skiff_volume::local::StoreError;

/// The longest message, which keeps a report with a failure of each task below its limit.
const MAX_MESSAGE_CHARS: usize = 500;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the API request failed")]
    Api(#[source] Box<kube::Error>),
    #[error("there was no answer in time")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("the PersistentVolume names no node")]
    NoOwner,
    #[error(transparent)]
    Record(#[from] InvalidRecord),
    #[error("the annotation {TRANSFER_RATE} must be 0 or a quantity of at least 1Ki; the default applies")]
    Rate,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Volume(#[from] skiff_volume::Error),
    #[error("create the checkpoint's directory")]
    Checkpoint(#[source] io::Error),
    #[error(transparent)]
    Mirror(#[from] skiff_mirror::Error),
    #[error(transparent)]
    Quiesce(#[from] skiff_pod::QuiesceError),
    #[error(
        "the latest changes could not be copied within a pause of {0:?}; raise {MAX_PAUSE}, or use XFS or Btrfs. On ext4 changed files are read whole, and on other filesystems all files"
    )]
    PauseExceeded(Duration),
    #[error(transparent)]
    Backup(#[from] skiff_volume_backup::Error),
    #[error(
        "{0} in the volume is a mount point, whose files would stay behind; move them into the volume and unmount it"
    )]
    MountPoint(String),
    #[error("the source volume no longer belongs to this namespace")]
    SourceRebound,
    #[error("this node has no complete copy of the volume")]
    NoCopy,
    #[error("the cluster has not assigned the volume to this node since its agent started")]
    Unassigned,
    #[error("the reader of the export has left")]
    Abandoned,
    #[error("the offer is invalid")]
    InvalidOffer,
    #[error(transparent)]
    Unwanted(#[from] skiff_volume_plan::node::Refusal),
    #[error("reach node {0}")]
    Unreachable(String, #[source] io::Error),
    #[error("node {node} refused the copy: {message}")]
    Refused {
        node: String,
        message: String,
        is_permanent: bool,
    },
    #[error("the copy to node {0} made no progress for {1:?}")]
    Stalled(String, Duration),
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        Self::Api(Box::new(error))
    }
}

impl Error {
    /// Whether a retry cannot succeed until somebody acts.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Store(error) | Self::Volume(skiff_volume::Error::Store(error)) => !matches!(
                error,
                StoreError::InUse(_) | StoreError::Copying(_) | StoreError::Importing(_)
            ),
            Self::Mirror(error) => error.is_permanent(),
            Self::Quiesce(error) => error.is_permanent(),
            Self::Backup(error) => error.is_permanent(),
            Self::Refused { is_permanent, .. } => *is_permanent,
            Self::Checkpoint(_)
            | Self::PauseExceeded(_)
            | Self::MountPoint(_)
            | Self::SourceRebound
            | Self::Stalled(..)
            | Self::NoCopy => true,
            _ => false,
        }
    }

    pub fn failure(&self, id: Id) -> Failure {
        Failure {
            id,
            message: shortened(self),
            is_permanent: self.is_permanent(),
        }
    }
}

/// Returns the text of an error for a report.
pub(crate) fn shortened(error: &(impl std::error::Error + 'static)) -> String {
    skiff_support::chain(error)
        .chars()
        .take(MAX_MESSAGE_CHARS)
        .collect()
}
