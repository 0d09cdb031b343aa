//! The process trees of pods. Reads `/proc`, which unlike cgroups is there for every rootless node.

use std::{
    collections::{HashMap, HashSet},
    fs, io,
    path::Path,
};

/// A snapshot of the machine's processes.
#[derive(Debug, Default)]
pub struct Processes {
    by_parent: HashMap<u32, Vec<Process>>,
}

/// One process. Times are in clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Process {
    /// The PID in the agent's namespace.
    pub pid: u32,
    /// The PID of its parent.
    pub parent: u32,
    /// The number of its threads.
    pub threads: u64,
    /// Since boot. Tells it from an earlier process with the same pid.
    pub start_time: u64,
    /// Its own CPU time.
    pub cpu: u64,
    /// CPU time of the children that it has reaped.
    pub reaped_cpu: u64,
}

impl Processes {
    /// Reads all processes; those that exit meanwhile are left out. Blocks.
    pub fn read() -> Self {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let read = |entry: fs::DirEntry| read_process(entry.file_name().to_str()?.parse().ok()?);
        Self::new(entries.filter_map(read))
    }

    /// Reads at least the descendants of `root`, at a cost that does not grow with the machine's other
    /// processes. A process whose sibling exits meanwhile may be missed. Blocks.
    pub(crate) fn below(root: u32) -> Self {
        // A kernel without CONFIG_PROC_CHILDREN lacks these lists.
        if !Path::new("/proc/thread-self/children").exists() {
            return Self::read();
        }
        let mut seen = HashSet::from([root]);
        let mut queue = children(root);
        let mut found = Vec::new();
        while let Some(pid) = queue.pop() {
            if seen.insert(pid) {
                found.extend(read_process(pid));
                queue.extend(children(pid));
            }
        }
        Self::new(found)
    }

    fn new(processes: impl IntoIterator<Item = Process>) -> Self {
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

    /// Returns the processes of each container of a pod, given the containers' first processes. Blocks.
    pub fn by_container(&self, supervisor: u32, first: &[u32]) -> Vec<Vec<Process>> {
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

    /// Lists the processes below `root`, parents before their children.
    pub fn descendants(&self, root: u32) -> Vec<Process> {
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

/// Returns the bytes of a `Name: 123 kB` line, as in `/proc/meminfo`.
pub fn proc_bytes(text: &str, name: &str) -> Option<u64> {
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// Reads a file of a process lossily, because its name need not be UTF-8.
pub fn read_file(pid: u32, file: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}"))?).into_owned())
}

/// Returns `None` for a process that has exited.
fn read_process(pid: u32) -> Option<Process> {
    parse_stat(&read_file(pid, "stat").ok()?)
}

/// Lists the children of all threads of a process. One that has exited has none.
fn children(pid: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    let mut found = Vec::new();
    for list in threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()) {
        found.extend(
            list.split_whitespace()
                .filter_map(|child| child.parse::<u32>().ok()),
        );
    }
    found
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
        let parent = std::os::unix::process::parent_id();
        for processes in [Processes::read(), Processes::below(parent)] {
            assert!(processes.threads(parent) >= 1);
            let below = processes.descendants(parent);
            assert!(below.iter().any(|process| process.pid == std::process::id()));
        }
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
        let processes = Processes::new(table.map(|(pid, parent, _)| Process {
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
