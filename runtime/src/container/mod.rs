//! A container: from an OCI configuration to a process that waits for its start, and on.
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
    privileges::{UNRAISED, be_nobody},
    process::{UNEXECUTED, passwd},
};

use std::{
    borrow::Cow,
    collections::HashMap,
    io,
    os::fd::{AsFd, OwnedFd},
    path::PathBuf,
    sync::Arc,
};

use oci_spec::runtime::{Linux, LinuxNamespaceType, LinuxResources, Spec};
use serde::{Deserialize, Serialize};

use crate::{cgroup::Cgroup, error::Failure, seccomp::Filter, supervisor::RootFs};

/// Everything that is decided before a container's first process exists.
#[derive(Debug)]
pub(crate) struct Plan {
    /// Container id.
    pub id: String,
    /// Configuration, which the creator goes on with too.
    pub spec: Arc<Spec>,
    /// Where relative paths of the configuration start.
    pub bundle: PathBuf,
    /// Root file system.
    pub rootfs: RootFs,
    /// That, when the creator has mounted it already.
    pub prepared_root: Option<OwnedFd>,
    /// Existing directory where an overlay is mounted, in the container's mount namespace only.
    pub mountpoint: PathBuf,
    /// Namespaces made new (`CLONE_NEW*`).
    pub new: u64,
    /// Namespaces joined.
    pub join: Vec<Join>,
    /// Its cgroup, which need not exist.
    pub cgroup: Option<Cgroup>,
    /// Limits of that.
    pub resources: Option<LinuxResources>,
    /// Where it is written down which device filters the kernel has.
    pub device_filters: Option<PathBuf>,
    /// Compiled system call filter.
    pub seccomp: Option<Filter>,
    /// Streams of the process.
    pub stdio: Stdio,
    /// The process dies with its creator.
    pub die_with_parent: bool,
    /// Move the root instead of pivoting.
    pub no_pivot: bool,
    /// Name of its session keyring, from [`keyring::unique_name`]; `None`: it keeps the creator's.
    pub keyring: Option<String>,
    /// How many descriptors of the creator, from 3 on, the process keeps.
    pub preserve_fds: u32,
    /// Mounts by their place in the mount list that only the creator may be able to make; `None`: it makes them on demand.
    pub prepared_mounts: HashMap<usize, Option<OwnedFd>>,
    /// Where the process waits for its start; `None`: on the creator's socket.
    pub gate: Option<OwnedFd>,
}

/// A namespace to join.
#[derive(Debug)]
pub(crate) struct Join {
    /// Which.
    pub kind: LinuxNamespaceType,
    /// An open `/proc/<pid>/ns/<kind>`.
    pub fd: OwnedFd,
}

/// Streams of a process to be.
#[derive(Debug)]
pub(crate) enum Stdio {
    /// A new terminal; its controlling end comes back to the creator.
    Terminal {
        /// Columns and rows; `None`: as the kernel makes it.
        size: Option<(u16, u16)>,
        /// Newlines stay LF, because the creator copies the output to its own stdout, which translates them if it is a terminal.
        relayed: bool,
    },
    /// Descriptors; a missing one is `/dev/null`.
    Files {
        /// Read by the process.
        stdin: Option<OwnedFd>,
        /// Written by it.
        stdout: Option<OwnedFd>,
        /// Written by it.
        stderr: Option<OwnedFd>,
    },
    /// Those of the creator.
    Inherit,
}

/// The part of a configuration for Linux. One without it asks for nothing, and so for no namespace either. (The default of its type is
/// an example.)
pub(crate) fn linux(spec: &Spec) -> Cow<'_, Linux> {
    let nothing = || serde_json::from_str("{}").expect("every field may be missing");
    spec.linux()
        .as_ref()
        .map_or_else(|| Cow::Owned(nothing()), Cow::Borrowed)
}

/// Whether a configuration asks for a new namespace of this kind, not for one to join.
pub(crate) fn has_new_namespace(linux: &Linux, kind: LinuxNamespaceType) -> bool {
    let mut namespaces = linux.namespaces().iter().flatten();
    namespaces.any(|n| n.typ() == kind && n.path().is_none())
}

/// What the new process tells its creator.
#[derive(Debug, Serialize, Deserialize)]
enum FromChild {
    /// Waits for a mount (its place in the mount list) at the socket attached.
    NeedMount(usize),
    /// Namespaces and mounts exist; waits for `HooksDone`.
    NeedHooks,
    /// The controlling end of the terminal is attached.
    Console,
    /// The listener of the system call filter is attached.
    Listener,
    /// Everything up to the exec is done; what was done differently than asked.
    Ready(Vec<String>),
    /// It ends.
    Failed(Failure),
}

/// What the creator tells the new process.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ToChild {
    /// The id maps of its user namespace are written.
    Mapped,
    /// Its network namespace is attached.
    Network,
    /// Its cgroup is ready, and it is in there, or moves itself in by the files attached.
    Go,
    HooksDone,
    /// The creator has written down what it takes to remove this process: it may wait at its own gate now.
    Kept,
    /// It is to show its namespaces.
    Show,
    Start,
}

/// Lets a process that waits at its gate run; returns when it has been executed. `agent` hears of the system calls of
/// that process (its id).
///
/// # Errors
/// Why it could not be executed; it has ended then.
pub(crate) fn start(gate: impl AsFd, agent: Option<(&Agent, u32)>) -> io::Result<()> {
    crate::wire::send(&gate, &ToChild::Start, &[])?;
    started(gate, agent)
}

/// Waits until a process that has been let go is executed, as [`start`] does.
pub(crate) fn started(gate: impl AsFd, agent: Option<(&Agent, u32)>) -> io::Result<()> {
    loop {
        match crate::wire::receive::<FromChild>(&gate) {
            // The socket is close-on-exec: its end is the exec.
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Err(e) => return Err(e),
            Ok((FromChild::Failed(failure), _)) => return Err(failure.into()),
            Ok((FromChild::Listener, fds)) => match (agent, &fds[..]) {
                (Some((agent, pid)), [listener, ..]) => agent.tell(pid, listener)?,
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

/// The namespaces of a process that waits at its gate, which only the host's root may look into.
pub(crate) fn namespaces(gate: impl AsFd) -> io::Result<Vec<OwnedFd>> {
    crate::wire::send(&gate, &ToChild::Show, &[])?;
    Ok(crate::wire::receive::<()>(&gate)?.1)
}

/// An annotation of crun's, by which engines let a container reach files of the caller's groups.
pub(crate) fn keeps_groups(annotations: &Option<HashMap<String, String>>) -> bool {
    let value = annotations
        .as_ref()
        .and_then(|all| all.get("run.oci.keep_original_groups"));
    value.is_some_and(|value| value != "0")
}
