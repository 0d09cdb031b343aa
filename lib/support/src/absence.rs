//! Tells a path that does not exist from one that cannot be read.

use std::{
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

/// Whether an error says that a path does not exist. That is also so if one of its parents is a file.
pub fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Turns the error for a path that does not exist into `None`.
///
/// # Errors
/// Every other error is kept.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_absent(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the paths in a directory. A missing path and a file have none.
///
/// # Errors
/// The directory, or one of its entries, cannot be read.
pub fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = if_present(fs::read_dir(dir))?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.path())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_directory_that_does_not_exist_is_empty_without_being_read() {
        let dir = tempfile::tempdir().unwrap();
        let [missing, file, looping] = ["missing", "file", "loop"].map(|name| dir.path().join(name));
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(&looping, &looping).unwrap();
        assert!(list(&missing).unwrap().is_empty() && list(&file.join("below")).unwrap().is_empty());
        assert!(list(&looping).is_err());
        assert_eq!(list(dir.path()).unwrap().len(), 2);
    }
}
