//! Selects and loads the seccomp profile of a container.

use std::{fs, path::Path};

use k8s_openapi::api::core::v1::{PodSecurityContext, SecurityContext};

use super::spec;
use crate::context::Context;

/// The system calls a container may make. Profiles of the node are files below `<data>/seccomp`.
pub(super) fn filter(
    context: &Context,
    pod: &PodSecurityContext,
    container: &SecurityContext,
) -> Result<spec::Filter, String> {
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
            seccomp_file(&dir, Path::new(name))
                .map(spec::Filter::Profile)
                .map_err(|message| format!("cannot load seccomp profile {:?}: {message}", dir.join(name)))
        }
        _ => Ok(spec::Filter::Default),
    }
}

/// A profile in the form of the OCI configuration, as Kubernetes' own examples are.
fn seccomp_file(dir: &Path, name: &Path) -> Result<serde_json::Value, String> {
    use std::path::Component::{CurDir, Normal};
    if !name.components().all(|part| matches!(part, Normal(_) | CurDir)) {
        return Err("the path is outside the seccomp profile directory".into());
    }
    let text = fs::read(dir.join(name)).map_err(|error| error.to_string())?;
    let profile: oci_spec::runtime::LinuxSeccomp =
        serde_json::from_slice(&text).map_err(|error| error.to_string())?;
    serde_json::to_value(profile).map_err(|error| error.to_string())
}
