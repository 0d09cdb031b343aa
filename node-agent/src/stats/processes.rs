//! Usage of process trees. Reads `/proc`, which unlike cgroups is there for every rootless node.

use std::{collections::HashMap, fs};

use super::snapshot::Memory;
use crate::host::proc_bytes;

/// A snapshot of the machine's processes.
#[derive(Debug, Default)]
pub(crate) struct Processes {
    by_parent: HashMap<u32, Vec<Process>>,
}

/// One process. Times are in clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Process {
    pub pid: u32,
    pub parent: u32,
    pub threads: u64,
    /// Since boot. Tells it from an earlier process with the same pid.
    pub start_time: u64,
    pub cpu: u64,
    /// CPU time of the children that it has reaped.
    pub reaped_cpu: u64,
}

impl Processes {
    /// Reads all processes; those that exit meanwhile are left out. Blocks.
    pub fn read() -> Self {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let read = |entry: fs::DirEntry| {
            entry.file_name().to_str()?.parse::<u32>().ok()?;
            parse_stat(&String::from_utf8_lossy(
                &fs::read(entry.path().join("stat")).ok()?,
            ))
        };
        Self::of(entries.filter_map(read))
    }

    fn of(processes: impl IntoIterator<Item = Process>) -> Self {
        let mut all = Self::default();
        for process in processes {
            all.by_parent.entry(process.parent).or_default().push(process);
        }
        all
    }

    /// Returns the number of threads below `root`.
    pub fn threads(&self, root: u32) -> u64 {
        self.descendants(root).iter().map(|process| process.threads).sum()
    }

    /// Returns the resident bytes of the processes below `root`. Blocks.
    pub fn memory(&self, root: u32) -> u64 {
        memory(&self.descendants(root)).working_set
    }

    /// Returns the processes of each container of a pod, given the containers' first processes. Blocks.
    pub(super) fn of_containers(&self, supervisor: u32, first: &[u32]) -> Vec<Vec<Process>> {
        // A process that has exited, or that hides its namespace, is only left out of the statistics.
        self.split(supervisor, first, |pid| {
            fs::read_link(format!("/proc/{pid}/ns/mnt")).ok()
        })
    }

    /// A process belongs to the container of its parent. Commands started by exec, and orphans in a shared
    /// PID namespace, have no parent in a container, but share its mount namespace.
    fn split<N: PartialEq>(
        &self,
        supervisor: u32,
        first: &[u32],
        namespace: impl Fn(u32) -> Option<N>,
    ) -> Vec<Vec<Process>> {
        let mut owners: HashMap<u32, usize> = first.iter().copied().zip(0..).collect();
        let mut containers = vec![Vec::new(); first.len()];
        for process in self.descendants(supervisor) {
            let known = owners.get(&process.pid).or(owners.get(&process.parent)).copied();
            let owner = known.or_else(|| {
                let own = namespace(process.pid)?;
                first
                    .iter()
                    .position(|pid| namespace(*pid).as_ref() == Some(&own))
            });
            if let Some(owner) = owner {
                owners.insert(process.pid, owner);
                containers[owner].push(process);
            }
        }
        containers
    }

    /// Lists parents before their children.
    fn descendants(&self, root: u32) -> Vec<Process> {
        let children = |pid| self.by_parent.get(&pid).into_iter().flatten().copied();
        let mut found: Vec<Process> = children(root).collect();
        let mut next = 0;
        while let Some(&Process { pid, .. }) = found.get(next) {
            // The snapshot is not atomic, so a reused pid can close a cycle. Each process has one parent:
            // only through `root`.
            found.extend(children(pid).filter(|child| child.pid != root));
            next += 1;
        }
        found
    }
}

/// Adds up the resident memory of processes. Blocks.
pub(super) fn memory(processes: &[Process]) -> Memory {
    let mut sum = Memory::default();
    for Process { pid, .. } in processes {
        let read = |file: &str, all, anonymous| {
            let text = fs::read(format!("/proc/{pid}/{file}")).ok()?;
            let text = String::from_utf8_lossy(&text);
            Some((proc_bytes(&text, all)?, proc_bytes(&text, anonymous).unwrap_or(0)))
        };
        // Pss counts pages that forked processes share once, but needs ptrace access.
        let found = read("smaps_rollup", "Pss", "Pss_Anon").or_else(|| read("status", "VmRSS", "RssAnon"));
        let (resident, anonymous) = found.unwrap_or_default();
        sum += Memory {
            usage: resident,
            working_set: resident,
            rss: anonymous,
            cache: resident.saturating_sub(anonymous),
        };
    }
    sum
}

/// Source: proc_pid_stat(5).
fn parse_stat(stat: &str) -> Option<Process> {
    // The command name may contain spaces and parentheses.
    let (head, tail) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = tail.split(' ').take(20).collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    Some(Process {
        pid: head.split(' ').next()?.parse().ok()?,
        parent: field(4)?.try_into().ok()?,
        threads: field(20)?,
        start_time: field(22)?,
        cpu: field(14)? + field(15)?,
        reaped_cpu: field(16)? + field(17)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_name_cannot_forge_fields() {
        let stat = "7 (a) S 1 (b) R 42 7 7 0 -1 0 0 0 0 0 1 2 30 40 20 0 3 0 9 4096";
        let expected = Process {
            pid: 7,
            parent: 42,
            threads: 3,
            start_time: 9,
            cpu: 3,
            reaped_cpu: 70,
        };
        assert_eq!(parse_stat(stat), Some(expected));
    }

    #[test]
    fn this_process_counts_towards_its_parent() {
        let processes = Processes::read();
        let parent = std::os::unix::process::parent_id();
        assert!(processes.threads(parent) >= 1);
        assert!(processes.memory(parent) > 1 << 20);
    }

    #[test]
    fn execs_and_orphans_count_towards_their_container() {
        // Pid, parent, mount namespace. 2 is the pause process, 11 has unshared, 30 is an exec, 40 an orphan,
        // 50 another pod's.
        let table = [
            (2, 1, 'p'),
            (10, 1, 'a'),
            (11, 10, 'x'),
            (20, 1, 'b'),
            (30, 1, 'b'),
            (31, 30, 'b'),
            (40, 2, 'a'),
            (50, 9, 'a'),
        ];
        let processes = Processes::of(table.map(|(pid, parent, _)| Process {
            pid,
            parent,
            ..Process::default()
        }));
        let namespace = |pid| table.iter().find(|row| row.0 == pid).map(|row| row.2);
        let pids = |processes: &Vec<Process>| processes.iter().map(|process| process.pid).collect();
        let found: Vec<Vec<u32>> = processes
            .split(1, &[10, 20], namespace)
            .iter()
            .map(pids)
            .collect();
        assert_eq!(found, [[10, 40, 11], [20, 30, 31]]);
    }
}
