//! Bind mounts of containers.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::VolumeMount;

/// What a container may do with what is bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// All that the owner and the mode of files allow.
    Write,
    /// Read; what is mounted below stays as it is.
    Read,
    /// Read, here and in all that is mounted below.
    ReadAll,
}

impl Access {
    /// What a container asks for. The kernels we run on all know recursive read-only mounts, so that what is wanted if possible is done.
    /// Source: Kubernetes, "Volumes", recursive read-only mounts.
    pub fn of(mount: &VolumeMount) -> Self {
        match (mount.read_only, mount.recursive_read_only.as_deref()) {
            (Some(true), Some("Enabled" | "IfPossible")) => Self::ReadAll,
            (Some(true), _) => Self::Read,
            _ => Self::Write,
        }
    }
}

/// A directory or file of the host that a container sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bind {
    /// On the host.
    pub source: PathBuf,
    /// In the container.
    pub target: String,
    /// What may be done there.
    pub access: Access,
    /// Mounts below are included.
    pub recursive: bool,
    /// `None`, `HostToContainer` or `Bidirectional`.
    pub propagation: Option<String>,
}
