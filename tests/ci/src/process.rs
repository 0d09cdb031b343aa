//! The processes of a cluster, as the kernel shows them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

/// The role of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Keeps server and agent running.
    Monitor,
    /// Control plane.
    Server,
    /// Node agent.
    Agent,
    /// An agent or a switch that has retired.
    Draining,
    /// Connects several nodes on one machine.
    Switch,
    /// Forks the supervisors.
    Spawner,
    /// A supervisor that has no pod yet.
    Spare,
    /// Parent of a pod's containers.
    Supervisor,
    /// Gives a rootless `hostNetwork` pod sockets of the pod network.
    Redirector,
    /// Pauses a pod for a snapshot.
    Watchdog,
    /// Anything in a pod.
    Container,
}

/// A process, identified by PID and start time.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    /// The role of the process.
    pub role: Role,
    /// The process ID.
    pub pid: i32,
    /// Clock ticks after boot (proc(5), stat field 22).
    pub start_time: u64,
    /// Command line.
    pub command: String,
}

impl Process {
    /// Whether the process still runs. A zombie does not, once all its threads have exited.
    pub fn is_alive(&self) -> bool {
        stat(self.pid).is_some_and(|stat| stat.start_time == self.start_time && !stat.has_exited)
    }

    /// Whether the process has exited and has not been reaped.
    pub fn is_zombie(&self) -> bool {
        stat(self.pid).is_some_and(|stat| stat.start_time == self.start_time && stat.has_exited)
    }

    /// Sends a signal to this process, never to one that reused its PID. Does nothing if it has exited.
    pub fn signal(&self, signal: Signal) {
        let pidfd = Pid::from_raw(self.pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        if let Some(pidfd) = pidfd
            && self.is_alive()
        {
            let _ = pidfd_send_signal(pidfd, signal);
        }
    }

    /// Sends SIGSTOP, and waits until every thread has stopped. One thread takes the signal, and the others
    /// run until that one gets a core.
    ///
    /// # Errors
    /// The process has exited, or a thread does not stop.
    pub fn stop(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP);
        crate::eventually("all threads to stop", || {
            for thread in fs::read_dir(format!("/proc/{}/task", self.pid))? {
                let status = fs::read_to_string(thread?.path().join("status"))?;
                anyhow::ensure!(status.contains("\nState:\tT"), "{status}");
            }
            Ok(())
        })
    }

    /// Sends SIGKILL.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }
}

struct Stat {
    parent: i32,
    has_exited: bool,
    start_time: u64,
}

fn stat(pid: i32) -> Option<Stat> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The command name may hold spaces and parentheses: fields are counted after the last one.
    let fields: Vec<&str> = text.rsplit_once(')')?.1.split_whitespace().collect();
    Some(Stat {
        // The state is that of the main thread. Until the others have exited too, they keep the descriptors
        // and may finish a system call.
        has_exited: matches!(*fields.first()?, "Z" | "X") && fields.get(17)?.parse::<u32>().ok()? <= 1,
        parent: fields.get(1)?.parse().ok()?,
        start_time: fields.get(19)?.parse().ok()?,
    })
}

fn pids() -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

/// Returns the processes of the cluster in this directory: those started with it, their descendants, and
/// those with mounts from it.
pub(crate) fn in_cluster(dir: &Path) -> Vec<Process> {
    let dir = dir.to_string_lossy().into_owned();
    let own_mounts = fs::read_link("/proc/self/ns/mnt").ok();
    let mut children: BTreeMap<i32, Vec<i32>> = BTreeMap::new();
    let mut found = BTreeSet::new();
    for pid in pids() {
        let Some(stat) = stat(pid) else { continue };
        children.entry(stat.parent).or_default().push(pid);
        let command = command_line(pid);
        let role = command
            .split_once(" --data-dir ")
            .and_then(|(_, rest)| match rest.split(' ').nth(3)? {
                _ if !command.contains(&dir) => None,
                "monitor" => Some(Role::Monitor),
                "node" if rest.ends_with("switch-monitor") => Some(Role::Monitor),
                "switch" => Some(Role::Switch),
                "server" => Some(Role::Server),
                "agent" => Some(Role::Agent),
                _ => None,
            });
        let mounts_from_it = || {
            fs::read_link(format!("/proc/{pid}/ns/mnt")).ok() != own_mounts
                && fs::read_to_string(format!("/proc/{pid}/mountinfo")).is_ok_and(|text| text.contains(&dir))
        };
        if role.is_some() || mounts_from_it() {
            let role = runtime_role(pid).or(role).unwrap_or(Role::Container);
            found.insert((pid, stat.start_time, role, command));
        }
    }
    let mut below: Vec<(i32, Role)> = found.iter().map(|(pid, _, role, _)| (*pid, *role)).collect();
    while let Some((parent, parent_role)) = below.pop() {
        for &child in children.get(&parent).into_iter().flatten() {
            let role = match (parent_role, runtime_role(child)) {
                (Role::Supervisor | Role::Container, _) => Role::Container,
                (_, Some(role)) => role,
                (_, None) => continue,
            };
            if !found.iter().any(|(pid, ..)| *pid == child)
                && let Some(stat) = stat(child)
            {
                found.insert((child, stat.start_time, role, command_line(child)));
                below.push((child, role));
            }
        }
    }
    let list = found.into_iter().map(|(pid, start_time, role, command)| Process {
        role,
        pid,
        start_time,
        command,
    });
    let mut list: Vec<_> = list.collect();
    list.sort();
    list
}

/// The role of a process that has changed its name.
fn runtime_role(pid: i32) -> Option<Role> {
    match fs::read_to_string(format!("/proc/{pid}/comm")).ok()?.trim() {
        "skiff-spawner" => Some(Role::Spawner),
        "skiff-draining" => Some(Role::Draining),
        "skiff-spare" => Some(Role::Spare),
        "skiff-quiesce" => Some(Role::Watchdog),
        "skiff-connect" => Some(Role::Redirector),
        "skiff-pod" => Some(Role::Supervisor),
        _ => None,
    }
}

fn command_line(pid: i32) -> String {
    let bytes = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&bytes)
        .trim_end_matches('\0')
        .replace('\0', " ")
}
