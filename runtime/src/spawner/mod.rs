//! The spawner: a single-threaded process that forks the supervisors.
//!
//! A program that holds secrets starts it with [`Spawner::launch`], which re-executes the binary.
//! [`Spawner::start`] only forks, and needs nothing of `main`.

mod launch;

pub use self::launch::{Launched, serve_if_launched};

use std::{
    ffi::CStr,
    fs, io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    os::unix::fs::DirBuilderExt,
    sync::Mutex,
};

use rustix::event::{PollFd, PollFlags, poll};
use skiff_sys::process::{Child, Forked, clone3, fork};

use crate::{
    error::{Context, Failure},
    seccomp::Filter,
    supervisor::{self, Hello, Pod, Redirect, Sandbox},
    wire,
};

/// The spawner's name and whole command line.
const TITLE: &CStr = c"skiff-spawner";

/// The agent's handle on the spawner, to be shared behind an `Arc`. All calls block for milliseconds at most.
#[derive(Debug)]
pub struct Spawner {
    socket: Mutex<OwnedFd>,
    child: Child,
}

impl Spawner {
    /// Forks the spawner. Call before any thread is started, after the agent has entered its user and mount
    /// namespaces. The spawner ends when the agent does; supervisors stay.
    ///
    /// Pods see processes that are copies of the caller. Their command line is overwritten, but a container
    /// with `CAP_SYS_PTRACE` in the user namespace in which the caller was executed can read the caller's
    /// memory and environment from them; [`Spawner::launch`] prevents that.
    ///
    /// In a delegated cgroup v2 subtree this also moves the calling process into a leaf of it
    /// ([`crate::cgroups_available`]), so that spawner and supervisors start there.
    ///
    /// # Errors
    /// When the fork fails or threads are running already.
    pub fn start() -> io::Result<Self> {
        // The result is not needed here: the first call looks the cgroups up, and the child inherits that.
        let _ = crate::cgroups_available();
        let (ours, theirs) = wire::pair()?;
        match fork().context(|| "fork the spawner".into())? {
            Forked::Parent(child) => Ok(Spawner {
                socket: Mutex::new(ours),
                child,
            }),
            Forked::Child => {
                drop(ours);
                let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| serve(&theirs)));
                skiff_sys::process::exit(if matches!(done, Ok(Ok(()))) { 0 } else { 1 })
            }
        }
    }

    /// Like [`Spawner::start`], for a trial that must leave all cgroups as they are. Its pods have none.
    ///
    /// # Errors
    /// As [`Spawner::start`].
    pub fn start_for_trial() -> io::Result<Self> {
        crate::cgroup::disable();
        Self::start()
    }

    /// Starts the supervisor of a pod in new namespaces as the sandbox asks, without any container.
    ///
    /// # Errors
    /// `AddrInUse` when the pod's supervisor is running already ([`Pod::adopt`] it); `BrokenPipe` or
    /// `UnexpectedEof` when the spawner is gone. After an error nothing is left of the pod.
    pub fn create_pod(&self, sandbox: &Sandbox) -> io::Result<Pod> {
        self.create_pod_with(sandbox, None)
    }

    /// Like [`Spawner::create_pod`]. With `redirect`, the pod's sockets for some addresses come from another
    /// network namespace.
    pub fn create_pod_with(&self, sandbox: &Sandbox, redirect: Option<&Redirect>) -> io::Result<Pod> {
        let socket = self
            .socket
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        wire::send(&*socket, &(sandbox, redirect), &[])?;
        let (hello, fds) = wire::receive::<Result<Hello, Failure>>(&*socket)?;
        Pod::new(&sandbox.dir, hello?, fds)
    }

    /// The spawner's process id.
    pub fn pid(&self) -> u32 {
        self.child.pid
    }

    /// Returns a pidfd that becomes readable when the spawner exits. A process that has started threads
    /// cannot replace the spawner, so its owner must restart.
    pub fn pidfd(&self) -> BorrowedFd<'_> {
        self.child.pidfd.as_fd()
    }
}

/// The spawner process. Ends when the agent's socket is closed.
fn serve(socket: &OwnedFd) -> io::Result<()> {
    skiff_sys::title::set(TITLE)?;
    // Ctrl-C at the agent's terminal is for the agent, and a session of our own keeps it away from the pods.
    // The call fails only in a group leader, which a new child is not.
    let _ = rustix::process::setsid();
    // Supervisors that end are reaped by the kernel.
    skiff_sys::process::ignore_signal(libc::SIGCHLD);
    // Compile the default profile once, while the agent is still starting. Nearly every container uses it,
    // and supervisors inherit the result. A failure recurs for the first container, and is reported then.
    let _ = Filter::compile(&crate::default_seccomp(), None);
    let mut spare = None;
    let mut last = None;
    loop {
        if !spare
            .as_ref()
            .is_some_and(|spare: &Supervisor| is_alive(&spare.child))
        {
            if is_idle(socket, last.take())? {
                // Without a spare, the next pod makes its own supervisor, and gets the error.
                spare = Supervisor::make(DEFAULT_NAMESPACES).ok();
            }
            skiff_sys::process::trim_heap();
        }
        let (sandbox, redirect) = match wire::receive::<(Sandbox, Option<Redirect>)>(socket) {
            Ok((pod, _)) => pod,
            Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Err(e) => return Err(e),
        };
        let done = spawn(&sandbox, redirect.as_ref(), &mut spare);
        let sent = match done {
            Ok((hello, fds, supervisor)) => {
                last = Some(supervisor);
                let fds: Vec<_> = fds.iter().map(AsFd::as_fd).collect();
                wire::send(socket, &Ok::<_, Failure>(hello), &fds)
            }
            Err(e) => wire::send(socket, &Err::<Hello, _>(Failure::from(e)), &[]),
        };
        match sent {
            Err(e) if e.kind() == io::ErrorKind::BrokenPipe => return Ok(()),
            sent => sent?,
        }
    }
}

/// Waits until the `last` supervisor hangs up, which it does once its pod's first container runs; creating a
/// spare earlier would compete with it for CPU. Returns false if a request arrives first.
fn is_idle(requests: &OwnedFd, last: Option<OwnedFd>) -> io::Result<bool> {
    let Some(last) = last else { return Ok(true) };
    let mut polled = [
        PollFd::new(requests, PollFlags::IN),
        PollFd::new(&last, PollFlags::empty()),
    ];
    rustix::io::retry_on_intr(|| poll(&mut polled, None))?;
    Ok(polled[0].revents().is_empty())
}

/// The namespaces that nearly every pod has.
const DEFAULT_NAMESPACES: u64 = (libc::CLONE_NEWNET | libc::CLONE_NEWIPC | libc::CLONE_NEWUTS) as u64;

/// A supervisor that has its namespaces and no pod yet. It ends when this is dropped.
#[derive(Debug)]
struct Supervisor {
    child: Child,
    socket: OwnedFd,
}

impl Supervisor {
    fn make(namespaces: u64) -> io::Result<Self> {
        let (ours, theirs) = wire::pair()?;
        match clone3(namespaces, None).context(|| "clone3".into())? {
            Forked::Child => supervisor::run(theirs, namespaces & libc::CLONE_NEWNET as u64 != 0),
            Forked::Parent(child) => Ok(Supervisor { child, socket: ours }),
        }
    }
}

/// Returns the `CLONE_NEW*` flags of the namespaces that a pod starts with.
pub(crate) fn namespaces(sandbox: &Sandbox) -> u64 {
    let mut namespaces = 0;
    if sandbox.net {
        namespaces |= libc::CLONE_NEWNET as u64;
    }
    if sandbox.ipc {
        namespaces |= libc::CLONE_NEWIPC as u64;
    }
    if sandbox.hostname.is_some() {
        namespaces |= libc::CLONE_NEWUTS as u64;
    }
    namespaces
}

/// Starts a pod's supervisor. Uses the spare one if it matches and is alive, because creating namespaces is
/// the slowest step. Returns the supervisor's identity, the file descriptors for [`Pod::new`], and
/// the connection for [`is_idle`].
fn spawn(
    sandbox: &Sandbox,
    redirect: Option<&Redirect>,
    spare: &mut Option<Supervisor>,
) -> io::Result<(Hello, Vec<OwnedFd>, OwnedFd)> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&sandbox.dir)
        .context(|| format!("create {:?}", sandbox.dir))?;
    // With a user namespace, the supervisor creates the other namespaces together with it, so that it owns
    // them.
    let wanted = sandbox.users.map_or_else(|| namespaces(sandbox), |_| 0);
    let fits = spare.take_if(|spare| wanted == DEFAULT_NAMESPACES && is_alive(&spare.child));
    let chosen = match fits {
        Some(spare) => spare,
        None => Supervisor::make(wanted)?,
    };
    match supervisor::assign_pod(&chosen.socket, sandbox, redirect) {
        Ok((hello, mut fds)) => {
            fds.push(chosen.child.pidfd);
            Ok((hello, fds, chosen.socket))
        }
        Err(e) => {
            crate::container::kill_if_running(&chosen.child.pidfd);
            Err(e).context(|| "start the pod's supervisor".into())
        }
    }
}

fn is_alive(child: &Child) -> bool {
    skiff_sys::process::pidfd_signal(child.pidfd.as_fd(), 0).is_ok()
}
