//! Errors: `io::Error` with the failed operation as context.
//!
//! The public interface uses `io::Error`, because every failure here comes from the kernel.
//! [`Context::context`] adds the operation and its object and keeps the kind and the error number.

use std::{fmt, io};

#[derive(Debug)]
struct Step {
    what: String,
    source: io::Error,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The text includes the causes, because an io::Error prints only its own text and callers show it to
        // users unchanged.
        write!(f, "{}: {}", self.what, self.source)
    }
}

impl std::error::Error for Step {}

/// Adds the failed operation to an error.
pub(crate) trait Context<T> {
    /// Wraps the error with `what`, which names the operation and its object.
    fn context(self, what: impl FnOnce() -> String) -> io::Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, what: impl FnOnce() -> String) -> io::Result<T> {
        self.map_err(|e| {
            let source = e.into();
            io::Error::new(source.kind(), Step { what: what(), source })
        })
    }
}

/// A step of a container's start whose failure the command line words as runc does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Stage {
    /// An entry of `mounts` could not be mounted.
    Mount,
    /// The program was found, but could not be executed.
    Exec,
}

/// An error that is marked with its [`Stage`]. The mark adds no text.
#[derive(Debug)]
struct StageError {
    stage: Stage,
    source: io::Error,
}

impl fmt::Display for StageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.source, f)
    }
}

impl std::error::Error for StageError {}

impl Stage {
    /// Marks an error with this stage, and keeps its kind and its text.
    pub(crate) fn mark(self, source: io::Error) -> io::Error {
        io::Error::new(source.kind(), StageError { stage: self, source })
    }

    /// Returns the stage of a marked error, unless context has been added to it since.
    pub(crate) fn from_error(error: &io::Error) -> Option<Self> {
        Some(error.get_ref()?.downcast_ref::<StageError>()?.stage)
    }
}

/// The error number at the bottom of `error`, if the kernel gave one.
pub(crate) fn errno(error: &io::Error) -> Option<i32> {
    error.raw_os_error().or_else(|| {
        let inner = error.get_ref()?;
        match inner.downcast_ref::<Step>() {
            Some(step) => errno(&step.source),
            None => errno(&inner.downcast_ref::<StageError>()?.source),
        }
    })
}

/// Whether the kernel failed to read a file that may be there and intact. False if the file is missing or
/// corrupt.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    errno(error).is_some_and(|errno| !matches!(errno, libc::ENOENT | libc::ENOTDIR | libc::EISDIR))
}

/// Builds the error for an invalid request or configuration.
pub(crate) fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text.into())
}

/// An error in a form that crosses a process boundary.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(crate) struct Failure {
    text: String,
    errno: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stage: Option<Stage>,
}

impl From<io::Error> for Failure {
    fn from(e: io::Error) -> Self {
        // Map kinds that std creates without an errno to the matching errno, so that they survive
        // serialization.
        let errno = errno(&e).or(match e.kind() {
            io::ErrorKind::NotFound => Some(libc::ENOENT),
            io::ErrorKind::PermissionDenied => Some(libc::EACCES),
            io::ErrorKind::InvalidInput => Some(libc::EINVAL),
            io::ErrorKind::AlreadyExists => Some(libc::EEXIST),
            io::ErrorKind::AddrInUse => Some(libc::EADDRINUSE),
            _ => None,
        });
        Failure {
            text: e.to_string(),
            errno,
            stage: Stage::from_error(&e),
        }
    }
}

impl From<Failure> for io::Error {
    fn from(f: Failure) -> Self {
        let kind = f
            .errno
            .map_or(io::ErrorKind::Other, |n| io::Error::from_raw_os_error(n).kind());
        let error = io::Error::new(kind, f.text);
        match f.stage {
            Some(stage) => stage.mark(error),
            None => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_keeps_kind_and_text_across_processes() {
        let e: io::Result<()> = Err(io::Error::from_raw_os_error(libc::ENOENT));
        let e = e.context(|| "open /x".into()).unwrap_err();
        assert_eq!(errno(&e), Some(libc::ENOENT));
        let json = serde_json::to_string(&Failure::from(e)).unwrap();
        let back: io::Error = serde_json::from_str::<Failure>(&json).unwrap().into();
        assert_eq!(back.kind(), io::ErrorKind::NotFound);
        assert_eq!(
            back.to_string(),
            "open /x: No such file or directory (os error 2)"
        );
    }

    #[test]
    fn what_callers_tell_apart_keeps_its_kind_without_a_number() {
        for kind in [
            io::ErrorKind::NotFound,
            io::ErrorKind::PermissionDenied,
            io::ErrorKind::InvalidInput,
            io::ErrorKind::AlreadyExists,
            io::ErrorKind::AddrInUse,
        ] {
            let back = io::Error::from(Failure::from(io::Error::new(kind, "why")));
            assert_eq!((back.kind(), back.to_string().as_str()), (kind, "why"));
        }
    }

    #[test]
    fn the_stage_of_an_error_crosses_processes_and_is_not_guessed_from_its_text() {
        let marked = Stage::Mount.mark(io::Error::from_raw_os_error(libc::EACCES));
        assert_eq!(errno(&marked), Some(libc::EACCES));
        let json = serde_json::to_string(&Failure::from(marked)).unwrap();
        let back: io::Error = serde_json::from_str::<Failure>(&json).unwrap().into();
        assert_eq!(Stage::from_error(&back), Some(Stage::Mount));
        assert_eq!(back.kind(), io::ErrorKind::PermissionDenied);
        assert_eq!(back.to_string(), "Permission denied (os error 13)");
        assert_eq!(Stage::from_error(&io::Error::other("error mounting")), None);
    }
}
