//! Checks whether containers get the default AppArmor profile.

use nix::unistd::getuid;
use skiff_runtime::apparmor::{self, DEFAULT_FILE, DEFAULT_NAME};

use super::{Distribution, Finding};
use crate::{output::shell_word, process};

/// Checks the default profile. Returns `None` on a host without AppArmor.
pub(super) fn check() -> Option<Finding> {
    let what = "AppArmor";
    if !apparmor::is_enabled() {
        return None;
    }
    if apparmor::check(DEFAULT_NAME).is_ok() {
        let text = format!("containers get the profile {DEFAULT_NAME}");
        return Some(Finding::ok(what, text));
    }
    let mut remedies = Vec::new();
    if apparmor::parser().is_none() {
        remedies.push(match Distribution::detect() {
            Distribution::Suse => Distribution::Suse.install("apparmor-parser"),
            other => other.install("apparmor"),
        });
    } else if getuid().is_root() {
        let text = format!("the agent loads {DEFAULT_NAME} for its first container");
        return Some(Finding::ok(what, text));
    }
    if !std::path::Path::new(DEFAULT_FILE).exists() {
        let program = shell_word(&process::own_program().to_string_lossy());
        remedies.push(format!(
            "{program} check --container-apparmor-profile >{DEFAULT_FILE}"
        ));
    }
    remedies.push(format!("apparmor_parser -r {DEFAULT_FILE}"));
    Some(Finding::limited(
        what,
        format!(
            "{DEFAULT_NAME} is not loaded: containers that ask for RuntimeDefault do not start; others are unconfined, and the host's profiles attach to their programs"
        ),
        remedies.join(" && "),
    ))
}
