//! Memory and PID usage of process trees. Reads `/proc`, which unlike cgroups is there for every rootless node.

use std::{collections::HashMap, fs};

use crate::node::proc_bytes;

/// A snapshot of the machine's processes.
#[derive(Debug, Default)]
pub(super) struct Processes {
    by_parent: HashMap<u32, Vec<Process>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Process {
    pid: u32,
    threads: u64,
}

impl Processes {
    /// Reads all processes; those that exit meanwhile are left out. Blocks.
    pub fn read() -> Self {
        let mut all = Self::default();
        for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
            let stat = fs::read(entry.path().join("stat")).unwrap_or_default();
            if !entry.path().is_symlink()
                && let Some((parent, process)) = parse_stat(&String::from_utf8_lossy(&stat))
            {
                all.by_parent.entry(parent).or_default().push(process);
            }
        }
        all
    }

    /// Returns the number of threads below `root`.
    pub fn threads(&self, root: u32) -> u64 {
        self.descendants(root).iter().map(|process| process.threads).sum()
    }

    /// Returns the resident bytes of the processes below `root`. Blocks.
    pub fn memory(&self, root: u32) -> u64 {
        let resident = |Process { pid, .. }| {
            let field = |file: &str, name| {
                let text = fs::read(format!("/proc/{pid}/{file}")).ok()?;
                proc_bytes(&String::from_utf8_lossy(&text), name)
            };
            // Pss counts pages that forked processes share once, but needs ptrace access.
            field("smaps_rollup", "Pss").or_else(|| field("status", "VmRSS"))
        };
        self.descendants(root).into_iter().filter_map(resident).sum()
    }

    fn descendants(&self, root: u32) -> Vec<Process> {
        let children = |pid| self.by_parent.get(&pid).into_iter().flatten().copied();
        let mut found: Vec<Process> = children(root).collect();
        let mut next = 0;
        while let Some(&Process { pid, .. }) = found.get(next) {
            // The snapshot is not atomic, so a reused pid can close a cycle. Each process has one parent: only through `root`.
            found.extend(children(pid).filter(|child| child.pid != root));
            next += 1;
        }
        found
    }
}

/// Returns the parent's pid and the process. Source: proc_pid_stat(5).
fn parse_stat(stat: &str) -> Option<(u32, Process)> {
    // The command name may contain spaces and parentheses.
    let (head, tail) = stat.rsplit_once(") ")?;
    let field = |number: usize| tail.split(' ').nth(number - 3);
    let process = Process {
        pid: head.split(' ').next()?.parse().ok()?,
        threads: field(20)?.parse().ok()?,
    };
    Some((field(4)?.parse().ok()?, process))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_name_cannot_forge_fields() {
        let stat = "7 (a) S 1 (b) R 42 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 3 0 9";
        assert_eq!(parse_stat(stat), Some((42, Process { pid: 7, threads: 3 })));
    }

    #[test]
    fn this_process_counts_towards_its_parent() {
        let (processes, parent) = (Processes::read(), std::os::unix::process::parent_id());
        assert!(processes.threads(parent) >= 1);
        assert!(processes.memory(parent) > 1 << 20);
    }
}
