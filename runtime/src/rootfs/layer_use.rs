//! Tells from the mount tables whether a container uses a layer of one particular image store.
//!
//! A layer's name is its digest, so other stores on the machine have the same names. Paths cannot tell the
//! stores apart, because a mount table has them as the mounting process saw them. The source of an overlay
//! therefore names the directories that hold its layers by device and inode, as in `overlay@fe00.1a2b`.

use std::{
    fs, io,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use skiff_sys::mount_table::{self, Mount};

use super::MAX_OPTIONS_BYTES;
use crate::error::Context as _;

const SOURCE_PREFIX: &str = "overlay@";

/// The length of the prefix of a layer's name that identifies it.
const SHORT_NAME: usize = 12;

/// Returns the source of an overlay of these layers.
pub(super) fn source(lower: &[PathBuf]) -> io::Result<Vec<u8>> {
    Ok(format!("{SOURCE_PREFIX}{}", stores(lower)?.join("@")).into_bytes())
}

/// Adds as many names of layers as fit to a [`source`], for an overlay whose options lack their paths.
pub(super) fn add_names(source: &mut Vec<u8>, lower: &[PathBuf]) {
    for name in lower.iter().rev().filter_map(|layer| layer.file_name()) {
        source.push(b',');
        source.extend(name.as_bytes().iter().take(SHORT_NAME));
    }
    source.truncate(MAX_OPTIONS_BYTES);
}

/// Returns the identities of the directories that hold these layers.
fn stores(layers: &[PathBuf]) -> io::Result<Vec<String>> {
    let mut parents = Vec::from_iter(layers.iter().filter_map(|layer| layer.parent()));
    parents.dedup();
    let identify = |parent: &Path| {
        // The parent of a bare name is the empty path.
        let metadata = fs::metadata(parent.join(".")).context(|| format!("stat {parent:?}"))?;
        Ok(format!("{:x}.{:x}", metadata.dev(), metadata.ino()))
    };
    parents.into_iter().map(identify).collect()
}

/// Whether a mount says that it has no layer of these stores. One of an earlier release names no store.
fn names_other_stores(mount: &Mount, stores: &[String]) -> bool {
    let source = mount.source.to_string_lossy();
    let named = source.strip_prefix(SOURCE_PREFIX);
    named.is_some_and(|named| {
        !named
            .split(['@', ','])
            .any(|store| stores.iter().any(|own| own == store))
    })
}

/// Returns a process in whose mount namespace one of these directories is mounted as a layer. A mount that
/// has a layer's name and does not say from which store counts too.
///
/// # Errors
/// Fails if the directory that holds a layer, or the mount table of a running process, cannot be read.
pub fn find_layer_user(layers: &[PathBuf]) -> io::Result<Option<i32>> {
    let stores = stores(layers)?;
    let names: Vec<_> = layers
        .iter()
        .filter_map(|layer| layer.file_name()?.to_str())
        .map(|name| name.get(..SHORT_NAME).unwrap_or(name))
        .collect();
    mount_table::find_process(|mount| {
        names.iter().any(|name| mount.mentions(name)) && !names_other_stores(mount, &stores)
    })
}
