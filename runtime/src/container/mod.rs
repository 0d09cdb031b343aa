//! The container lifecycle: from an OCI configuration to a process that waits for its start on a socket (its
//! *gate*), then to the exec.
//!
//! ```text
//! creator (supervisor or `skiff oci create`)            init (the container's first process)
//!   create::create ── clone3(all namespaces at once) ──►  init::run
//!   id maps ────────────────── Mapped ─────────────────►  namespaces, mounts
//!   network namespace ───────── Network ───────────────►  enters it; sysfs
//!   cgroup, meanwhile ─────────── Go ──────────────────►  moves into it; cgroup namespace and mount, devices
//!   prestart, createRuntime hooks ◄── NeedHooks ────────
//!   ───────────────────────── HooksDone ───────────────►  createContainer hooks, pivot_root, terminal,
//!                              ◄── Console (descriptor)   user, capabilities, rlimits
//!   seccomp agent ◄──────────── Listener (descriptor)     the rules that notify, if any
//!                              ◄── Ready or Failed ─────
//!   state is written ───────────── Kept ───────────────►  waits at its gate (`skiff oci`)
//!   start ─────────────────────── Start ───────────────►  seccomp, startContainer hooks, execve
//!         (from a supervisor at once behind Go, when there is nothing to do before)
//!        ◄── end of file (it runs) or Failed ───────────
//! ```

pub(crate) mod create;
pub(crate) mod exec;
pub(crate) mod fork;
pub(crate) mod hooks;
mod init;
pub(crate) mod keyring;
mod lookup;
pub(crate) mod net_devices;
mod network;
mod notify;
mod privileges;
mod process;
pub(crate) mod schedule;

pub(crate) use self::{
    init::{become_root, set_sysctl},
    notify::{Agent, send_descriptor},
    privileges::{AMBIENT_NOTE_PREFIX, drop_all_privileges},
    process::passwd,
};

use std::{
    borrow::Cow,
    collections::HashMap,
    fmt::Display,
    io,
    os::fd::{AsFd, OwnedFd},
    path::PathBuf,
    sync::Arc,
};

use oci_spec::runtime::{Linux, LinuxNamespace, LinuxNamespaceType, LinuxResources, Process, Spec};
use rustix::fs::{Mode, OFlags};
use serde::{Deserialize, Serialize};

use crate::{
    cgroup::Cgroup,
    error::{Context, Failure},
    seccomp::Filter,
    supervisor::RootFs,
};

/// Everything that is decided before a container's first process exists.
#[derive(Debug)]
pub(crate) struct Plan {
    pub id: String,
    /// The configuration, shared with the creator.
    pub spec: Arc<Spec>,
    /// The base of relative paths in the configuration.
    pub bundle: PathBuf,
    pub rootfs: RootFs,
    /// The root file system, if the creator has already mounted it.
    pub prepared_root: Option<OwnedFd>,
    /// Existing directory where an overlay is mounted, in the container's mount namespace only.
    pub mountpoint: PathBuf,
    /// Namespaces to create (`CLONE_NEW*`).
    pub new: u64,
    pub join: Vec<Join>,
    /// The container's cgroup, which need not exist.
    pub cgroup: Option<Cgroup>,
    pub resources: Option<LinuxResources>,
    pub device_filters: Option<PathBuf>,
    pub seccomp: Option<Filter>,
    pub stdio: Stdio,
    /// The process dies with its creator.
    pub die_with_parent: bool,
    /// Move the root instead of pivoting.
    pub no_pivot: bool,
    /// Name of its session keyring, from [`keyring::unique_name`]; `None`: it keeps the creator's.
    pub keyring: Option<String>,
    /// Number of the creator's file descriptors, from 3 up, that the process inherits.
    pub preserve_fds: u32,
    /// Mounts that may need the creator's privileges, by index in the mount list; `None`: the creator makes
    /// it on demand.
    pub prepared_mounts: HashMap<usize, Option<OwnedFd>>,
    /// The socket on which the process waits for its start; `None` for the creator's socket.
    pub gate: Option<OwnedFd>,
}

impl Plan {
    /// Returns whether a supervisor must find the container's processes by their mount namespace, because
    /// neither a cgroup nor a PID namespace holds them.
    fn is_tracked_by_mount_namespace(&self) -> bool {
        self.die_with_parent && self.cgroup.is_none() && self.new & libc::CLONE_NEWPID as u64 == 0
    }

    /// Returns the container's state for hooks and the seccomp agent.
    fn state(&self, status: &str, pid: u32) -> serde_json::Value {
        hooks::state(&self.id, status, Some(pid), &self.bundle, self.spec.annotations())
    }
}

/// A namespace to join.
#[derive(Debug)]
pub(crate) struct Join {
    pub kind: LinuxNamespaceType,
    /// An open `/proc/<pid>/ns/<kind>`.
    pub fd: OwnedFd,
}

/// The standard streams of a new process.
#[derive(Debug)]
pub(crate) enum Stdio {
    /// A new terminal; its master is sent to the creator.
    Terminal {
        /// Columns and rows; `None`: the kernel's default.
        size: Option<(u16, u16)>,
        /// Newlines stay LF, because the creator copies the output to its own stdout, which translates them
        /// if it is a terminal.
        relayed: bool,
    },
    /// Descriptors; a missing one is `/dev/null`.
    Files {
        stdin: Option<OwnedFd>,
        stdout: Option<OwnedFd>,
        stderr: Option<OwnedFd>,
    },
    /// The streams are inherited from the creator.
    Inherit,
}

impl Stdio {
    /// Returns the terminal that a process asks for, if any.
    pub fn terminal(process: &Process, relayed: bool) -> Option<Self> {
        let size = process
            .console_size()
            .map(|size| (size.width() as u16, size.height() as u16));
        let size = size.filter(|size| *size != (0, 0));
        (process.terminal() == Some(true)).then_some(Self::Terminal { size, relayed })
    }
}

/// Returns the `linux` section of a configuration. A missing section requests nothing, not even namespaces,
/// whereas the type's `Default` is an example configuration.
pub(crate) fn linux(spec: &Spec) -> Cow<'_, Linux> {
    let nothing = || serde_json::from_str("{}").expect("every field may be missing");
    spec.linux()
        .as_ref()
        .map_or_else(|| Cow::Owned(nothing()), Cow::Borrowed)
}

/// Sends SIGKILL to a process of ours. The result is ignored, because the call fails only if the process has
/// exited already.
pub(crate) fn kill_if_running(pidfd: impl std::os::fd::AsFd) {
    let _ = skiff_sys::process::pidfd_signal(pidfd.as_fd(), libc::SIGKILL);
}

/// Returns the exit code of a process, or 128 plus the signal that killed it.
pub(crate) fn exit_code(status: rustix::process::WaitStatus) -> i32 {
    let by_signal = status.terminating_signal().map(|signal| 128 + signal);
    status.exit_status().or(by_signal).unwrap_or(255)
}

/// Whether a configuration asks for a new namespace of this kind, not for one to join.
pub(crate) fn has_new_namespace(linux: &Linux, kind: LinuxNamespaceType) -> bool {
    let mut namespaces = linux.namespaces().iter().flatten();
    namespaces.any(|n| n.typ() == kind && n.path().is_none())
}

/// Returns the first entry of this kind in a configuration's list of namespaces.
pub(crate) fn listed_namespace(spec: &Spec, kind: LinuxNamespaceType) -> Option<&LinuxNamespace> {
    let namespaces = spec.linux().as_ref()?.namespaces().as_ref()?;
    namespaces.iter().find(|namespace| namespace.typ() == kind)
}

/// A message from the new process to its creator.
#[derive(Debug, Serialize, Deserialize)]
enum FromChild {
    /// Requests a mount, by its index in the mount list, on the attached socket.
    NeedMount(usize),
    /// Namespaces and mounts exist; waits for `HooksDone`.
    NeedHooks,
    /// The master of the terminal is attached.
    Console,
    /// Carries the child's mount namespace, which the creator cannot open because the child is non-dumpable.
    MountNamespace,
    /// The listener of the system call filter is attached.
    Listener,
    /// Everything up to the exec is done; holds notes on deviations from the configuration.
    Ready(Vec<String>),
    /// The process has failed and exits.
    Failed(Failure),
}

/// A message from the creator to the new process.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ToChild {
    /// The id maps of its user namespace are written.
    Mapped,
    /// Carries the child's network namespace.
    Network,
    /// The cgroup is ready. The process is either in it or moves itself in through the attached files.
    Go,
    HooksDone,
    /// The creator has recorded enough to remove this process, which may go on to wait at its own gate.
    Kept,
    /// Requests the file descriptors of the process's namespaces.
    Show,
    Start,
}

/// Starts a process that waits at its gate, and returns once it has been executed. `agent` is the seccomp
/// agent and the PID of an exec process. A container's first process has sent its listener at its creation.
///
/// # Errors
/// The reason why the exec failed; the process has then exited.
pub(crate) fn start(gate: impl AsFd, agent: Option<(&Agent, u32)>) -> io::Result<()> {
    crate::wire::send(&gate, &ToChild::Start, &[])?;
    started(gate, agent)
}

/// Waits until a process that was told to start is executed, as [`start`] does.
pub(crate) fn started(gate: impl AsFd, agent: Option<(&Agent, u32)>) -> io::Result<()> {
    loop {
        match crate::wire::receive::<FromChild>(&gate) {
            // The socket is close-on-exec, so EOF means that the exec succeeded.
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Err(e) => return Err(e),
            Ok((FromChild::Failed(failure), _)) => return Err(failure.into()),
            Ok((FromChild::Listener, fds)) => match (agent, &fds[..]) {
                (Some((agent, pid)), [listener, ..]) => agent.send_listener(pid, listener)?,
                _ => return Err(io::Error::other("there is no seccomp agent")),
            },
            Ok((other, _)) => {
                return Err(io::Error::other(format!(
                    "unexpected message {other:?} from the container"
                )));
            }
        }
    }
}

/// Fetches the namespaces from a process that waits at its gate, because only the host's root may inspect it.
pub(crate) fn namespaces(gate: impl AsFd) -> io::Result<Vec<OwnedFd>> {
    crate::wire::send(&gate, &ToChild::Show, &[])?;
    Ok(crate::wire::receive::<()>(&gate)?.1)
}

/// Opens `/proc/<process>/ns/<kind>`.
pub(crate) fn open_namespace(process: impl Display, kind: &str) -> io::Result<OwnedFd> {
    let path = format!("/proc/{process}/ns/{kind}");
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    rustix::fs::open(&path, flags, Mode::empty()).context(|| format!("open {path}"))
}

/// The treatment of the creator's supplementary groups in a new process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Groups {
    Keep,
    Replace,
}

impl Groups {
    /// Reads crun's annotation with which engines let a container keep the caller's supplementary groups.
    pub fn from_annotations(annotations: &Option<HashMap<String, String>>) -> Self {
        let key = "run.oci.keep_original_groups";
        match annotations.as_ref().and_then(|all| all.get(key)) {
            Some(value) if value != "0" => Self::Keep,
            _ => Self::Replace,
        }
    }
}
