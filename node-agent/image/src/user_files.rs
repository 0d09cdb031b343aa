//! Where Docker, podman and containerd keep a user's logins and per-registry certificates.

use std::{
    ffi::OsString,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// Files that pulls read. They are read again for each pull, and need not exist.
#[derive(Clone, Debug, Default)]
pub struct UserFiles {
    /// Files in the format of Docker's `config.json`, in the order in which their logins are tried.
    pub logins: Vec<PathBuf>,
    /// Directories with a subdirectory of certificates for each registry, named `HOST` or `HOST:PORT`.
    pub certificate_dirs: Vec<PathBuf>,
    /// The user as whom credential helpers run. `None` stands for the user of this process.
    pub user: Option<HostUser>,
    /// The logins that pulls may use for a registry for which the user has lent none.
    pub sharing: LoginSharing,
}

/// Selects among the login files and client certificates of [`UserFiles`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LoginSharing {
    /// None, for the pods of a rootless node: the logins are a person's.
    #[default]
    Nothing,
    /// Those that root owns, for the pods of a node that runs as root, as with the kubelet. Under `sudo -E`,
    /// the others are a person's.
    RootOwned,
    /// All, for the user's own command.
    All,
}

impl LoginSharing {
    /// Returns whether a pull may use the login in this file; blocks.
    pub(crate) fn allows(self, file: &Path) -> bool {
        match self {
            Self::Nothing => false,
            Self::RootOwned => file.metadata().is_ok_and(|file| file.uid() == 0),
            Self::All => true,
        }
    }
}

/// The IDs that an ordinary user had before becoming root of the agent's user namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostUser {
    /// The user's ID.
    pub uid: u32,
    /// The ID of the primary group.
    pub gid: u32,
}

impl UserFiles {
    /// The usual places for `user`, or else for root. Source: containers-auth.json(5), containers-certs.d(5).
    pub fn from_environment(user: Option<HostUser>, sharing: LoginSharing) -> Self {
        Self {
            sharing,
            ..Self::new(std::env::var_os, user)
        }
    }

    fn new(variable: impl Fn(&'static str) -> Option<OsString>, user: Option<HostUser>) -> Self {
        let uid = user.map_or(0, |user| user.uid);
        let path = |name| {
            variable(name)
                .filter(|value| !value.is_empty())
                .map(PathBuf::from)
        };
        let below = |dir: &Option<PathBuf>, name: &str| dir.as_ref().map(|dir| dir.join(name));
        let home = path("HOME").or_else(std::env::home_dir);
        let config = path("XDG_CONFIG_HOME").or(below(&home, ".config"));
        let docker = path("DOCKER_CONFIG").or(below(&home, ".docker"));
        let logins = [
            path("REGISTRY_AUTH_FILE"),
            below(&path("XDG_RUNTIME_DIR"), "containers/auth.json"),
            Some(format!("/run/containers/{uid}/auth.json").into()),
            below(&config, "containers/auth.json"),
            below(&docker, "config.json"),
            below(&home, ".dockercfg"),
        ];
        let from_user = [below(&config, "containers"), below(&config, "docker"), docker];
        let from_host = ["/etc/containers", "/etc/docker", "/etc/containerd"].map(PathBuf::from);
        let parents = from_user.into_iter().flatten().chain(from_host);
        Self {
            logins: logins.into_iter().flatten().collect(),
            certificate_dirs: parents.map(|dir| dir.join("certs.d")).collect(),
            user,
            sharing: LoginSharing::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pods_of_root_get_no_file_of_another_user() {
        let file = tempfile::NamedTempFile::new().unwrap();
        if nix::unistd::geteuid().is_root() {
            assert!(LoginSharing::RootOwned.allows(file.path()));
            std::os::unix::fs::chown(file.path(), Some(1000), None).unwrap();
        }
        assert!(!LoginSharing::RootOwned.allows(file.path()));
    }

    #[test]
    fn variables_move_the_login_files() {
        let variable = |name| match name {
            "HOME" => Some("/h".into()),
            "DOCKER_CONFIG" => Some("/d".into()),
            "XDG_RUNTIME_DIR" => Some("/r".into()),
            "XDG_CONFIG_HOME" => Some("".into()),
            _ => None,
        };
        let expected = [
            "/r/containers/auth.json",
            "/run/containers/7/auth.json",
            "/h/.config/containers/auth.json",
            "/d/config.json",
            "/h/.dockercfg",
        ];
        let user = Some(HostUser { uid: 7, gid: 8 });
        assert_eq!(UserFiles::new(variable, user).logins, expected.map(PathBuf::from));
    }
}
