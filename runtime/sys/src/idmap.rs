//! User and group maps of a user namespace.

use std::{fs, io, process::Command};

/// One line of a map: `size` ids starting at `inside` map to ids starting at `outside` in the parent
/// namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdRange {
    /// First id inside.
    pub inside: u32,
    /// First id in the parent namespace.
    pub outside: u32,
    /// Number of ids.
    pub size: u32,
}

/// The inode number of the initial user namespace. Source: Linux, include/linux/proc_ns.h,
/// PROC_USER_INIT_INO.
const INITIAL_NAMESPACE_INODE: u64 = 0xEFFF_FFFD;

/// Whether this process is in the initial user namespace. (The id map cannot show that: other namespaces may
/// map all ids too.) False if `/proc` cannot be read, so the caller assumes the lesser privileges.
pub fn in_first_namespace() -> bool {
    rustix::fs::stat("/proc/self/ns/user").is_ok_and(|found| found.st_ino == INITIAL_NAMESPACE_INODE)
}

/// Writes the maps of the user namespace of process `pid`, a child of the caller that waits for it.
///
/// Writes them directly with CAP_SETUID over the parent namespace, or if each map holds only the caller's own
/// id. Otherwise uses `newuidmap` and `newgidmap`, which check /etc/subuid and /etc/subgid.
///
/// # Errors
/// The error of the write, or `Other` with the helper's message.
pub fn write_id_maps(pid: u32, uids: &[IdRange], gids: &[IdRange]) -> io::Result<()> {
    let text = |ranges: &[IdRange]| -> String {
        ranges
            .iter()
            .map(|r| format!("{} {} {}\n", r.inside, r.outside, r.size))
            .collect()
    };
    let proc = format!("/proc/{pid}");
    match fs::write(format!("{proc}/uid_map"), text(uids)) {
        Ok(()) => {
            // Without CAP_SETGID over the parent, the kernel takes a group map only once setgroups is denied.
            if fs::write(format!("{proc}/gid_map"), text(gids)).is_ok() {
                return Ok(());
            }
            if gids.len() == 1 && gids[0].size == 1 {
                fs::write(format!("{proc}/setgroups"), "deny")?;
                return fs::write(format!("{proc}/gid_map"), text(gids));
            }
            helper("newgidmap", pid, gids)
        }
        Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {
            helper("newuidmap", pid, uids)?;
            helper("newgidmap", pid, gids)
        }
        Err(e) => Err(e),
    }
}

fn helper(program: &str, pid: u32, ranges: &[IdRange]) -> io::Result<()> {
    let mut command = Command::new(program);
    command.arg(pid.to_string());
    for r in ranges {
        command.args([r.inside.to_string(), r.outside.to_string(), r.size.to_string()]);
    }
    let output = command
        .output()
        .map_err(|e| io::Error::new(e.kind(), format!("{program}: {e}")))?;
    if output.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "{program}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    )))
}
