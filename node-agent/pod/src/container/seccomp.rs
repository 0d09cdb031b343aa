//! Selects and loads the seccomp profile of a container.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::{PodSecurityContext, SecurityContext};

use super::spec;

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

/// Returns the seccomp filter of a container. `Localhost` profiles are files below `<data>/seccomp`, or else
/// those that a DaemonSet has installed in `/var/lib/kubelet/seccomp`.
pub(crate) fn filter(
    data_dir: &Path,
    is_default_on: bool,
    pod: &PodSecurityContext,
    container: &SecurityContext,
) -> Result<spec::Filter, Error> {
    let Some(profile) = container
        .seccomp_profile
        .as_ref()
        .or(pod.seccomp_profile.as_ref())
    else {
        return Ok(if is_default_on {
            spec::Filter::Default
        } else {
            spec::Filter::Unconfined
        });
    };
    match profile.type_.as_str() {
        "Unconfined" => Ok(spec::Filter::Unconfined),
        "Localhost" => {
            let name = profile.localhost_profile.as_deref().unwrap_or_default();
            let [own, kubelet] = [data_dir, &skiff_host_paths::HostPaths::new(data_dir).kubelet()]
                .map(|dir| dir.join("seccomp"));
            // The kubelet's profile never stands in for one that may exist here and cannot be read.
            let dir = if matches!(own.join(name).try_exists(), Ok(false)) && kubelet.join(name).exists() {
                kubelet
            } else {
                own
            };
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
    let profile: oci_spec::runtime::LinuxSeccomp = skiff_formats::go_json::from_slice(&text)?;
    Ok(serde_json::to_value(profile)?)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_rules_of_a_profile_count_in_any_letter_case() {
        let dir = tempfile::tempdir().unwrap();
        let rule = json!({"Names": ["mount"], "Action": "SCMP_ACT_ERRNO", "ErrnoRet": 1, "args": null});
        let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "Syscalls": [rule]});
        fs::write(dir.path().join("profile"), profile.to_string()).unwrap();
        assert_eq!(
            load(dir.path(), Path::new("profile")).unwrap()["syscalls"],
            json!([{"names": ["mount"], "action": "SCMP_ACT_ERRNO", "errnoRet": 1}])
        );
    }

    #[test]
    fn without_the_default_only_those_who_ask_are_filtered() {
        let silent = json!({});
        let asks = json!({"seccompProfile": {"type": "RuntimeDefault"}});
        for (is_default_on, pod, container, is_filtered) in [
            (true, &silent, &silent, true),
            (false, &silent, &silent, false),
            (false, &asks, &silent, true),
            (false, &silent, &asks, true),
        ] {
            let pod = from_value(pod.clone()).unwrap();
            let container = from_value(container.clone()).unwrap();
            let found = filter(Path::new(""), is_default_on, &pod, &container).unwrap();
            assert_eq!(matches!(found, spec::Filter::Default), is_filtered);
        }
    }
}
