//! The `pause` and `resume` commands.

use std::io;

use super::store::{Entry, SavedState, Store};
use crate::{cgroup::Cgroup, error::Context};

pub(super) fn pause(store: &Store, id: &str) -> io::Result<i32> {
    let (entry, saved) = store.get(id)?;
    match entry.status(&saved) {
        "created" | "running" => (),
        "paused" => return Err(io::Error::other("container already paused")),
        _ => return Err(super::not_running()),
    }
    cgroup(&saved)?.freeze().context(|| "pause".into())?;
    Ok(0)
}

pub(super) fn resume(store: &Store, id: &str) -> io::Result<i32> {
    let (entry, saved): (Entry, SavedState) = store.get(id)?;
    if entry.status(&saved) != "paused" {
        return Err(io::Error::other("container not paused"));
    }
    cgroup(&saved)?.thaw().context(|| "resume".into())?;
    Ok(0)
}

/// Returns a container's cgroup, for commands that require one.
pub(super) fn cgroup(saved: &SavedState) -> io::Result<&Cgroup> {
    saved.cgroup.as_ref().ok_or_else(|| {
        let reason = crate::cgroups_available().reason.unwrap_or_default();
        io::Error::new(
            io::ErrorKind::Unsupported,
            format!("the container has no cgroup: {reason}"),
        )
    })
}
