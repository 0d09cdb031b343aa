//! Notices a store that was copied into place, which may be an older state just as a restored one is.
//!
//! The store's `FORMAT` file is written once, and no copy keeps a file's change time. A false alarm only
//! retains volumes.

use std::os::unix::fs::MetadataExt as _;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use skiff_support::versioned::Format;

use crate::paths::Paths;
use crate::paths::names;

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

pub fn current(paths: &Paths) -> Option<Origin> {
    let found = paths.data.join("store/FORMAT").metadata().ok()?;
    let changed = (found.ctime(), found.ctime_nsec());
    Some(Origin { changed })
}

/// Returns the time at which the store was created, restored or copied.
pub fn created(paths: &Paths) -> Option<jiff::Timestamp> {
    jiff::Timestamp::from_second(current(paths)?.changed.0).ok()
}

/// Whether the store has been replaced since the last [`record`].
pub fn has_changed(paths: &Paths) -> bool {
    match (
        FORMAT.read::<Origin>(&paths.data.join(names::STORE_ORIGIN)),
        current(paths),
    ) {
        (Ok(Some(recorded)), Some(current)) => recorded != current,
        _ => false,
    }
}

/// Remembers the store that the server has opened.
pub fn record(paths: &Paths) -> Result<()> {
    if let Some(origin) = current(paths) {
        skiff_control::pki::write_private(&paths.data.join(names::STORE_ORIGIN), &FORMAT.encode(&origin))?;
    }
    Ok(())
}
