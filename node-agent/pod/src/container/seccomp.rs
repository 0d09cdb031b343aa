//! Selects and loads the seccomp profile of a container.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::{PodSecurityContext, SecurityContext};

use super::spec;
use crate::context::Context;

/// A `Localhost` profile could not be loaded.
#[derive(Debug, thiserror::Error)]
#[error("cannot load seccomp profile {path:?}")]
pub(crate) struct Error {
    path: PathBuf,
    source: LoadError,
}

#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error("the path is outside the seccomp profile directory")]
    OutsideDirectory,
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Parse(#[from] serde_json::Error),
}

/// Returns the seccomp filter of a container. `Localhost` profiles are files below `<data>/seccomp`.
pub(super) fn filter(
    context: &Context,
    pod: &PodSecurityContext,
    container: &SecurityContext,
) -> Result<spec::Filter, Error> {
    let Some(profile) = container
        .seccomp_profile
        .as_ref()
        .or(pod.seccomp_profile.as_ref())
    else {
        return Ok(spec::Filter::Default);
    };
    match profile.type_.as_str() {
        "Unconfined" => Ok(spec::Filter::Unconfined),
        "Localhost" => {
            let name = profile.localhost_profile.as_deref().unwrap_or_default();
            let dir = context.config.dirs.data.join("seccomp");
            load(&dir, Path::new(name))
                .map(spec::Filter::Profile)
                .map_err(|source| Error {
                    path: dir.join(name),
                    source,
                })
        }
        _ => Ok(spec::Filter::Default),
    }
}

/// Loads a profile in the OCI format, which Kubernetes' own examples use.
fn load(dir: &Path, name: &Path) -> Result<serde_json::Value, LoadError> {
    use std::path::Component::{CurDir, Normal};
    if !name.components().all(|part| matches!(part, Normal(_) | CurDir)) {
        return Err(LoadError::OutsideDirectory);
    }
    let text = fs::read(dir.join(name))?;
    let profile: oci_spec::runtime::LinuxSeccomp = serde_json::from_slice(&text)?;
    Ok(serde_json::to_value(profile)?)
}
