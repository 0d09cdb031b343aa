//! Where a node keeps the host paths that pods name.

use std::path::{Path, PathBuf};

use tokio_util::sync::CancellationToken;

/// The kubelet's root directory, as pods and plugins name it.
pub const KUBELET: &str = "/var/lib/kubelet";

/// Translates the host paths that pods and plugins name. Cheap to clone.
#[derive(Clone, Debug)]
pub struct HostPaths {
    data: PathBuf,
    kubelet_used: CancellationToken,
}

impl HostPaths {
    /// Creates the translation for the agent's data directory. No I/O.
    pub fn new(data: &Path) -> Self {
        Self {
            data: data.to_owned(),
            kubelet_used: CancellationToken::new(),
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

    /// Returns where the agent finds an absolute path that a pod or a plugin names. Creates nothing. Blocks.
    pub fn locate(&self, path: &Path) -> PathBuf {
        match path.strip_prefix(KUBELET) {
            Ok(rest) => self.kubelet().join(rest),
            Err(_) => path.to_owned(),
        }
    }
}
