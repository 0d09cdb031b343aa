//! The symlinks of `/var/log/containers`. The links are relative, so they resolve wherever a pod mounts
//! `/var/log`.
//!
//! Each function takes a pod's log directory, `<data>/logs/<namespace>_<name>_<uid>`.

use std::{
    fs, io,
    os::unix::fs::{OpenOptionsExt as _, symlink},
    path::{Path, PathBuf},
};

use crate::entries;

/// The name of the links' directory in the agent's data directory.
pub const DIR: &str = "log-links";

/// The longest name of a link, without `.log`. The kubelet truncates at the same length.
const MAX_STEM: usize = 251;

/// Links the log of a container instance with this hexadecimal ID. Creates the log first, because collectors
/// skip a dangling link.
pub fn add(pod_logs: &Path, container: &str, log: &Path, id: &str) -> io::Result<()> {
    let (dir, prefix, target) = describe(pod_logs, log).ok_or(io::ErrorKind::InvalidInput)?;
    let stem = format!("{prefix}{container}-{id}");
    let link = dir.join(format!("{stem:.MAX_STEM$}.log"));
    match link.read_link() {
        Ok(found) if found == target => return Ok(()),
        // A link with another target is replaced, because truncated names can collide.
        Ok(_) => fs::remove_file(&link)?,
        // If something unreadable is there, creating the link fails below.
        Err(_) => fs::create_dir_all(dir)?,
    }
    fs::File::options()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(log)?;
    symlink(target, link)
}

/// Removes the links to `logs`, which is one log or the whole directory.
pub fn remove(pod_logs: &Path, logs: &Path) {
    let Some((dir, prefix, target)) = describe(pod_logs, logs) else {
        return;
    };
    let prefix = format!("{prefix:.MAX_STEM$}");
    for entry in entries(&dir).filter(|entry| entry.file_name().to_string_lossy().starts_with(&prefix)) {
        if entry
            .path()
            .read_link()
            .is_ok_and(|found| found.starts_with(&target))
        {
            // A link that stays dangles, and collectors skip it.
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Returns the links' directory, the prefix of the names of this pod's links, and the link target for `log`.
fn describe(pod_logs: &Path, log: &Path) -> Option<(PathBuf, String, PathBuf)> {
    let mut words = pod_logs.file_name()?.to_str()?.split('_');
    let namespace = words.next()?;
    let pod = words.next()?;
    let all = pod_logs.parent()?;
    let target = Path::new("../pods").join(log.strip_prefix(all).ok()?);
    Some((all.with_file_name(DIR), format!("{pod}_{namespace}_"), target))
}
