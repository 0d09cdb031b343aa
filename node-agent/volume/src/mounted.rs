//! The volumes of a pod once they are set up, and the bind mounts that containers get of them.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use k8s_openapi::api::core::v1::{Container, VolumeMount};
use rustix::mount::MountPropagationFlags;
use skiff_host_paths::{HostPaths, Part, is_above_kubelet_paths};
use skiff_pod_spec::{expand::expand, path};
use skiff_protocol::volume::mount_options;

use crate::{
    bind::{Access, Bind, Propagation},
    fs::attach,
    plugin::{Origin, ReadyVolume},
    propagation::{HostMounts, holder, release},
    subpath,
};

/// The longest path that the kernel resolves.
const MAX_SUB_PATH_BYTES: usize = 4096;

/// The variables of a container by name.
type Variables<'a> = BTreeMap<&'a str, &'a str>;

/// The reason that a container cannot use a volume.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum BindError {
    #[error("volume {0:?} not found")]
    UnknownVolume(String),
    #[error("missing value for {0}")]
    MissingVariables(String),
    #[error("the subPathExpr is longer than {MAX_SUB_PATH_BYTES} bytes")]
    LongSubPath,
    #[error("the filesystem of volume {0:?} does not respond")]
    Unresponsive(String),
    #[error(transparent)]
    HostPath(#[from] skiff_host_paths::Error),
    #[error("share the mounts of volume {0:?}")]
    Share(String, #[source] io::Error),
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
    pub(crate) volumes: BTreeMap<String, ReadyVolume>,
    /// Where sub-paths are bound.
    pub(crate) subpaths: PathBuf,
    pub(crate) holders: PathBuf,
    pub(crate) paths: HostPaths,
    pub(crate) host_mounts: Option<Arc<HostMounts>>,
}

/// A folder, file or device of the host that a container mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostFile {
    /// The volume's name in the pod.
    pub volume: String,
    /// The volume's path on the node.
    pub top: PathBuf,
    /// The mount's path in the volume. It is relative, and may be empty.
    pub sub_path: String,
    /// Whether the mount allows writes.
    pub is_writable: bool,
    /// Whether the pod has the volume through a claim.
    pub is_claim: bool,
}

impl Mounted {
    /// Returns the supplementary groups that the volumes give to all containers of the pod.
    pub fn groups(&self) -> impl Iterator<Item = u32> {
        self.volumes.values().filter_map(|volume| volume.group)
    }

    /// Returns the files of the host among a container's mounts. Leaves out those mounts whose error
    /// [`binds`] reports without looking at a file.
    pub fn host_files(&self, container: &Container, env: &[(String, String)]) -> Vec<HostFile> {
        let env = &variables(env);
        let file = |mount: &VolumeMount| {
            let volume = self.volumes.get(&mount.name)?;
            if volume.origin == Origin::Provided {
                return None;
            }
            Some(HostFile {
                volume: mount.name.clone(),
                top: self.paths.path_on_host(&volume.path)?,
                sub_path: path::relative(&sub_path(mount, env).ok()?),
                is_writable: Access::from_mount(mount) == Access::Write && !volume.read_only,
                is_claim: volume.origin == Origin::ClaimedHostPath,
            })
        };
        container
            .volume_mounts
            .iter()
            .flatten()
            .filter_map(file)
            .collect()
    }

    pub(crate) fn volume(&self, name: &str) -> Result<&ReadyVolume, BindError> {
        self.volumes
            .get(name)
            .ok_or_else(|| BindError::UnknownVolume(name.to_owned()))
    }

    /// Returns the directory of a volume on the node.
    pub fn path(&self, name: &str) -> Result<&Path, BindError> {
        Ok(&self.volume(name)?.path)
    }

    /// Unmounts the peers that [`binds`] made for a container, which has its own once it is created. Blocks.
    pub fn release_peers(&self, container: &str) -> io::Result<()> {
        release(&self.holders, &format!("{container}_"))
    }

    /// Returns whether the `Bidirectional` mount `outer` already shows the files of `inner` at its path.
    /// Mounting them again would propagate, and double the node's mounts with each start.
    fn repeats(&self, inner: &VolumeMount, outer: &VolumeMount) -> Option<bool> {
        let is_plain = |mount: &VolumeMount| {
            let has_sub_path = [&mount.sub_path, &mount.sub_path_expr]
                .into_iter()
                .flatten()
                .any(|sub| !sub.is_empty());
            !has_sub_path
                && mount.read_only != Some(true)
                && Propagation::from_mount(mount) == Propagation::Bidirectional
        };
        let below = Path::new(&inner.mount_path)
            .strip_prefix(&outer.mount_path)
            .ok()?;
        let is_same = below.file_name().is_some()
            && self.path(&outer.name).ok()?.join(below) == self.path(&inner.name).ok()?;
        Some(
            is_same
                && is_plain(inner)
                && is_plain(outer)
                && !is_above_kubelet_paths(self.path(&outer.name).ok()?),
        )
    }

    /// Returns the mounts that make up one `volumeMount`, the outermost first. `slot` names it among those of
    /// the pod.
    fn parts(
        &self,
        container: &Container,
        wanted: &VolumeMount,
        sub: &str,
        slot: &str,
    ) -> Result<Vec<Part>, BindError> {
        let failed = |source| BindError::Share(wanted.name.clone(), source);
        let mut top = self.path(&wanted.name)?.to_owned();
        let mut sub = sub.to_owned();
        if is_above_kubelet_paths(&top) {
            let named: PathBuf = top.join(format!("./{sub}")).components().collect();
            if let Some((dir, rest)) = self.paths.split_kubelet_path(&named) {
                top = dir;
                sub = rest.to_string_lossy().into_owned();
            } else if is_above_kubelet_paths(&named) {
                top = named;
                sub = String::new();
            }
        }
        let propagation = match Propagation::from_mount(wanted) {
            Propagation::Bidirectional => None,
            Propagation::HostToContainer => Some(MountPropagationFlags::DOWNSTREAM),
            Propagation::None => Some(MountPropagationFlags::PRIVATE),
        };
        let mut parts = if sub.is_empty() {
            self.paths.view(&top, propagation.is_none())?
        } else {
            vec![Part {
                source: top.clone(),
                at: top,
            }]
        };
        let mut at = self.subpaths.join(slot);
        if propagation.is_none() {
            let holder = holder(&self.holders, &format!("{}_{slot}", container.name)).map_err(failed)?;
            self.share_with_host(&mut parts, &holder).map_err(failed)?;
            at = holder.join("subpath");
        }
        if let Some(path) = self.paths.path_in_tree(&parts[0].source) {
            // Another pod may have put a symlink there since the volume was set up, which the runtime would
            // follow out of the node.
            let pinned = at.with_added_extension("node");
            parts[0].source =
                subpath::bind_in_root(&self.paths.root(), &path, &pinned, propagation).map_err(failed)?;
        }
        if !sub.is_empty() {
            let bound = subpath::bind(&parts[0].source, &sub, &at, propagation);
            parts[0].source = bound.map_err(|source| BindError::SubPath {
                mount: wanted.name.clone(),
                container: container.name.clone(),
                source,
            })?;
        }
        Ok(parts)
    }

    /// Replaces the sources that are on shared mounts of the host by peers of those.
    fn share_with_host(&self, parts: &mut [Part], holder: &Path) -> io::Result<()> {
        let Some(host) = &self.host_mounts else {
            return Ok(());
        };
        for index in 0..parts.len() {
            if !self.paths.is_own(&parts[index].source)
                && !has_inner(&parts[index], parts)
                && let Some(peer) = host.peer(&parts[index].source)?
            {
                parts[index].source = holder.join(index.to_string());
                attach(&peer, &parts[index].source)?;
            }
        }
        Ok(())
    }
}

/// Returns whether another part is mounted inside `part`, which therefore must not propagate its mounts.
fn has_inner(part: &Part, all: &[Part]) -> bool {
    all.iter()
        .any(|other| other.at != part.at && other.at.starts_with(&part.at))
}

/// Returns the bind mounts of a container's `volumeMounts`. `subPathExpr` expands variables from `env`.
/// Blocks.
pub fn binds(
    mounted: &Mounted,
    container: &Container,
    env: &[(String, String)],
) -> Result<Vec<Bind>, BindError> {
    let mut binds = Vec::new();
    let env = &variables(env);
    let mounts = container.volume_mounts.as_deref().unwrap_or_default();
    let targets: Vec<String> = mounts
        .iter()
        .map(|mount| path::absolute(&mount.mount_path))
        .collect();
    for (index, wanted) in mounts.iter().enumerate() {
        let volume = mounted.volume(&wanted.name)?;
        if Propagation::from_mount(wanted) == Propagation::Bidirectional
            && mounts
                .iter()
                .any(|outer| mounted.repeats(wanted, outer) == Some(true))
        {
            continue;
        }
        let sub = sub_path(wanted, env)?;
        let mut restrictions =
            mount_options::restrictions(wanted.bind_mount_options.as_deref().unwrap_or_default());
        restrictions.extend(&volume.restrictions);
        let slot = format!("{}-{index}", container.name);
        let parts = mounted.parts(container, wanted, &sub, &slot)?;
        let top = &targets[index];
        // A sub-path can lead to a read-only mount of the node, which the runtime would make writable.
        let is_read_only = volume.read_only
            || volume.origin != Origin::Provided && mounted.paths.is_read_only(&parts[0].source)?;
        for part in &parts {
            let below = part.at.strip_prefix(&parts[0].at).unwrap_or(&part.at);
            let target = path::absolute(&format!("{top}/{}", below.display()));
            let hides = |other: &String| other.len() > top.len() && Path::new(&target).starts_with(other);
            // Another volume that is mounted inside this one hides the part.
            if target.len() > top.len() && targets.iter().any(hides) {
                continue;
            }
            binds.push(Bind {
                source: part.source.clone(),
                target,
                access: match Access::from_mount(wanted) {
                    Access::Write if is_read_only => Access::Read,
                    asked => asked,
                },
                recursive: true,
                restrictions: restrictions.clone(),
                propagation: match Propagation::from_mount(wanted) {
                    Propagation::Bidirectional if has_inner(part, &parts) => Propagation::HostToContainer,
                    asked => asked,
                },
            });
        }
    }
    Ok(binds)
}

fn variables(env: &[(String, String)]) -> Variables<'_> {
    env.iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .collect()
}

/// Returns the sub-path of a mount, or an empty string.
fn sub_path(mount: &VolumeMount, env: &Variables<'_>) -> Result<String, BindError> {
    match mount.sub_path_expr.as_deref().filter(|text| !text.is_empty()) {
        Some(text) => expand_sub_path(text, env),
        None => Ok(mount.sub_path.clone().unwrap_or_default()),
    }
}

/// Expands a `subPathExpr`. An empty variable is an error, because it would mount more of the volume than was
/// meant.
fn expand_sub_path(text: &str, env: &Variables<'_>) -> Result<String, BindError> {
    let missing = std::cell::RefCell::new(Vec::new());
    let bytes = std::cell::Cell::new(0);
    let expanded = expand(text, |name| {
        let Some(value) = env.get(name).filter(|value| !value.is_empty()) else {
            missing.borrow_mut().push(name.to_owned());
            return None;
        };
        bytes.set(bytes.get() + value.len());
        if bytes.get() > MAX_SUB_PATH_BYTES {
            return None;
        }
        Some((*value).to_owned())
    });
    if bytes.get() > MAX_SUB_PATH_BYTES {
        return Err(BindError::LongSubPath);
    }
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
        let env = Variables::from([("A", "a"), ("EMPTY", "")]);
        assert!(matches!(
            expand_sub_path(&"$(A)".repeat(4097), &env),
            Err(BindError::LongSubPath)
        ));
        assert_eq!(expand_sub_path("$(A)/$$(B)", &env).unwrap(), "a/$(B)");
        assert_eq!(
            expand_sub_path("$(EMPTY)/$(B)", &env).unwrap_err().to_string(),
            "missing value for EMPTY, B"
        );
    }
}
