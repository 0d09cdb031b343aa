//! The first process of a node that is a machine of its own. It has the node's tree as its root, and holds
//! the node's PID and IPC namespaces for `hostPID` and `hostIPC` pods and for commands in the node. Like a
//! supervisor, it outlives the agent.
//!
//! Supervisors stay in the host's PID namespace, where commands find them by their records, so ordinary pods
//! are not below the node's.

use std::{
    convert::Infallible,
    fs,
    io::{self, Read as _, Write as _},
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::process::CommandExt as _,
    },
    path::Path,
    process::{Command, Stdio},
};

use nix::{
    mount::{MntFlags, umount2},
    sched::{CloneFlags, setns, unshare},
    unistd::{geteuid, pivot_root, setsid},
};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, pidfd_open},
};
use skiff_host_paths::HostPaths;
pub use skiff_host_paths::{KIND_VERSION, PROGRAM};
use skiff_support::{AtomicFile, absence::if_present, chain};
use skiff_sys::process::{self, Forked, alive_since};

/// The command line of the process.
const TITLE: &str = "skiff-node";

/// The file in the agent's run directory with the PID and the start time of the process.
const RECORD: &str = "machine";

const STOP_TIMEOUT: Timespec = Timespec {
    tv_sec: 5,
    tv_nsec: 0,
};

/// A failure to start, find or enter a machine.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages say it")]
pub enum Error {
    #[error("the node is not running")]
    Stopped,
    #[error(transparent)]
    Tree(#[from] skiff_host_paths::Error),
    #[error("start the node's first process: {0}")]
    Start(String),
    #[error("{0}")]
    Io(&'static str, #[source] io::Error),
}

fn failed<E: Into<io::Error>>(action: &'static str) -> impl FnOnce(E) -> Error {
    move |source| Error::Io(action, source.into())
}

/// The first process of a running node.
pub(crate) struct Init {
    pub pid: u32,
    pub pidfd: OwnedFd,
}

/// Reaps a node's orphans for ever if an agent started this process for that; otherwise returns at once. Call
/// it early in `main`.
pub fn serve_if_launched() {
    if !std::env::args_os().eq([TITLE]) {
        return;
    }
    process::ignore_signal(libc::SIGCHLD);
    // A failure only costs memory.
    let _ = process::forget_unused_pages();
    loop {
        nix::unistd::pause();
    }
}

/// Moves the calling process, which must have one thread, into the node whose agent has this run directory.
/// The process is root there, and its children are in the node's PID namespace.
///
/// # Errors
/// `Stopped` if the node does not run. The process is then where it was.
pub fn enter(run_dir: &Path) -> Result<(), Error> {
    let init = Init::find(run_dir)?.ok_or(Error::Stopped)?;
    let mut namespaces = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWPID;
    namespaces.set(CloneFlags::CLONE_NEWUSER, !geteuid().is_root());
    setns(&init.pidfd, namespaces).map_err(failed("enter the node"))
}

/// Returns a path that leads to the tree of a running node from any mount namespace.
pub(crate) fn root(run_dir: &Path) -> Result<std::path::PathBuf, Error> {
    let init = Init::find(run_dir)?.ok_or(Error::Stopped)?;
    Ok(format!("/proc/{}/root", init.pid).into())
}

/// Kills all processes in the node's PID namespace, if the node has one.
pub(crate) fn stop(run_dir: &Path) -> Result<(), Error> {
    let Some(init) = Init::find(run_dir)? else {
        return Ok(());
    };
    // The signal fails only for a process that has exited.
    let _ = process::pidfd_signal(init.pidfd.as_fd(), libc::SIGKILL);
    // The process ends only when all others are reaped, which a stopped `docker exec` can put off for ever.
    poll(
        &mut [PollFd::new(&init.pidfd, PollFlags::IN)],
        Some(&STOP_TIMEOUT),
    )
    .map_err(failed("wait for the node's processes"))?;
    Ok(())
}

/// Mounts the node's tree and starts its first process, unless an earlier agent has done so in this mount
/// namespace. Moves the caller, which must have one thread, into the node's IPC namespace. `network` is
/// the node's network namespace, if the caller is not in it.
pub(crate) fn start(
    paths: &HostPaths,
    run_dir: &Path,
    program: &Path,
    network: Option<&fs::File>,
) -> Result<Init, Error> {
    let init = match Init::find(run_dir)? {
        Some(init) if paths.is_tree_mounted()? => init,
        _ => {
            stop(run_dir)?;
            Init::launch(paths, run_dir, &|| {
                // The tree's sysfs shows the network of the process that mounts it.
                if let Some(network) = network {
                    setns(network, CloneFlags::CLONE_NEWNET).map_err(failed("enter the node's network"))?;
                }
                Ok(paths.mount_tree(program)?)
            })?
        }
    };
    setns(&init.pidfd, CloneFlags::CLONE_NEWIPC).map_err(failed("enter the node's IPC namespace"))?;
    Ok(init)
}

impl Init {
    fn find(run_dir: &Path) -> Result<Option<Self>, Error> {
        let text = if_present(fs::read_to_string(run_dir.join(RECORD)));
        let text = text.map_err(failed("read the record of the node's first process"))?;
        // Only a power cut tears the record, and it ends the process too.
        let Some((pid, started)) = text.as_deref().and_then(parse) else {
            return Ok(None);
        };
        let pidfd = match pidfd_open(pid, PidfdFlags::empty()) {
            // The second error means that the number is a thread's now.
            Err(rustix::io::Errno::SRCH | rustix::io::Errno::INVAL | rustix::io::Errno::NOENT) => {
                return Ok(None);
            }
            opened => opened.map_err(failed("find the node's first process"))?,
        };
        let pid = pid.as_raw_pid().cast_unsigned();
        if alive_since(pid) != Some(started) {
            return Ok(None);
        }
        Ok(Some(Self { pid, pidfd }))
    }

    /// Starts the process, which begins with `prepare`.
    fn launch(
        paths: &HostPaths,
        run_dir: &Path,
        prepare: &dyn Fn() -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let (mut ours, mut theirs) =
            std::os::unix::net::UnixStream::pair().map_err(failed("create a socket"))?;
        let forked = process::clone3((libc::CLONE_NEWPID | libc::CLONE_NEWIPC) as u64, None);
        let Forked::Parent(child) = forked.map_err(failed("create the node's namespaces"))? else {
            drop(ours);
            // A process that the agent has not recorded must not stay, because nothing would end it.
            if theirs.read_exact(&mut [0]).is_ok() {
                let Err(error) = prepare().and_then(|()| become_init(paths, &theirs));
                let _ = write!(theirs, "{}", chain(&error));
            }
            process::exit(1)
        };
        drop(theirs);
        let mut release = || {
            let record = format!("{} {}", child.pid, process::life(child.pid)?.started);
            AtomicFile::new(&run_dir.join(RECORD)).unsynced().write(record)?;
            ours.write_all(&[0])?;
            io::read_to_string(&ours)
        };
        let failure = release().map_err(failed("record the node's first process"))?;
        if !failure.is_empty() {
            return Err(Error::Start(failure));
        }
        Ok(Self {
            pid: child.pid,
            pidfd: child.pidfd,
        })
    }
}

fn parse(record: &str) -> Option<(Pid, u64)> {
    let (pid, started) = record.split_once(' ')?;
    Some((
        Pid::from_raw(pid.parse::<u32>().ok()?.try_into().ok()?)?,
        started.parse().ok()?,
    ))
}

/// Enters the tree and executes skiff there, so that the node's processes see nothing of the agent's memory,
/// environment or files. The exec closes `socket`.
fn become_init(paths: &HostPaths, socket: &impl std::os::fd::AsFd) -> Result<Infallible, Error> {
    process::close_inherited(&[socket.as_fd()]).map_err(failed("close the agent's files"))?;
    paths.mount_namespaces()?;
    let enter = || -> io::Result<()> {
        setsid()?;
        unshare(CloneFlags::CLONE_NEWNS)?;
        crate::enter::detach_mounts().map_err(io::Error::other)?;
        std::env::set_current_dir(paths.root())?;
        pivot_root(".", ".")?;
        Ok(umount2(".", MntFlags::MNT_DETACH)?)
    };
    enter().map_err(failed("enter the node's tree"))?;
    let mut command = Command::new(PROGRAM);
    command.arg0(TITLE).env_clear().current_dir("/");
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    Err(failed("execute skiff in the node")(command.exec()))
}
