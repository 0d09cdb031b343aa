//! Repositories for volume backups: their definition, keys and storage. Functions that derive keys or do I/O
//! block.
//!
//! ```text
//! BASE/skiff-backups.json    the marker: the repository's ID, and a check of its password
//! BASE/NAMESPACE/CLAIM/      a restic repository with a key of its own
//!     rejected/              the backups that recoveries have given up, which restic does not read
//! ```
//!
//! Only servers and administrators see a [`Definition`]. A node gets a [`Grant`] for one claim, and a permit
//! for each [`Operation`]. The *base* is the directory or bucket prefix that holds a repository, and a
//! *permit* is a signed URL, or an empty string for a directory.

mod access;
pub mod catalog;
mod definition;
mod keys;
mod lock;
mod ownership;
pub mod rejections;
pub mod s3;
mod store;
#[cfg(test)]
mod tests;

use std::{io, path::PathBuf};

pub use self::{access::*, definition::*, keys::*, lock::*, ownership::*, store::*};

/// An error of a repository. No variant quotes a secret or a signed URL.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Error {
    #[error("{key} must be {expected}")]
    Invalid {
        key: &'static str,
        expected: &'static str,
    },
    #[error("its Secret has the unknown key {0:?}")]
    UnknownKey(String),
    #[error("it is not initialized: run `skiff volume repository init`")]
    Uninitialized,
    #[error("{0} has no {MARKER}: a directory must be mounted, and the same on every machine")]
    NoMarker(String),
    #[error("{MARKER} in {0} is corrupt, or from a newer release")]
    InvalidMarker(String),
    #[error("{0} holds another repository than the one that was added: check what is mounted there")]
    OtherRepository(String),
    #[error("wrong password for {0}")]
    WrongPassword(String),
    #[error("{0} has files but no {MARKER}: choose an empty directory or prefix")]
    NotEmpty(String),
    #[error("{0} is missing from the repository")]
    Missing(String),
    #[error("{0} in the repository is corrupt: run `restic check`")]
    Corrupt(String),
    #[error("{0} is corrupt; move that file out of the repository to go on without its backup")]
    UnreadableRecord(String),
    #[error("{0} is too large")]
    TooLarge(String),
    #[error("{action} {path:?}")]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("prepare a request to S3")]
    Client(#[source] io::Error),
    #[error("send a request to S3")]
    Send(#[source] skiff_http::outside::Error),
    #[error("S3 answered {status} {code}")]
    Refused {
        status: reqwest::StatusCode,
        code: String,
    },
    #[error(
        "S3 refused the region {used} ({code}), and expects {expected}; set that with --s3-region, or with --backup-s3-region for \
         backups of the control plane"
    )]
    WrongRegion {
        code: String,
        used: String,
        expected: String,
    },
    #[error("restic has locked the repository; if it no longer runs, use `restic unlock`")]
    Locked,
    #[error("the server's answer is no S3 listing")]
    InvalidListing,
    #[error("no permit for {0}")]
    Denied(String),
    #[error("there is no such backup; see `skiff volume backups`")]
    NoBackup,
    #[error("several backups match; choose one from `skiff volume backups`, as CLAIM@ID")]
    Ambiguous,
    #[error("the list is incomplete, because it is too long: name a claim")]
    TooMany,
}

impl Error {
    /// Whether a retry cannot succeed until somebody acts.
    pub fn is_permanent(&self) -> bool {
        match self {
            // S3 reports a stalled upload with the status 400. minio-go, which restic uses, retries it too.
            Self::Refused { code, .. } if code == "RequestTimeout" => false,
            Self::Refused { status, .. } => !matches!(status.as_u16(), 408 | 429 | 500 | 502..=504),
            // A missing file can be transient, because pruning replaces index files.
            Self::Missing(_) | Self::Send(_) | Self::Denied(_) | Self::Locked => false,
            _ => true,
        }
    }
}
