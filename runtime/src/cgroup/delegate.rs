//! Delegates a cgroup to its container, so that the container can subdivide its resources.

use std::io;

use skiff_sys::file::read;

use super::{Cgroup, Version};
use crate::error::Context;

/// The files to delegate if the kernel does not list them. Source: cgroup-v2.rst, "Delegation".
const FILES: &str = "cgroup.procs\ncgroup.threads\ncgroup.subtree_control\n";

impl Cgroup {
    /// Lets user `uid` create cgroups below this one and move processes between them. v2 only.
    pub fn delegate(&self, uid: u32) -> io::Result<()> {
        let (Version::V2, Some((_, dir))) = (self.version, self.directories.first()) else {
            return Ok(());
        };
        // Without the kernel's list, only the files that every kernel delegates are handed over.
        let files = read("/sys/kernel/cgroup/delegate").unwrap_or_else(|_| FILES.to_owned());
        for path in files.lines().map(|name| dir.join(name)).chain([dir.clone()]) {
            match std::os::unix::fs::chown(&path, Some(uid), None) {
                // The file's controller is not enabled here.
                Err(e) if e.kind() == io::ErrorKind::NotFound => (),
                done => done.context(|| format!("chown {path:?} to user {uid}"))?,
            }
        }
        Ok(())
    }
}
