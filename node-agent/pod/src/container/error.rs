//! The errors of a container's start. Their texts appear in `Failed` events and in container statuses.

use std::{
    io,
    path::{Path, PathBuf},
};

use skiff_protocol::messages::StartFailure;
use skiff_volume::{BindError, IdError, MountPointError, NfsError};

use super::{apparmor, devices, objects, seccomp, selinux, user};
use crate::env;

/// The reason that a container did not start.
#[derive(Debug)]
pub(crate) enum StartError {
    /// The container was not created. The next try does not count as a restart.
    Create(CreateError),
    /// The runtime could not create or start the container, which counts as an instance that has exited.
    Start(io::Error),
    /// The supervisor exited before it answered, which is not the container's fault.
    Lost,
}

/// A failure to prepare a container's configuration or files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CreateError {
    #[error(transparent)]
    Fetch(#[from] objects::Error),
    #[error(transparent)]
    ListContainers(io::Error),
    #[error("unable to find target container {0:?}")]
    UnknownTarget(String),
    #[error(transparent)]
    Environment(#[from] env::Error),
    #[error(transparent)]
    User(user::Error),
    #[error("{violation} (pod: {pod:?}, container: {container})")]
    NonRoot {
        violation: user::NonRootError,
        pod: String,
        container: String,
    },
    #[error(
        "container can't run as user {uid} and group {gid}: {}, so pods can only use user and group 0; \
         `skiff check` on the node prints the command that adds a range",
        StartFailure::NoSubordinateIds
    )]
    SingleId { uid: u32, gid: u32 },
    #[error(transparent)]
    Id(#[from] IdError),
    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("read /{path} in the image")]
    ReadImage { path: &'static str, source: io::Error },
    #[error("{}", StartFailure::NoCommand)]
    NoCommand,
    #[error("create {path:?}")]
    File { path: PathBuf, source: io::Error },
    #[error(transparent)]
    RemoveStale(io::Error),
    #[error("copy the image's volume {path:?}")]
    CopyVolume { path: PathBuf, source: io::Error },
    #[error(transparent)]
    MountPoint(#[from] MountPointError),
    #[error(transparent)]
    Nfs(#[from] NfsError),
    #[error(transparent)]
    Seccomp(#[from] seccomp::Error),
    #[error(transparent)]
    AppArmor(#[from] apparmor::Error),
    #[error(transparent)]
    SeLinux(#[from] selinux::Error),
    #[error(transparent)]
    Devices(#[from] devices::Error),
    #[error("configuration")]
    Spec(#[source] serde_json::Error),
}

impl CreateError {
    /// Returns the reason that the container waits with.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Fetch(_)
            | Self::ListContainers(_)
            | Self::UnknownTarget(_)
            | Self::Environment(_)
            | Self::User(_)
            | Self::NonRoot { .. }
            | Self::SingleId { .. }
            | Self::Id(_)
            | Self::Bind(_) => "CreateContainerConfigError",
            Self::NoCommand
            | Self::ReadImage { .. }
            | Self::File { .. }
            | Self::RemoveStale(_)
            | Self::CopyVolume { .. }
            | Self::MountPoint(_)
            | Self::Nfs(_)
            | Self::Seccomp(_)
            | Self::AppArmor(_)
            | Self::SeLinux(_)
            | Self::Devices(_)
            | Self::Spec(_) => "CreateContainerError",
        }
    }

    /// Returns a function that wraps the failure to create `path`.
    pub(super) fn file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::File {
            path: path.to_owned(),
            source,
        }
    }
}
