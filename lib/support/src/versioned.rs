//! JSON state files with a top-level `version`.
//!
//! Release 0.1.0 wrote no `version`, which means 1, and ignores the field when it reads. Raise a file's
//! version when an older release would misread the file; a field that it can safely ignore needs no new
//! version.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// The format of one state file.
#[derive(Clone, Copy, Debug)]
pub struct Format {
    /// The version that this release writes, and the newest that it reads.
    pub version: u32,
    /// Tells the user how to repair a corrupt file.
    pub remedy: &'static str,
}

/// A state file that exists but cannot be used. It is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// Reading failed.
    #[error("read {path:?}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The content does not parse.
    #[error("{path:?} is corrupt ({cause}); {remedy}")]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The parser's complaint.
        cause: serde_json::Error,
        /// From the file's [`Format`].
        remedy: &'static str,
    },
    /// Another release wrote it.
    #[error(
        "{path:?} has format version {found}, but this skiff reads up to version {supported}; \
         use the newer skiff release that wrote it"
    )]
    Unsupported {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        found: u32,
        /// The newest version that this release reads.
        supported: u32,
    },
}

#[derive(Serialize)]
struct VersionedContent<'a, T> {
    version: u32,
    #[serde(flatten)]
    content: &'a T,
}

#[derive(Deserialize)]
struct Tag {
    version: Option<u32>,
}

impl Format {
    /// Describes an error of [`read`](Self::read) with its cause, and always with the remedy. Use this for a
    /// file that the user may give up even if it is intact.
    pub fn explain(self, error: &FormatError) -> String {
        match error {
            FormatError::Corrupt { .. } => error.to_string(),
            FormatError::Read { .. } => format!("{}; {}", crate::chain(error), self.remedy),
            FormatError::Unsupported { .. } => format!("{error}, or {}", self.remedy),
        }
    }

    /// Reads a file; `None` only if it does not exist.
    ///
    /// # Errors
    /// See [`FormatError`]. The caller must not overwrite the file after any of them.
    pub fn read<T: DeserializeOwned>(self, path: &Path) -> Result<Option<T>, FormatError> {
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|source| FormatError::Read {
                path: path.into(),
                source,
            })?,
        };
        let corrupt = |cause| FormatError::Corrupt {
            path: path.into(),
            cause,
            remedy: self.remedy,
        };
        // The version first: a newer file may have any shape.
        let tag: Tag = serde_json::from_slice(&bytes).map_err(corrupt)?;
        let found = tag.version.unwrap_or(1);
        if !(1..=self.version).contains(&found) {
            return Err(FormatError::Unsupported {
                path: path.into(),
                found,
                supported: self.version,
            });
        }
        serde_json::from_slice(&bytes).map(Some).map_err(corrupt)
    }

    /// Serializes a struct with this format's version.
    ///
    /// # Panics
    /// If `content` does not serialize to a JSON object.
    pub fn encode(self, content: &impl Serialize) -> String {
        let tagged = VersionedContent {
            version: self.version,
            content,
        };
        serde_json::to_string(&tagged).expect("a state file is a JSON object")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT: Format = Format {
        version: 1,
        remedy: "restore it",
    };

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct State {
        id: u32,
    }

    fn read(text: &str) -> Result<Option<State>, FormatError> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        std::fs::write(&path, text).unwrap();
        FORMAT.read(&path)
    }

    #[test]
    fn a_file_without_a_version_is_version_one() {
        let written = FORMAT.encode(&State { id: 7 });
        assert_eq!(written, r#"{"version":1,"id":7}"#);
        for text in [&written, r#"{"id":7}"#] {
            assert_eq!(read(text).unwrap(), Some(State { id: 7 }));
        }
    }

    #[test]
    fn only_a_missing_file_is_absent() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(FORMAT.read::<State>(&dir.path().join("missing")).unwrap(), None);
        assert!(matches!(
            FORMAT.read::<State>(dir.path()),
            Err(FormatError::Read { .. })
        ));
        for text in [
            "",
            "{",
            "{}",
            "null",
            r#"{"id":"7"}"#,
            r#"{"version":"1","id":7}"#,
        ] {
            let message = read(text).unwrap_err().to_string();
            assert!(message.contains("state.json\" is corrupt"), "{message}");
            assert!(message.ends_with("restore it"), "{message}");
        }
    }

    #[test]
    fn a_newer_version_is_named_whatever_its_shape() {
        for text in [r#"{"version":2,"id":7}"#, r#"{"version":2,"ids":[7]}"#] {
            assert!(matches!(
                read(text),
                Err(FormatError::Unsupported { found: 2, .. })
            ));
        }
    }
}
