//! The manifests folder, whose objects a server applies as an API client. The main path is [`apply::run`].
//!
//! The server keeps two files. The *report* holds the result of its last attempt, for commands to show. The
//! *inventory* lists the objects that it created from the folder, which are the only ones that [`prune`]
//! deletes.

pub mod apply;
mod folder;
mod inventory;
mod kinds;
mod plain;
pub mod prune;
mod report;
mod trust;

use std::{
    io,
    path::{Path, PathBuf},
};

use skiff_support::{AtomicFile, versioned::FormatError};

pub use self::{
    folder::{FolderError, Manifest, read_whole},
    report::Report,
    trust::TrustError,
};

/// The name of the report's file.
pub const REPORT_FILE: &str = "manifests-report.json";
/// The name of the inventory's file.
pub const INVENTORY_FILE: &str = "manifests-created.json";

/// The paths of the files that the server keeps.
#[derive(Clone, Debug)]
pub struct StateFiles {
    /// The report, which is valid only while the server runs.
    pub report: PathBuf,
    /// The inventory, which must last as long as the cluster.
    pub inventory: PathBuf,
}

/// A failure to read or write one of the [`StateFiles`].
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The file is unreadable, corrupt, or from a newer release.
    #[error(transparent)]
    Read(#[from] FormatError),
    /// The file could not be replaced.
    #[error("write {path:?}")]
    Write {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

fn write_state(path: &Path, text: &str) -> Result<(), StateError> {
    let written = AtomicFile::new(path).private().shared().write(text);
    written.map_err(|source| StateError::Write {
        path: path.to_owned(),
        source,
    })
}
