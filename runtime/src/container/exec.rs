//! Runs an additional process in a running container.

use std::{
    fs, io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
    path::PathBuf,
};

use oci_spec::runtime::Process;
use rustix::{
    fs::{Mode, OFlags},
    thread::ThreadNameSpaceType as Ns,
};
use skiff_sys::process::{Child, Forked, clone3};

use super::{
    Agent, FromChild, Groups, Stdio, ToChild,
    create::kill_and_reap,
    fork::{fork_after, prefer_cgroup},
    init, keyring, process, schedule,
};
use crate::{
    cgroup::{self, Cgroup},
    error::{Context, Failure},
    seccomp::Filter,
    wire,
};

#[derive(Debug)]
pub(crate) struct Request {
    /// Process id of the container's first process.
    pub target: u32,
    /// The target's start time in clock ticks since boot.
    pub target_started: u64,
    /// The target's namespaces, if it has sent them because it is non-dumpable.
    pub namespaces: Vec<OwnedFd>,
    pub process: Process,
    pub cgroup: Option<Cgroup>,
    /// Whether to use exactly `cgroup`, with no fallback to the first process's cgroup if `cgroup` accepts no
    /// more processes (v2).
    pub exact_cgroup: bool,
    /// Settings that all processes of the container share.
    pub domain: schedule::Domain,
    pub seccomp: Option<Filter>,
    pub stdio: Stdio,
    /// The process dies with its creator.
    pub die_with_parent: bool,
    /// Name of its session keyring; `None`: it keeps ours.
    pub keyring: Option<String>,
    /// Number of our file descriptors, from 3 up, that the process inherits.
    pub preserve_fds: u32,
    pub groups: Groups,
    /// The seccomp agent, if the filter notifies one.
    pub agent: Option<Agent>,
}

/// A process that has been executed in the container.
#[derive(Debug)]
pub(crate) struct ExecutedProcess {
    /// The process, a child of the caller.
    pub child: Child,
    /// The master of its terminal.
    pub console: Option<OwnedFd>,
    /// Notes on deviations from the configuration.
    pub notes: Vec<String>,
}

/// All kinds, by their names in `/proc`. The first gives the right to join the others.
pub(super) const NAMESPACES: [(&str, Ns); 8] = [
    ("user", Ns::USER),
    ("mnt", Ns::MOUNT),
    ("pid", Ns::PROCESS_ID),
    ("net", Ns::NETWORK),
    ("ipc", Ns::INTER_PROCESS_COMMUNICATION),
    ("uts", Ns::HOST_NAME_AND_NIS_DOMAIN_NAME),
    ("cgroup", Ns::CONTROL_GROUP),
    ("time", Ns::TIME),
];

impl Request {
    /// Returns the namespace of this kind that the target has sent, and its name.
    fn sent_namespace(&self, kind: &str) -> Option<(&OwnedFd, PathBuf)> {
        self.namespaces.iter().find_map(|fd| {
            let name = fs::read_link(format!("/proc/self/fd/{}", fd.as_raw_fd())).ok()?;
            let is_of_kind = name.to_str()?.split_once(':')?.0 == kind;
            is_of_kind.then_some((fd, name))
        })
    }

    fn namespace(&self, kind: &str) -> io::Result<PathBuf> {
        match self.sent_namespace(kind) {
            Some((_, name)) => Ok(name),
            None => fs::read_link(format!("/proc/{}/ns/{kind}", self.target)),
        }
    }

    /// Joins namespaces of the target, which is open as `target`.
    fn join(&self, target: &OwnedFd, flags: Ns) -> rustix::io::Result<()> {
        if self.namespaces.is_empty() {
            return rustix::thread::move_into_thread_name_spaces(target.as_fd(), flags);
        }
        let wanted = NAMESPACES.iter().filter(|(_, flag)| flags.contains(*flag));
        // Look the namespaces up before joining any, because `/proc` then changes.
        let wanted: Vec<_> = wanted.filter_map(|(kind, _)| self.sent_namespace(kind)).collect();
        wanted
            .iter()
            .try_for_each(|(fd, _)| rustix::thread::move_into_link_name_space(fd.as_fd(), None))
    }
}

/// Returns the namespaces in which the target differs from us. Rejoining our own may need a privilege that we
/// lack.
fn foreign(request: &Request) -> io::Result<Vec<(&'static str, Ns)>> {
    let mut foreign = Vec::new();
    for (kind, flag) in NAMESPACES {
        let own = fs::read_link(format!("/proc/self/ns/{kind}"));
        match (own, request.namespace(kind)) {
            (Ok(own), Ok(theirs)) if own != theirs => foreign.push((kind, flag)),
            (Ok(_), Err(e)) => {
                return Err(e)
                    .context(|| format!("inspect the {kind} namespace of process {}", request.target));
            }
            _ => (),
        }
    }
    Ok(foreign)
}

/// Runs a process in a container's namespaces and cgroup. Returns when it has been executed.
///
/// # Errors
/// Any failure, after which the process is gone. `NotFound` for a program that does not exist, with runc's
/// text.
pub(crate) fn exec(request: Request) -> io::Result<ExecutedProcess> {
    let foreign = foreign(&request)?;
    // The order matters: opening the pidfd after reading the namespaces proves that they belong to the
    // target, and joining by pidfd cannot reach another process.
    let target = open(request.target, request.target_started)?;
    let (ours, theirs) = wire::pair()?;
    // A missing cgroup is reported by the attempt to move the process.
    let clone_target = request
        .cgroup
        .as_ref()
        .and_then(|cgroup| cgroup.clone_target().ok().flatten());
    let (forked, is_cloned_into_cgroup) =
        prefer_cgroup(clone_target, |cgroup| fork(&request, &target, cgroup, &foreign))?;
    let Forked::Parent(child) = forked else {
        drop(ours);
        run(&request, &target, &foreign, &theirs)
    };
    drop(theirs);
    match prepare(&request, &child, &ours, is_cloned_into_cgroup) {
        Ok((console, notes)) => Ok(ExecutedProcess {
            child,
            console,
            notes,
        }),
        Err(e) => {
            kill_and_reap(&child);
            Err(e)
        }
    }
}

/// Forks into the target's PID namespace.
fn fork(
    request: &Request,
    target: &OwnedFd,
    clone_target: Option<BorrowedFd<'_>>,
    foreign: &[(&'static str, Ns)],
) -> io::Result<Forked> {
    let differs = |kind: &str| foreign.iter().any(|(k, _)| *k == kind);
    if !differs("pid") {
        return clone3(0, clone_target).context(|| "clone3".into());
    }
    let enter = || {
        let mut joined = request.join(target, Ns::PROCESS_ID);
        if joined == Err(rustix::io::Errno::PERM) && differs("user") {
            // An unprivileged user has rights over the container's namespaces only inside its user namespace.
            joined = request.join(target, Ns::USER | Ns::PROCESS_ID);
        }
        joined.context(|| format!("join the PID namespace of process {}", request.target))
    };
    fork_after(Some(&request.process), enter, 0, clone_target)
}

fn prepare(
    request: &Request,
    child: &Child,
    socket: &OwnedFd,
    cloned_into_cgroup: bool,
) -> io::Result<(Option<OwnedFd>, Vec<String>)> {
    let affinity = request.process.exec_cpu_affinity().as_ref();
    schedule::affinity(affinity.and_then(|cpus| cpus.initial().as_deref()), child.pid)?;
    let mut tasks_files = Vec::new();
    if let Some(cgroup) = &request.cgroup
        && !cloned_into_cgroup
    {
        // If the files cannot be opened, the attempt to move the process reports the familiar error.
        tasks_files = cgroup.tasks_files().unwrap_or_default();
        if tasks_files.is_empty() {
            match cgroup.attach(child.pid) {
                // The cgroup has become an inner one, or was removed.
                Err(e)
                    if matches!(crate::error::errno(&e), Some(libc::EBUSY | libc::ENOENT))
                        && !request.exact_cgroup =>
                {
                    cgroup.attach_beside(child.pid, request.target)?;
                }
                done => done?,
            }
        }
    }
    let files: Vec<_> = tasks_files.iter().map(AsFd::as_fd).collect();
    wire::send(socket, &ToChild::Go, &files)?;
    let mut console = None;
    loop {
        match wire::receive::<FromChild>(socket)? {
            (FromChild::Console, fds) => console = fds.into_iter().next(),
            (FromChild::Ready(notes), _) => {
                super::start(socket, request.agent.as_ref().map(|agent| (agent, child.pid)))?;
                return Ok((console, notes));
            }
            (FromChild::Failed(failure), _) => return Err(failure.into()),
            (other, _) => return Err(io::Error::other(format!("unexpected message {other:?}"))),
        }
    }
}

fn run(request: &Request, target: &OwnedFd, foreign: &[(&'static str, Ns)], socket: &OwnedFd) -> ! {
    let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        become_process(request, target, foreign, socket)
    }));
    let error = match done {
        Ok(Err(e)) => e,
        Err(_) => io::Error::other("the exec process panicked during setup"),
    };
    // If the parent is gone, nobody is left to tell.
    let _ = wire::send(socket, &FromChild::Failed(Failure::from(error)), &[]);
    skiff_sys::process::exit(1)
}

fn become_process(
    request: &Request,
    target: &OwnedFd,
    foreign: &[(&'static str, Ns)],
    socket: &OwnedFd,
) -> io::Result<std::convert::Infallible> {
    let (ToChild::Go, tasks_files) = wire::receive::<ToChild>(socket)? else {
        return Err(io::Error::other("unexpected message"));
    };
    cgroup::enter(&tasks_files)?;
    drop(tasks_files);
    // Entering a cpuset has changed the affinity.
    match request.process.exec_cpu_affinity() {
        Some(cpus) => schedule::affinity(cpus.cpu_affinity_final().as_deref(), 0)?,
        None => schedule::all_processors()?,
    }
    let mut notes = Vec::new();
    process::early(&request.process, &mut notes)?;
    // If the link cannot be read, the container's user namespace counts as another one, and is joined.
    let own_user = fs::read_link("/proc/self/ns/user").ok();
    let their_user = request.namespace("user").ok();
    let mut flags = Ns::empty();
    for (kind, flag) in foreign {
        // Joined before the fork.
        if *kind == "pid" || (*kind == "user" && own_user == their_user && own_user.is_some()) {
            continue;
        }
        flags |= *flag;
    }
    // A container without its own mount namespace is in a chroot, which joining namespaces does not enter.
    let root = if flags.contains(Ns::MOUNT) {
        None
    } else {
        let path = format!("/proc/{}/root", request.target);
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = rustix::fs::open(&path, flags, Mode::empty()).context(|| format!("open {path}"))?;
        // Make sure that the PID has not been reused.
        if !alive(request.target, request.target_started) {
            return Err(not_running());
        }
        Some(root)
    };
    if !flags.is_empty() {
        request
            .join(target, flags)
            .context(|| format!("join the namespaces of process {}", request.target))?;
    }
    if foreign.iter().any(|(kind, _)| *kind == "user") {
        init::become_root(Some(request.process.user()), request.groups)?;
    }
    if let Some(root) = root {
        rustix::process::fchdir(&root)
            .and_then(|()| rustix::process::chroot("."))
            .context(|| "enter the root file system".into())?;
    }
    // The call fails only in a group leader, which a new child is not.
    let _ = rustix::process::setsid();
    if let Some(name) = &request.keyring {
        keyring::join(name, &mut notes)?;
    }
    let console = match &request.stdio {
        Stdio::Terminal { size, relayed } => {
            let root = rustix::fs::open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
            let (ours, theirs) =
                process::terminal(root.as_fd(), *size, *relayed, request.process.user().uid())?;
            wire::send(socket, &FromChild::Console, &[ours.as_fd()])?;
            Some(theirs)
        }
        _ => None,
    };
    let uid = request.process.user().uid();
    process::streams(&request.stdio, console.as_ref(), uid, process::Dev::Own)?;
    drop(console);
    request.domain.enter()?;
    let setting = process::PrepareOptions {
        seccomp: request.seccomp.as_ref(),
        die_with_parent: request.die_with_parent,
        preserve_fds: request.preserve_fds,
        groups: request.groups,
        creator: socket.as_fd(),
        gate: None,
    };
    let program = process::prepare(&request.process, &setting, &mut notes)?;
    wire::send(socket, &FromChild::Ready(notes), &[])?;
    match wire::receive::<ToChild>(socket)? {
        (ToChild::Start, _) => {
            program.confine(socket.as_fd())?;
            Err(program.execute())
        }
        (other, _) => Err(io::Error::other(format!("unexpected message {other:?}"))),
    }
}

/// Returns the start time of a process in clock ticks since boot. With the PID, it identifies the process
/// uniquely.
pub(crate) fn start_time(pid: u32) -> io::Result<u64> {
    let life = skiff_sys::process::life(pid).context(|| format!("inspect process {pid}"))?;
    Ok(life.started)
}

pub(crate) fn not_running() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "container not running")
}

/// Opens a pidfd of a container's first process, guarding against PID reuse.
pub(crate) fn open(pid: u32, started: u64) -> io::Result<OwnedFd> {
    let id = rustix::process::Pid::from_raw(pid as i32).ok_or_else(not_running)?;
    let fd = rustix::process::pidfd_open(id, rustix::process::PidfdFlags::empty())
        .context(|| "container not running".into())?;
    // Check the start time only after the pidfd is open, so that both refer to the same process.
    if !alive(pid, started) {
        return Err(not_running());
    }
    Ok(fd)
}

/// Whether the process with this PID and start time exists and is not a zombie.
pub(crate) fn alive(pid: u32, started: u64) -> bool {
    skiff_sys::process::alive_since(pid) == Some(started)
}

/// Like [`alive`], but fails if `/proc` cannot be read. Use this before removing what the process uses.
pub(crate) fn check_alive(pid: u32, started: u64) -> io::Result<bool> {
    match skiff_sys::process::life(pid) {
        Ok(life) => Ok(!life.ended && life.started == started),
        // With `hidepid`, access is denied to another user's process that has the PID by now.
        Err(e)
            if matches!(
                e.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied
            ) =>
        {
            Ok(false)
        }
        Err(e) => Err(e).context(|| format!("inspect process {pid}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_that_another_process_has_by_now_opens_nothing() {
        let own = std::process::id();
        let started = start_time(own).unwrap();
        open(own, started).unwrap();
        let mut request = Request {
            target: own,
            target_started: started - 1,
            namespaces: Vec::new(),
            process: Process::default(),
            cgroup: None,
            exact_cgroup: false,
            domain: schedule::Domain::default(),
            seccomp: None,
            stdio: Stdio::Inherit,
            die_with_parent: false,
            keyring: None,
            preserve_fds: 0,
            groups: Groups::Replace,
            agent: None,
        };
        request.process.set_args(Some(vec!["true".to_owned()]));
        assert_eq!(exec(request).unwrap_err().to_string(), "container not running");
    }
}
