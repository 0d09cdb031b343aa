//! Checks whether the resource limits of pods can be enforced.

use std::path::Path;

use nix::unistd::getuid;
use skiff_runtime::Version;

use super::{Environment, Finding, Level, distribution::Distribution, login};
use crate::monitor::scope;

/// The places of the kernel's command line on Raspberry Pi OS, since Bookworm and before.
const PI_COMMAND_LINES: [&str; 2] = ["/boot/firmware/cmdline.txt", "/boot/cmdline.txt"];

pub(super) fn check() -> Finding {
    let what = "cgroups";
    // A container may hide these files. They then show no disabled controller.
    let read = |path| std::fs::read_to_string(path).unwrap_or_default();
    if is_memory_disabled(&read("/proc/cgroups"), &read("/proc/cmdline")) {
        let remedy = match PI_COMMAND_LINES.into_iter().find(|file| Path::new(file).exists()) {
            Some(file) => format!("sed -i '1s/$/ cgroup_enable=memory/' {file} && reboot"),
            None => "# remove cgroup_disable=memory from the kernel command line, or add cgroup_enable=memory, and reboot".into(),
        };
        return Finding::limited(
            what,
            "the kernel has disabled the memory controller: memory limits are sampled",
            remedy,
        );
    }
    // Only an ordinary user's agent moves to another cgroup, which systemd gives it.
    if getuid().is_root() || Environment::detect() != Environment::Host && scope::manager().is_none() {
        return in_this_cgroup();
    }
    if !Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        return Finding::limited(
            what,
            "version 1: rootless cgroups need version 2; pods have no CPU limits, and memory limits are sampled",
            Distribution::detect().add_kernel_parameter("systemd.unified_cgroup_hierarchy=1"),
        );
    }
    let Some(manager) = scope::manager() else {
        return Finding::limited(
            what,
            "version 2, but no systemd user instance is running to delegate a cgroup: pods have no CPU limits, and memory limits are sampled",
            format!("loginctl enable-linger {}", login()),
        );
    };
    // If the file cannot be read, all controllers are reported as missing.
    let have = std::fs::read_to_string(manager.join("cgroup.controllers")).unwrap_or_default();
    let missing: Vec<_> = ["cpu", "memory", "pids"]
        .into_iter()
        .filter(|c| !have.split_whitespace().any(|h| h == *c))
        .collect();
    if missing.is_empty() {
        let login = login();
        if Path::new("/var/lib/systemd/linger").join(&login).exists() {
            return Finding::ok(what, "version 2, delegated to you");
        }
        return Finding::limited(
            what,
            "version 2, delegated to you while you are logged in: pods with limits are killed when you log out",
            format!("loginctl enable-linger {login}"),
        );
    }
    Finding::limited(
        what,
        format!(
            "version 2, but {} not delegated to you: a CPU limit needs cpu, and without memory a memory limit is sampled",
            missing.join(", ")
        ),
        "mkdir -p /etc/systemd/system/user@.service.d && printf '[Service]\\nDelegate=cpu cpuset io memory pids\\n' \
         >/etc/systemd/system/user@.service.d/delegate.conf && systemctl daemon-reload && reboot",
    )
}

/// Asks the runtime what an agent in this process's cgroup would get.
fn in_this_cgroup() -> Finding {
    let what = "cgroups";
    let offered = skiff_runtime::cgroups_offered();
    let Some(reason) = offered.reason else {
        return match offered.version {
            Version::V1 => Finding::ok(what, "version 1 (resource limits are enforced)"),
            _ => Finding::ok(what, "version 2"),
        };
    };
    match Environment::detect() {
        Environment::Docker | Environment::Podman if offered.version == Version::None => Finding::limited(
            what,
            "this container may not create cgroups: pods have no CPU limits, and memory limits are sampled",
            "# for limits, run skiff as root in a container with --privileged",
        ),
        _ => Finding::new(Level::Limited, what, reason),
    }
}

/// Whether the kernel has a memory controller and has turned it off, given `/proc/cgroups` and the kernel's
/// command line. A kernel without the controller's version 1 does not list it in the first. Source:
/// cgroups(7).
fn is_memory_disabled(controllers: &str, command_line: &str) -> bool {
    let listed = controllers.lines().find_map(|line| line.strip_prefix("memory\t"));
    if let Some(columns) = listed {
        return columns.split_whitespace().last() == Some("0");
    }
    let names_memory = |parameter: &str| {
        let lists = command_line
            .split_whitespace()
            .filter_map(|word| word.strip_prefix(parameter));
        lists
            .flat_map(|list| list.split(','))
            .any(|name| name == "memory")
    };
    names_memory("cgroup_disable=") && !names_memory("cgroup_enable=")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disabled_memory_controller_is_found_with_and_without_its_line_in_proc() {
        let disabled = "quiet cgroup_disable=pressure,memory";
        assert!(is_memory_disabled("cpu\t0\t90\t1\nmemory\t0\t90\t0\n", ""));
        assert!(!is_memory_disabled("memory\t0\t90\t1\n", disabled));
        assert!(is_memory_disabled("cpu\t0\t90\t1\n", disabled));
        assert!(!is_memory_disabled(
            "",
            &format!("{disabled} cgroup_enable=memory")
        ));
        assert!(!is_memory_disabled("", "quiet"));
    }
}
