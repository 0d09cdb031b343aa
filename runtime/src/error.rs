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

/// The error number at the bottom of `error`, if the kernel gave one.
pub(crate) fn errno(error: &io::Error) -> Option<i32> {
    error.raw_os_error().or_else(|| {
        let step = error.get_ref()?.downcast_ref::<Step>()?;
        errno(&step.source)
    })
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
        }
    }
}

impl From<Failure> for io::Error {
    fn from(f: Failure) -> Self {
        let kind = f
            .errno
            .map_or(io::ErrorKind::Other, |n| io::Error::from_raw_os_error(n).kind());
        io::Error::new(kind, f.text)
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
}
