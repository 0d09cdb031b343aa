//! Reads the file of `--private-registry`, which has the format of k3s's `registries.yaml`.

use std::path::Path;

use anyhow::{Context as _, Result};
use skiff_image::Registries;

use crate::paths::names;

/// Reads the file, if one is given, and prints its warnings. Errors never quote a login.
pub fn read(path: Option<&Path>) -> Result<Registries> {
    let Some(path) = path else {
        return Ok(Registries::default());
    };
    let mut registries = Registries::read(path).with_context(|| format!("--private-registry {path:?}"))?;
    registries.are_logins_of_kind = path.ends_with(names::KIND_REGISTRIES);
    for warning in &registries.warnings {
        eprintln!("skiff: warning: --private-registry {path:?}: {warning}");
    }
    Ok(registries)
}
