//! Private files: mode 0600 in a 0700 directory, replaced atomically and durably.

use std::{
    fs::{DirBuilder, File},
    io::{self, ErrorKind},
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::Path,
};

use skiff_support::AtomicFile;

use super::PkiError;

/// Returns the conversion of a failed operation on a file.
pub(super) fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PkiError {
    move |source| PkiError::File {
        operation,
        path: path.into(),
        source,
    }
}

/// Creates a directory and its parents, 0700.
pub(super) fn create_private_dir(dir: &Path) -> Result<(), PkiError> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(failed("create", dir))
}

/// Waits for the lock of a directory, which is held until the result is dropped.
pub(super) fn lock(dir: &Path) -> Result<File, PkiError> {
    let locked = File::open(dir).and_then(|dir| dir.lock().map(|()| dir));
    locked.map_err(failed("lock", dir))
}

/// Reads a file, creating it first if it is missing.
pub(super) fn read_or_make(
    path: &Path,
    make: impl FnOnce() -> Result<String, PkiError>,
) -> Result<String, PkiError> {
    if let Some(text) = read(path)? {
        return Ok(text);
    }
    let text = make()?;
    write_private(path, &text)?;
    Ok(text)
}

/// Reads a file; `None` if it is missing.
pub(super) fn read(path: &Path) -> Result<Option<String>, PkiError> {
    match std::fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(failed("read", path)),
    }
}

/// Writes a file so that a crash leaves the old content or the new, never a part. A file that has this
/// content already needs no disk space, so a server can start on a full disk.
///
/// # Errors
/// `File`.
pub fn write_private(path: &Path, text: &str) -> Result<(), PkiError> {
    write_private_bytes(path, text.as_bytes())
}

/// As [`write_private`].
pub(super) fn write_private_bytes(path: &Path, bytes: &[u8]) -> Result<(), PkiError> {
    // A file that cannot be read is replaced, because the caller has its whole content.
    let is_private = path
        .metadata()
        .is_ok_and(|found| found.permissions().mode() & 0o777 == 0o600);
    let is_current = is_private && std::fs::read(path).is_ok_and(|found| found == bytes);
    let write = || {
        if !is_current {
            return AtomicFile::new(path).private().shared().write(bytes);
        }
        // An earlier writer may have been killed between its rename and this fsync.
        match path.parent() {
            Some(dir) => File::open(dir)?.sync_all(),
            None => Ok(()),
        }
    };
    write().map_err(failed("write", path))
}
