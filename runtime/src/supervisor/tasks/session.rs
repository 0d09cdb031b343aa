//! Kills the processes that an exec process has started.

use std::collections::BTreeSet;

use nix::{
    sys::signal::{Signal, killpg},
    unistd::{Pid, getsid},
};
use rustix::process::{PidfdFlags, pidfd_open};

/// The most scans of `/proc` for one session, so that processes which fork without end cannot occupy the
/// supervisor.
const MAX_SCANS: usize = 8;

/// Kills the session of `leader`, best effort. The leader must be an unreaped child of the caller, which
/// keeps its number from being reused. A daemon that has started a session of its own survives.
pub(super) fn kill(leader: u32) {
    let session = Pid::from_raw(leader.cast_signed());
    // The call fails if the group has no process left.
    let _ = killpg(session, Signal::SIGKILL);
    // Programs such as `timeout` start other process groups, and the kernel has no call that signals a
    // session.
    let is_member = |pid: i32| getsid(Some(Pid::from_raw(pid))) == Ok(session);
    let mut seen = BTreeSet::from([session.as_raw()]);
    for _ in 0..MAX_SCANS {
        // Without the list, the other groups end with their container.
        let names = skiff_sys::file::names("/proc").unwrap_or_default();
        let pids = names.iter().filter_map(|name| name.to_str()?.parse().ok());
        let found: Vec<i32> = pids
            .filter(|pid| !seen.contains(pid) && is_member(*pid))
            .collect();
        if found.is_empty() {
            return;
        }
        for &pid in &found {
            // The PID may have been reused since the scan, so check again with the pidfd open.
            if let Some(id) = rustix::process::Pid::from_raw(pid)
                && let Ok(process) = pidfd_open(id, PidfdFlags::empty())
                && is_member(pid)
            {
                crate::container::kill_if_running(&process);
            }
        }
        seen.extend(found);
    }
}
