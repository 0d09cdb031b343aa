//! Kills the processes that a container leaves behind when it has neither a cgroup nor a PID namespace of its
//! own.
//!
//! The supervisor is a subreaper, so all of a pod's processes are its descendants, and no others are looked
//! at.

use std::{
    collections::{BTreeMap, BTreeSet},
    os::fd::OwnedFd,
};

use rustix::fs::{Stat, fstat, stat};

use crate::container::exec;

/// The most scans of `/proc` in one call, so that processes which fork without end cannot occupy the
/// supervisor.
const MAX_SCANS: usize = 16;

/// A process, which its start time tells from a later one with the same PID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Process {
    pid: u32,
    start_time: u64,
}

/// Kills the pod's processes in a mount namespace, and their descendants, best effort. The open descriptor
/// keeps another namespace from getting the same inode number.
pub(super) fn kill_in(mount_namespace: &OwnedFd) {
    let identity = |file: Stat| (file.st_dev, file.st_ino);
    if let Ok(wanted) = fstat(mount_namespace).map(identity) {
        kill(|pid| stat(format!("/proc/{pid}/ns/mnt")).map(identity) == Ok(wanted));
    }
}

/// Kills all descendants of the supervisor, best effort.
pub(super) fn kill_all() {
    kill(|_| true);
}

fn kill(is_wanted: impl Fn(u32) -> bool) {
    let mut killed = BTreeSet::new();
    for _ in 0..MAX_SCANS {
        let mut found = select(children_by_parent(), std::process::id(), &is_wanted);
        found.retain(|process| killed.insert(*process));
        if found.is_empty() {
            return;
        }
        for process in found {
            if let Ok(pidfd) = exec::open(process.pid, process.start_time) {
                crate::container::kill_if_running(&pidfd);
            }
        }
    }
}

/// Returns the wanted descendants of `root`, and all of theirs.
fn select(
    mut children: BTreeMap<u32, Vec<Process>>,
    root: u32,
    is_wanted: impl Fn(u32) -> bool,
) -> Vec<Process> {
    let mut selected = Vec::new();
    let mut parents = vec![(root, false)];
    while let Some((parent, is_parent_selected)) = parents.pop() {
        // A scan is not atomic, so a reused PID can close a cycle. The removal visits each parent only once.
        for child in children.remove(&parent).into_iter().flatten() {
            let is_selected = is_parent_selected || is_wanted(child.pid);
            if is_selected {
                selected.push(child);
            }
            parents.push((child.pid, is_selected));
        }
    }
    selected
}

fn children_by_parent() -> BTreeMap<u32, Vec<Process>> {
    let mut children: BTreeMap<u32, Vec<Process>> = BTreeMap::new();
    // A process that cannot be read is not killed, because it may not be the pod's.
    for name in skiff_sys::file::names("/proc").unwrap_or_default() {
        if let Some(pid) = name.to_str().and_then(|name| name.parse().ok())
            && let Ok(life) = skiff_sys::process::life(pid)
        {
            let start_time = life.started;
            children
                .entry(life.parent)
                .or_default()
                .push(Process { pid, start_time });
        }
    }
    children
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_descendants_are_selected_and_with_them_their_own() {
        let processes = |pids: &[u32]| -> Vec<Process> {
            pids.iter().map(|&pid| Process { pid, start_time: 0 }).collect()
        };
        let tree = [
            (1, [10, 20]),
            (10, [11, 12]),
            (12, [13, 14]),
            (13, [15, 16]),
            (20, [21, 22]),
        ];
        let children = tree.map(|(parent, pids)| (parent, processes(&pids)));
        let selected = select(children.into(), 10, |pid| pid == 13 || pid >= 20);
        assert_eq!(selected, processes(&[13, 15, 16]));
    }
}
