//! Reads JSON state files that carry a format version.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, de::DeserializeOwned};

/// A state file that exists but cannot be used. Callers add the remedy.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Reading failed.
    #[error("cannot read {path:?}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The content does not match its version's format.
    #[error("{path:?} is corrupt: {error}")]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: serde_json::Error,
    },
    /// Another release wrote it.
    #[error("{path:?} has format version {found}, but this skiff reads version {supported}")]
    Version {
        /// The file.
        path: PathBuf,
        /// The file's version.
        found: u64,
        /// The version that was expected.
        supported: u64,
    },
}

/// Reads a JSON object whose `version` key, 1 if absent, must be `supported`. Returns `None` if there is no file.
///
/// # Errors
/// The version is checked first, so that a newer format is not reported as corrupt.
pub fn read<T: DeserializeOwned>(path: &Path, supported: u64) -> Result<Option<T>, ReadError> {
    #[derive(Deserialize)]
    struct Header {
        version: Option<u64>,
    }
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            return Err(ReadError::Io {
                path: path.into(),
                error,
            });
        }
    };
    let corrupt = |error| ReadError::Corrupt {
        path: path.into(),
        error,
    };
    let header: Header = serde_json::from_slice(&text).map_err(corrupt)?;
    let found = header.version.unwrap_or(1);
    if found != supported {
        return Err(ReadError::Version {
            path: path.into(),
            found,
            supported,
        });
    }
    serde_json::from_slice(&text).map(Some).map_err(corrupt)
}
