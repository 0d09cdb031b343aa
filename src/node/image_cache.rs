//! The place and size of the image cache. They come from the environment and are no settings of a cluster,
//! because all local clusters of a user share the cache.

use std::{os::unix::fs::MetadataExt as _, path::PathBuf};

use anyhow::{Context as _, Result, ensure};
use skiff_formats::quantity::Quantity;
use skiff_image::UserCache;

use crate::{
    output::{amount, say},
    paths::{check_writable, non_empty_variable, xdg_dir},
};

const DIR_VARIABLE: &str = "SKIFF_IMAGE_CACHE_DIR";
const SIZE_VARIABLE: &str = "SKIFF_IMAGE_CACHE_SIZE";
const DEFAULT_LIMIT: u64 = 10 << 30;
/// A smaller limit is taken for a number whose unit is missing or wrong.
const MIN_LIMIT: u64 = 1_000_000;

/// Returns the user's cache; `None` if it is turned off or has no place.
pub fn from_environment() -> Result<Option<UserCache>> {
    let limit = match non_empty_variable(SIZE_VARIABLE) {
        Some(text) => text.to_str().and_then(parse_limit).with_context(|| {
            format!("{SIZE_VARIABLE} is {text:?}: give a size such as 500Mi or 20Gi, or 0 for no cache")
        })?,
        None => DEFAULT_LIMIT,
    };
    let given = non_empty_variable(DIR_VARIABLE).map(PathBuf::from);
    if let Some(dir) = &given {
        // Background processes run in another working directory.
        ensure!(
            dir.is_absolute(),
            "{DIR_VARIABLE} is {dir:?}: give an absolute path"
        );
    }
    if limit == 0 {
        return Ok(None);
    }
    Ok(given.or_else(default_dir).map(|dir| UserCache {
        dir,
        limit,
        eviction_floor: 0,
    }))
}

/// Warns of a folder that this user cannot fill. [`super::check_settings`] refuses wrong variables.
pub fn warn_if_unwritable() {
    if let Ok(Some(cache)) = from_environment()
        && let Err(error) = check_writable(&cache.dir)
    {
        eprintln!(
            "skiff: warning: pulled images are not cached: {error:#}; {DIR_VARIABLE} chooses another folder"
        );
    }
}

fn parse_limit(text: &str) -> Option<u64> {
    let bytes = u64::try_from(text.parse::<Quantity>().ok()?.to_units()).ok()?;
    (bytes == 0 || bytes >= MIN_LIMIT).then_some(bytes)
}

/// Returns the folder in the user's cache directory. Under `sudo -E`, root has none, because its files would
/// lock the user out of that directory.
fn default_dir() -> Option<PathBuf> {
    let dir = xdg_dir("XDG_CACHE_HOME", ".cache").filter(|dir| dir.is_absolute())?;
    let dir = dir.join("skiff/images");
    let nearest = dir.ancestors().find_map(|dir| dir.metadata().ok())?;
    let is_shared = nearest.mode() & 0o002 != 0;
    let is_foreign = nix::unistd::geteuid().is_root() && nearest.uid() != 0 && !is_shared;
    (!is_foreign).then_some(dir)
}

/// Tells the user about a cache that stays after a purge. It is only a hint, so failures are ignored.
pub fn mention() {
    if let Ok(Some(cache)) = from_environment()
        && let Ok(bytes @ 1..) = cache.size()
    {
        say!(
            "{} of pulled images stay cached; to empty the cache, delete {}",
            amount(bytes),
            cache.dir.display()
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_zero_or_a_size_with_its_unit() {
        for (text, bytes) in [("0", 0), ("1.5Gi", 3 << 29), ("500M", 500_000_000)] {
            assert_eq!(parse_limit(text), Some(bytes));
        }
        for text in ["10", "500m", "-1Gi", "10GB", "off"] {
            assert_eq!(parse_limit(text), None, "{text}");
        }
    }
}
