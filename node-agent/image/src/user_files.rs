//! Where Docker, podman and containerd keep a user's logins and per-registry certificates.

use std::{ffi::OsString, path::PathBuf};

/// Files that pulls read. They are read again for each pull, and need not exist.
#[derive(Clone, Debug, Default)]
pub struct UserFiles {
    /// Files in the format of Docker's `config.json`, in the order in which their logins are tried.
    pub logins: Vec<PathBuf>,
    /// Directories with a subdirectory of certificates for each registry, named `HOST` or `HOST:PORT`.
    pub certificate_dirs: Vec<PathBuf>,
}

impl UserFiles {
    /// The usual places for the user of this process. Source: containers-auth.json(5), containers-certs.d(5).
    pub fn from_environment() -> Self {
        // In the agent's user namespace the user is 0; the first line of the map has the id outside.
        let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        Self::new(std::env::var_os, map.split_whitespace().nth(1).unwrap_or("0"))
    }

    fn new(variable: impl Fn(&'static str) -> Option<OsString>, uid: &str) -> Self {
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
        let of_user = [below(&config, "containers"), below(&config, "docker"), docker];
        let of_host = ["/etc/containers", "/etc/docker", "/etc/containerd"].map(PathBuf::from);
        let parents = of_user.into_iter().flatten().chain(of_host);
        Self {
            logins: logins.into_iter().flatten().collect(),
            certificate_dirs: parents.map(|dir| dir.join("certs.d")).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(UserFiles::new(variable, "7").logins, expected.map(PathBuf::from));
    }
}
