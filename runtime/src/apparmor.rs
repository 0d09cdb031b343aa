//! The host's AppArmor profiles, and the default profile of containers.

use std::{
    fs::OpenOptions,
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::Command,
};

use crate::{error::Context as _, lsm};

/// The name of the default profile.
pub const DEFAULT_NAME: &str = "skiff-default";
/// The text of the default profile.
pub const DEFAULT_TEXT: &str = include_str!("../../packaging/apparmor/skiff-default");
/// The file from which the host loads the default profile at boot.
pub const DEFAULT_FILE: &str = "/etc/apparmor.d/skiff-default";

/// The longest profile name, because the kernel cuts a command off after one page.
const MAX_NAME_BYTES: usize = 4000;

/// Returns whether the kernel enforces AppArmor profiles.
pub fn is_enabled() -> bool {
    lsm::active("apparmor")
}

/// Checks that a profile is loaded, and that this process may enter it. Unlike the list of profiles, this
/// needs no privilege.
///
/// # Errors
/// `NotFound` if there is no such profile, or no AppArmor.
pub fn check(name: &str) -> io::Result<()> {
    if !is_profile_name(name) || !is_enabled() {
        return Err(io::ErrorKind::NotFound.into());
    }
    // `permprofile` makes the checks of `changeprofile`, and changes nothing. A thread can write only its own
    // file.
    OpenOptions::new()
        .write(true)
        .open("/proc/thread-self/attr/apparmor/current")?
        .write_all(format!("permprofile {name}").as_bytes())
}

/// Returns whether the kernel reads `name` as one profile. The kernel also accepts stacks, policy namespaces
/// and every prefix of `unconfined`, with which a pod could leave confinement although Pod Security forbids
/// that.
fn is_profile_name(name: &str) -> bool {
    name.len() <= MAX_NAME_BYTES
        && name.trim() == name
        && !name.starts_with(['&', ':', '='])
        && !name.contains("//&")
        && !name.contains(char::is_control)
        && !"unconfined".starts_with(name)
}

/// Returns the path of `apparmor_parser`, which an ordinary user's `PATH` usually lacks.
pub fn parser() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs = vec![PathBuf::from("/usr/sbin"), PathBuf::from("/sbin")];
    dirs.extend(std::env::split_paths(&path).filter(|dir| dir.is_absolute()));
    dirs.into_iter()
        .map(|dir| dir.join("apparmor_parser"))
        .find(|program| program.is_file())
}

/// Loads or replaces the default profile: [`DEFAULT_FILE`] if it exists, or else [`DEFAULT_TEXT`]. Blocks.
///
/// # Errors
/// The parser is missing or fails, as it does for anyone but root.
pub fn load_default() -> io::Result<()> {
    let parser = parser()
        .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "apparmor_parser is not installed"))?;
    // The text fits into the smallest pipe.
    let (text, mut writer) = io::pipe()?;
    writer.write_all(DEFAULT_TEXT.as_bytes())?;
    drop(writer);
    // A file that cannot be inspected could not be loaded either, so the built-in profile confines instead.
    let output = Command::new(&parser)
        .args(["--replace", "--skip-cache"])
        .args(Path::new(DEFAULT_FILE).exists().then_some(DEFAULT_FILE))
        .stdin(text)
        .output()
        .context(|| format!("run {parser:?}"))?;
    if output.status.success() {
        return Ok(());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "apparmor_parser: {}: {}",
        output.status,
        message.trim()
    )))
}

const _: () = assert!(DEFAULT_TEXT.len() <= libc::PIPE_BUF);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_of_unconfined_is_a_profile_name() {
        for name in [
            DEFAULT_NAME,
            "/usr/bin/man",
            "parent//child",
            "a b",
            "unconfined-ish",
        ] {
            assert!(is_profile_name(name), "{name:?}");
        }
        let truncated = format!("unconfined{}x", " ".repeat(4080));
        for name in [
            "",
            "u",
            "unconfined",
            " unconfined",
            "unconfined\0x",
            "&unconfined",
            ":root:",
            "u//&u",
            truncated.as_str(),
        ] {
            assert!(!is_profile_name(name), "{name:?}");
        }
    }
}
