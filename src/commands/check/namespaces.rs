//! Checks whether this binary may create namespaces, and suggests a remedy if not.

use std::path::Path;

use nix::unistd::getuid;

use super::{Environment, Finding};
use crate::{output::shell_word, process};

const PROFILE: &str = include_str!("../../../packaging/apparmor/skiff");
const PACKAGED_BINARY: &str = "/usr/bin/skiff";

pub(super) fn check() -> Finding {
    let what = "namespaces";
    match skiff_node_agent::check_namespaces() {
        Ok(()) => Finding::ok(what, "allowed"),
        Err(reason) => {
            // Each kernel has only some of these settings, and they only choose the advice.
            let sysctl =
                |name: &str| std::fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))).ok();
            let program = process::own_program();
            let remedy = remedy(Environment::detect(), getuid().is_root(), &program, sysctl);
            Finding::missing(what, reason, remedy)
        }
    }
}

fn remedy(
    environment: Environment,
    is_root: bool,
    program: &Path,
    sysctl: impl Fn(&str) -> Option<String>,
) -> String {
    let is = |name: &str, value: &str| sysctl(name).is_some_and(|text| text.trim() == value);
    let persist = |setting: &str| format!("echo {setting} >>/etc/sysctl.d/60-skiff.conf && sysctl --system");
    let command = if is_root {
        return environment.grant();
    } else if is("kernel.unprivileged_userns_clone", "0") {
        persist("kernel.unprivileged_userns_clone=1")
    } else if is("user.max_user_namespaces", "0") {
        persist("user.max_user_namespaces=15000")
    } else if !is("kernel.apparmor_restrict_unprivileged_userns", "1") {
        return environment.grant();
    } else if environment == Environment::Host {
        let file = shell_word(&format!("/etc/apparmor.d/{}", profile_name(program)));
        let program = shell_word(&program.to_string_lossy());
        format!("{program} check --apparmor-profile >{file} && apparmor_parser -r {file}")
    } else {
        "sysctl kernel.apparmor_restrict_unprivileged_userns=0".into()
    };
    match environment {
        Environment::Host => command,
        Environment::Docker | Environment::Podman => {
            format!("{}\n  {}", environment.on_host(&command), environment.grant())
        }
    }
}

/// Returns the name of a binary's own AppArmor profile, derived from its path.
fn profile_name(program: &Path) -> String {
    if program == Path::new(PACKAGED_BINARY) {
        return "skiff".into();
    }
    let path = program.to_string_lossy();
    path.trim_start_matches('/')
        .replace(|c: char| !c.is_ascii_alphanumeric(), ".")
}

/// Returns the AppArmor profile that lets the binary at this path, and no other, create user namespaces.
pub(super) fn apparmor_profile(program: &Path) -> String {
    let escape = |c: char| match c {
        '"' | '\\' | '*' | '?' | '[' | ']' | '{' | '}' | '^' | '@' => format!("\\{c}"),
        _ if c.is_ascii_control() => format!("\\{:03o}", u32::from(c)),
        _ => c.into(),
    };
    let path: String = program.to_string_lossy().chars().map(escape).collect();
    let head = format!("profile {} \"{path}\"", profile_name(program));
    PROFILE.replace(&format!("profile skiff \"{PACKAGED_BINARY}\""), &head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_apparmor_restriction_is_lifted_for_this_binary_alone() {
        let program = Path::new("/home/a b/*/skiff");
        let ubuntu = |name: &str| name.contains("apparmor").then(|| "1\n".to_owned());
        let file = "/etc/apparmor.d/home.a.b...skiff";
        assert_eq!(
            remedy(Environment::Host, false, program, ubuntu),
            format!("'/home/a b/*/skiff' check --apparmor-profile >{file} && apparmor_parser -r {file}")
        );
        let profile = apparmor_profile(program);
        assert!(
            profile.contains(r#"profile home.a.b...skiff "/home/a b/\*/skiff" flags"#),
            "{profile}"
        );
        assert_eq!(apparmor_profile(Path::new(PACKAGED_BINARY)), PROFILE);
    }
}
