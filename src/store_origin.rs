//! Notices a store that was copied into place, which may be an older state just as a restored one is.
//!
//! The store's `FORMAT` file is written once, and no copy keeps a file's change time. A false alarm
//! deletes nothing.

use std::os::unix::fs::MetadataExt as _;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use skiff_support::versioned::Format;

use crate::paths::{Paths, names};

const FORMAT: Format = Format {
    version: 1,
    remedy: "delete it",
};

/// Distinguishes a store from its copies.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct Origin {
    /// The change time of the `FORMAT` file, in seconds and nanoseconds.
    changed: (i64, i64),
}

/// Returns the origin of the store; `None` if there is none yet, or if it cannot be inspected and so cannot
/// be opened either.
pub fn current(paths: &Paths) -> Option<Origin> {
    let found = paths.data.join("store/FORMAT").metadata().ok()?;
    let changed = (found.ctime(), found.ctime_nsec());
    Some(Origin { changed })
}

/// Returns the time at which the store was created, restored or copied.
pub fn created(paths: &Paths) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_second(current(paths)?.changed.0).ok()
}

fn recorded(paths: &Paths) -> Result<Option<Origin>> {
    Ok(FORMAT.read(&paths.data.join(names::STORE_ORIGIN))?)
}

/// Whether the store has been replaced since the last [`record`].
pub fn has_changed(paths: &Paths) -> bool {
    match (recorded(paths), current(paths)) {
        (Ok(Some(recorded)), Some(current)) => recorded != current,
        // A record that is unreadable, corrupt or newer may name another store.
        (Err(_), Some(_)) => true,
        (Ok(None), _) | (_, None) => false,
    }
}

/// Whether a store that [`has_changed`] is a new set of files. A `chown` or relabelling keeps their birth
/// time. If that is unknown, the store counts as a copy.
pub fn is_copy(paths: &Paths) -> bool {
    let is_original = || {
        let recorded = recorded(paths).ok()??;
        let born = paths.data.join("store/FORMAT").metadata().ok()?.created().ok()?;
        let born = jiff::Timestamp::try_from(born).ok()?;
        Some((born.as_second(), born.subsec_nanosecond().into()) <= recorded.changed)
    };
    is_original() != Some(true)
}

/// Remembers the store that the server has opened.
pub fn record(paths: &Paths) -> Result<()> {
    if let Some(origin) = current(paths) {
        skiff_control::pki::write_private(&paths.data.join(names::STORE_ORIGIN), &FORMAT.encode(&origin))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_store_that_was_born_after_its_record_is_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().join("run"));
        let file = paths.data.join("store/FORMAT");
        std::fs::create_dir(paths.data.join("store")).unwrap();
        std::fs::write(&file, "").unwrap();
        record(&paths).unwrap();
        assert_eq!(is_copy(&paths), file.metadata().unwrap().created().is_err());
        let earlier = FORMAT.encode(&Origin { changed: (1, 0) });
        std::fs::write(paths.data.join(names::STORE_ORIGIN), earlier).unwrap();
        assert!(is_copy(&paths));
    }

    #[test]
    fn a_store_whose_record_cannot_be_read_may_be_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let paths = Paths::new(dir.path().into(), dir.path().join("run"));
        std::fs::create_dir(paths.data.join("store")).unwrap();
        std::fs::write(paths.data.join("store/FORMAT"), "").unwrap();
        assert!(!has_changed(&paths));
        let record = paths.data.join(names::STORE_ORIGIN);
        for content in [
            "",
            "{",
            r#"{"version": 1}"#,
            r#"{"version": 2, "changed": [1, 0]}"#,
        ] {
            std::fs::write(&record, content).unwrap();
            assert!(has_changed(&paths) && is_copy(&paths), "{content}");
            super::record(&paths).unwrap();
            assert!(!has_changed(&paths));
        }
        std::fs::remove_file(&record).unwrap();
        std::os::unix::fs::symlink(&record, &record).unwrap();
        assert!(has_changed(&paths));
    }
}
