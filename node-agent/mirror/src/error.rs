//! The failures of a pass, and which of them a retry can cure.

use std::{
    ffi::OsStr,
    io::{self, ErrorKind},
    os::unix::ffi::OsStrExt as _,
    path::PathBuf,
};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// A failure to open or update a replica.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants and their fields")]
pub enum Error {
    #[error("the copy is in use by another transfer")]
    Busy,
    #[error("other transfers of very large directories use up the memory for copies")]
    NoMemory,
    #[error("the transfer was cancelled")]
    Cancelled,
    #[error("the files changed while they were copied")]
    Changed,
    #[error("only a complete copy of a still source can be labelled")]
    NotStill,
    #[error(
        "not enough space for the copy: it needs {needed} {unit} including a reserve, and {free} are free"
    )]
    NoSpace {
        needed: u64,
        free: u64,
        unit: &'static str,
    },
    #[error("cannot copy {path:?}: {reason}")]
    Unsupported { path: PathBuf, reason: String },
    #[error("{action} {path:?}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("the copy of {0:?} differs from its source")]
    Mismatch(PathBuf),
    #[error("the connection to the other node failed")]
    Stream(#[source] io::Error),
    #[error("a record of the transfer is damaged or out of order")]
    Malformed,
    #[error("the copy or the other node has format {0}, which this release does not know")]
    Version(u64),
    #[error("on the other node: {message}")]
    Peer { message: String, is_permanent: bool },
}

impl Error {
    /// Whether a retry cannot succeed until somebody acts, here or on the peer.
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::NotStill | Self::NoSpace { .. } | Self::Unsupported { .. } | Self::Version(_) => true,
            Self::Peer { is_permanent, .. } => *is_permanent,
            Self::Io { source, .. } => matches!(
                source.kind(),
                ErrorKind::StorageFull
                    | ErrorKind::QuotaExceeded
                    | ErrorKind::FileTooLarge
                    | ErrorKind::TooManyLinks
                    | ErrorKind::ReadOnlyFilesystem
                    | ErrorKind::PermissionDenied
                    | ErrorKind::Unsupported
                    | ErrorKind::InvalidInput
                    | ErrorKind::InvalidData
                    | ErrorKind::InvalidFilename
                    | ErrorKind::ArgumentListTooLong
            ),
            _ => false,
        }
    }

    /// Whether this node's disk is too full.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, Self::NoSpace { .. })
            || matches!(self, Self::Io { source, .. } if source.kind() == ErrorKind::StorageFull)
    }

    pub(crate) fn unsupported(path: &[u8], reason: impl Into<String>) -> Self {
        Self::Unsupported {
            path: shown(path),
            reason: reason.into(),
        }
    }
}

/// Returns a path for a message, which must fit an event.
pub(crate) fn shown(path: &[u8]) -> PathBuf {
    match path.len() {
        0 => ".".into(),
        1..=200 => OsStr::from_bytes(path).into(),
        length => OsStr::from_bytes(&[&path[..100], b"...", &path[length - 100..]].concat()).into(),
    }
}

pub(crate) trait Context<T>: Sized {
    /// Names the action that failed, and the entry of the tree.
    fn at(self, action: &'static str, path: &[u8]) -> Result<T>;

    /// Like [`Self::at`], for a file outside the tree.
    fn on(self, action: &'static str, path: impl AsRef<OsStr>) -> Result<T> {
        self.at(action, path.as_ref().as_bytes())
    }
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn at(self, action: &'static str, path: &[u8]) -> Result<T> {
        self.map_err(|error| Error::Io {
            action,
            path: shown(path),
            source: error.into(),
        })
    }
}
