//! Translates the host paths that pods name to the places where a node keeps them.
//!
//! | pods name | in the agent's data directory | module |
//! | --- | --- | --- |
//! | `/var/lib/kubelet` | `kubelet` | |
//! | `/var/log/pods`, `/var/log/containers` | `logs`, `log-links` | [`log_links`] |
//! | a directory above those | the host's, with those mounted inside; a mirror in `host` if it lacks the mount points | `view` |
//! | a path that a rootless user cannot create | `host` | `redirect` |
//!
//! A node that is a [`Machine`] has a file tree of its own in `host` instead of the last two (`tree`).
//!
//! Paths are absolute and clean. All functions that take one may block.

mod earlier_releases;
pub mod log_links;
mod redirect;
#[cfg(test)]
mod tests;
mod tree;
mod view;

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio_util::sync::CancellationToken;

pub use self::{
    redirect::{Create, Notice, Placement, is_kernel_path},
    tree::{KIND_VERSION, Machine, Mount, PROGRAM},
    view::{Part, is_above_kubelet_paths},
};

/// The kubelet's root directory, as pods and plugins name it.
pub const KUBELET: &str = "/var/lib/kubelet";

/// The kubelet's paths, and their names in the data directory.
const KUBELET_PATHS: [(&str, &str); 3] = [
    (KUBELET, "kubelet"),
    ("/var/log/pods", "logs"),
    ("/var/log/containers", log_links::DIR),
];

/// The directory of redirected paths and mirrors, or of a machine's tree, in the data directory.
const REDIRECTED: &str = "host";

/// The directories that a kubelet creates at its start. Charts mount them with the type `Directory`.
const IN_KUBELET: [&str; 5] = [
    "pods",
    "plugins",
    "plugins_registry",
    "device-plugins",
    "pod-resources",
];

/// The reason that a host path cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Error {
    #[error("{action} {path:?}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("{path:?} does not exist, and {disk:?} is in /etc/fstab but is not mounted")]
    Unmounted { path: PathBuf, disk: PathBuf },
    #[error("mount {path:?} at {at:?} in the node")]
    Mount {
        path: PathBuf,
        at: PathBuf,
        source: io::Error,
    },
    #[error(transparent)]
    Record(#[from] skiff_support::versioned::FormatError),
}

impl Error {
    fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            path: path.to_owned(),
            source,
        }
    }
}

/// Translates the host paths that pods and plugins name. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct HostPaths {
    data: PathBuf,
    machine: Option<Arc<Machine>>,
    kubelet_used: CancellationToken,
}

impl HostPaths {
    /// Creates the translation for the agent's data directory. No I/O.
    pub fn new(data: &Path) -> Self {
        Self {
            data: data.to_owned(),
            machine: None,
            kubelet_used: CancellationToken::new(),
        }
    }

    /// Returns the translation for a node that may be a machine of its own.
    pub fn with_machine(self, machine: Option<Machine>) -> Self {
        Self {
            machine: machine.map(Arc::new),
            ..self
        }
    }

    /// Returns the directory that pods see as [`KUBELET`]. It may not exist before [`Self::kubelet_used`].
    pub fn kubelet(&self) -> PathBuf {
        self.data.join("kubelet")
    }

    /// Returns a token that is cancelled when a pod, new or adopted, first mounts a part of [`KUBELET`].
    pub fn kubelet_used(&self) -> &CancellationToken {
        &self.kubelet_used
    }

    /// Returns whether `path` is in the data directory.
    pub fn is_own(&self, path: &Path) -> bool {
        path.starts_with(&self.data)
    }

    /// Returns the mount points in the directories that pods get as host paths, in the caller's mount
    /// namespace.
    ///
    /// # Errors
    /// Fails if the data directory or the mount table cannot be read.
    pub fn mounts(&self) -> Result<Vec<PathBuf>, Error> {
        let data = match self.data.canonicalize() {
            Ok(data) => data,
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.data.clone(),
            Err(error) => return Err(Error::io("resolve", &self.data)(error)),
        };
        let mut mounts = redirect::mount_points()?;
        let dirs = || KUBELET_PATHS.iter().map(|(_, own)| *own).chain([REDIRECTED]);
        mounts.retain(|mount| dirs().any(|dir| mount.starts_with(data.join(dir))));
        Ok(mounts)
    }

    /// Returns where the agent finds a path that a pod or a plugin names. Creates nothing.
    pub fn locate(&self, path: &Path) -> PathBuf {
        if self.is_machine() {
            return self.locate_in_tree(path);
        }
        match self.split_kubelet_path(path) {
            Some((dir, rest)) => join(&dir, rest),
            None if path.symlink_metadata().is_ok() => path.to_owned(),
            None => self.redirected(path).unwrap_or_else(|| path.to_owned()),
        }
    }

    /// Splits a path at or below one of the kubelet's paths into the agent's directory for that path, and the
    /// rest. No I/O.
    pub fn split_kubelet_path<'a>(&self, path: &'a Path) -> Option<(PathBuf, &'a Path)> {
        let split = |(named, own): &(&str, &str)| Some((self.data.join(own), path.strip_prefix(named).ok()?));
        KUBELET_PATHS.iter().find_map(split)
    }

    /// Creates the kubelet's paths that a pod's mount of `path` shows. Returns one at which the host has
    /// files of its own, if any.
    fn create_kubelet_paths(&self, path: &Path) -> Result<Option<&'static str>, Error> {
        let shown = self.create_kubelet_dirs(path)?;
        if shown.contains(&KUBELET) {
            self.kubelet_used.cancel();
        }
        let is_covered = |named: &&str| Path::new(named).exists() && !is_empty_dir(named.as_ref());
        Ok(shown.into_iter().rfind(is_covered))
    }

    /// Creates the directories of the kubelet's paths at, above or below `path`, and returns those paths.
    fn create_kubelet_dirs(&self, path: &Path) -> Result<Vec<&'static str>, Error> {
        let create = |dir: PathBuf, mode| {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(mode)
                .create(&dir)
                .map_err(Error::io("create", &dir))
        };
        let mut shown = Vec::new();
        for (named, own) in KUBELET_PATHS {
            if !path.starts_with(named) && !Path::new(named).starts_with(path) {
                continue;
            }
            create(self.data.join(own), 0o755)?;
            if named == KUBELET {
                // The mode keeps a monitor that mounts `/` without root away from other pods' Secrets.
                IN_KUBELET
                    .iter()
                    .try_for_each(|name| create(self.kubelet().join(name), 0o750))?;
            }
            shown.push(named);
        }
        Ok(shown)
    }
}

/// Appends `rest`, which may be absolute or empty, without a trailing slash.
fn join(dir: &Path, rest: &Path) -> PathBuf {
    dir.join(rest.strip_prefix("/").unwrap_or(rest))
        .components()
        .collect()
}

/// Returns the entries of `dir` that can be read. Callers act only on those, so the others stay as they are.
fn entries(dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}

fn is_empty_dir(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_none())
}
