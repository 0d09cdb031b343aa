//! The host or the container in which skiff runs, which decides who can grant what it lacks.

use std::path::Path;

use nix::unistd::getuid;

/// The seccomp profile of the packages.
const PROFILE: &str = "/usr/share/skiff/seccomp.json";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Environment {
    /// A machine, or a container of an engine that leaves no mark.
    Host,
    Docker,
    Podman,
}

impl Environment {
    pub fn detect() -> Self {
        if Path::new("/run/.containerenv").exists() {
            Self::Podman
        } else if Path::new("/.dockerenv").exists() {
            Self::Docker
        } else {
            Self::Host
        }
    }

    /// Returns the remedy for a namespace, a mount or a sysctl that was refused.
    pub fn grant(self) -> String {
        self.grant_to(getuid().is_root())
    }

    fn grant_to(self, is_root: bool) -> String {
        let (engine, paths) = match self {
            Self::Host if is_root => {
                return "# root needs all capabilities and a writable /proc/sys; start an outer container with --privileged".into();
            }
            Self::Host => {
                return "# allow user namespaces and mounts in them, and leave /proc uncovered: a sandbox or a security module is in the way".into();
            }
            Self::Docker => (
                "docker",
                "--security-opt systempaths=unconfined --security-opt apparmor=unconfined",
            ),
            Self::Podman => (
                "podman",
                "--security-opt unmask=ALL --security-opt apparmor=unconfined --security-opt label=disable",
            ),
        };
        let options = format!("--security-opt seccomp={PROFILE} {paths}");
        if is_root {
            return format!("# give `{engine} run` either --privileged, or: --user 1000 {options}");
        }
        format!("# give `{engine} run` these options: {options}")
    }

    /// Returns the remedy for a command that changes the kernel, which a container cannot.
    pub fn on_host(self, command: &str) -> String {
        match self {
            Self::Host => command.into(),
            Self::Docker | Self::Podman => format!("# on the container's host: {command}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_engine_is_told_its_own_options_and_only_root_hears_of_privileges() {
        assert!(
            Environment::Docker
                .grant_to(false)
                .contains("systempaths=unconfined")
        );
        assert!(Environment::Podman.grant_to(false).contains("unmask=ALL"));
        assert!(!Environment::Host.grant_to(false).contains("--security-opt"));
        for environment in [Environment::Host, Environment::Docker, Environment::Podman] {
            assert!(environment.grant_to(true).contains("--privileged"));
            assert!(!environment.grant_to(false).contains("--privileged"));
        }
    }
}
