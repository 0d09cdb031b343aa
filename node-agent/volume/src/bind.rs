//! Bind mounts of containers.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::VolumeMount;

/// A container's access to a bind mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read-write, as far as the owner and mode of files allow.
    Write,
    /// Read-only; submounts keep their flags.
    Read,
    /// Recursively read-only.
    ReadAll,
}

impl Access {
    /// Returns the access that `mount` requests. All supported kernels have recursive read-only mounts, so
    /// `IfPossible` means `Enabled`. Source: Kubernetes, "Volumes", recursive read-only mounts.
    pub fn from_mount(mount: &VolumeMount) -> Self {
        match (mount.read_only, mount.recursive_read_only.as_deref()) {
            (Some(true), Some("Enabled" | "IfPossible")) => Self::ReadAll,
            (Some(true), _) => Self::Read,
            _ => Self::Write,
        }
    }
}

/// A `mountPropagation`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// A private mount.
    None,
    /// A slave mount.
    HostToContainer,
    /// A shared mount.
    Bidirectional,
}

impl Propagation {
    /// Returns the propagation that `mount` requests.
    pub fn from_mount(mount: &VolumeMount) -> Self {
        match mount.mount_propagation.as_deref() {
            Some("HostToContainer") => Self::HostToContainer,
            Some("Bidirectional") => Self::Bidirectional,
            _ => Self::None,
        }
    }
}

/// A directory or file of the host that a container sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bind {
    /// The path on the host.
    pub source: PathBuf,
    /// The path in the container.
    pub target: String,
    /// Read-write or read-only.
    pub access: Access,
    /// Whether submounts are included.
    pub recursive: bool,
    /// The directions in which later mounts propagate.
    pub propagation: Propagation,
    /// Further options that restrict the mount, such as `noexec`.
    pub restrictions: Vec<&'static str>,
}
