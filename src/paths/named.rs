//! The data directories of named clusters: `clusters/NAME` in the base directory, which is that of the
//! unnamed cluster.

use std::path::{Path, PathBuf};

pub const VARIABLE: &str = "SKIFF_CLUSTER";
const DIR: &str = "clusters";

pub fn data_dir(base: &Path, name: &str) -> PathBuf {
    base.join(DIR).join(name)
}

/// Returns the base directory of a named cluster's data directory: the inverse of [`data_dir`].
pub fn base(data: &Path) -> Option<&Path> {
    data.parent().filter(|parent| parent.ends_with(DIR))?.parent()
}

/// Returns the data directories of the named clusters, and then that of the unnamed one.
pub fn all_data_dirs(base: &Path) -> impl Iterator<Item = PathBuf> {
    let named = names(base).into_iter().map(|name| data_dir(base, &name));
    named.chain([base.to_owned()])
}

/// Removes the directory of the named clusters if none is left.
pub fn remove_if_empty(base: &Path) {
    // The directory stays while it has a cluster.
    let _ = std::fs::remove_dir(base.join(DIR));
}

/// Returns the names of the clusters, sorted.
pub fn names(base: &Path) -> Vec<String> {
    let clusters = super::entries(&base.join(DIR)).filter(|entry| super::is_marked(&entry.path()));
    let mut names: Vec<_> = clusters
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.sort();
    names
}
