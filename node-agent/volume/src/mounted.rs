//! The volumes of a pod once they are set up, and the bind mounts that containers get of them.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
};

use k8s_openapi::api::core::v1::Container;
use skiff_pod_spec::{expand::expand, path};

use crate::{
    bind::{Access, Bind},
    plugin::Ready,
    subpath,
};

/// Why a container cannot use a volume.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum BindError {
    #[error("volume {0:?} not found")]
    UnknownVolume(String),
    #[error("missing value for {0}")]
    MissingVariables(String),
    #[error("failed to prepare subPath for volumeMount {mount:?} of container {container:?}")]
    SubPath {
        mount: String,
        container: String,
        source: io::Error,
    },
}

/// The volumes of a pod, ready to be bound.
#[derive(Debug, Default)]
pub struct Mounted {
    /// By volume name.
    pub(crate) volumes: BTreeMap<String, Ready>,
    /// Where sub-paths are bound.
    pub(crate) subpaths: PathBuf,
}

impl Mounted {
    fn volume(&self, name: &str) -> Result<&Ready, BindError> {
        self.volumes
            .get(name)
            .ok_or_else(|| BindError::UnknownVolume(name.to_owned()))
    }

    /// Returns the directory of a volume on the node.
    pub fn path(&self, name: &str) -> Result<&Path, BindError> {
        Ok(&self.volume(name)?.path)
    }
}

/// Returns the bind mounts of a container's `volumeMounts`. `subPathExpr` expands variables from `env`. Blocks.
pub fn binds(
    mounted: &Mounted,
    container: &Container,
    env: &[(String, String)],
) -> Result<Vec<Bind>, BindError> {
    let mut binds = Vec::new();
    for (index, wanted) in container.volume_mounts.iter().flatten().enumerate() {
        let volume = mounted.volume(&wanted.name)?;
        let sub = match wanted.sub_path_expr.as_deref().filter(|text| !text.is_empty()) {
            Some(text) => Some(expand_sub_path(text, env)?),
            None => wanted.sub_path.clone(),
        };
        let source = match sub.filter(|sub| !sub.is_empty()) {
            None => volume.path.clone(),
            Some(sub) => {
                let at = mounted.subpaths.join(format!("{}-{index}", container.name));
                subpath::bind(&volume.path, &sub, &at).map_err(|source| BindError::SubPath {
                    mount: wanted.name.clone(),
                    container: container.name.clone(),
                    source,
                })?
            }
        };
        binds.push(Bind {
            source,
            target: path::absolute(&wanted.mount_path),
            access: match Access::of(wanted) {
                Access::Write if volume.read_only => Access::Read,
                asked => asked,
            },
            recursive: true,
            propagation: wanted.mount_propagation.clone(),
        });
    }
    Ok(binds)
}

/// Expands a `subPathExpr`. An empty variable is an error, because it would mount more of the volume than was meant.
fn expand_sub_path(text: &str, env: &[(String, String)]) -> Result<String, BindError> {
    let missing = std::cell::RefCell::new(Vec::new());
    let expanded = expand(text, |name| {
        let found = env
            .iter()
            .find(|(known, value)| known == name && !value.is_empty());
        if found.is_none() {
            missing.borrow_mut().push(name.to_owned());
        }
        found.map(|(_, value)| value.clone())
    });
    match missing.into_inner().join(", ") {
        names if names.is_empty() => Ok(expanded),
        names => Err(BindError::MissingVariables(names)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sub_path_needs_a_value_for_each_variable() {
        let env = [("A".into(), "a".into()), ("EMPTY".into(), String::new())];
        assert_eq!(expand_sub_path("$(A)/$$(B)", &env).unwrap(), "a/$(B)");
        assert_eq!(
            expand_sub_path("$(EMPTY)/$(B)", &env).unwrap_err().to_string(),
            "missing value for EMPTY, B"
        );
    }
}
