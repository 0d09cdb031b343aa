//! Lets a pod in the host's network namespace reach addresses to which only another namespace has routes.
//!
//! ```text
//! a process of the pod                      the redirector, one per pod, in the other namespace
//!   connect(fd, address) ── seccomp ──────►   reads the address (`calls`), looks it up (`routes`), decides (`server`)
//!                        ◄── a new socket ─   like the old one (`socket`), in its descriptors and epoll sets (`caller`)
//!   the kernel connects  ◄── continue ─────
//! ```
//!
//! The supervisor loads the filter into itself, so containers and execs inherit it below any profile of their
//! own. The redirector is a separate process, because either may block on a file system that the pod serves.
//! The redirector is the supervisor's sibling, because pausing a pod stops all descendants, and a caller
//! cannot stop before it has its answer. Each of the two exits with the other.
//!
//! Redirection is not access control. A caller that changes the address after it was read gains nothing: it
//! may have sockets of both namespaces.
//!
//! The agent takes no part in a call, and a pod can delay only its own. A pod's calls are answered one at a
//! time; `tests/bench/hostnetwork` measures their cost. `docs/reference/networking.md` has the main limits,
//! and these hold too:
//!
//! - A first datagram that is sent by `sendmsg` with `MSG_NOSIGNAL` is not redirected.
//! - Another process that shares a replaced socket keeps the old one, as does a call that is blocked on it.
//! - A replaced UDP socket sends to outside addresses through the node's egress. It returns to the host for
//!   `connect`, loopback, multicast and broadcast.

mod caller;
mod calls;
mod routes;
mod server;
mod socket;

use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd},
    path::PathBuf,
};

use serde::{Deserialize, Serialize};
use skiff_sys::{
    descriptors,
    process::{self, Forked},
    sockopt,
};

use self::{caller::Caller, socket::Kind};
use crate::{
    error::{Context, Failure},
    wire,
};

/// The settings for giving a pod sockets of another network namespace. Both files may appear or change later.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Redirect {
    /// A bind mount of the namespace.
    pub namespace: PathBuf,
    /// A file with lines `host CIDR` and `cluster CIDR`. The first match decides, and the default is the
    /// host.
    pub routes: PathBuf,
    /// The reason why the pod runs without redirection. The supervisor sets it if the kernel refuses, and
    /// does not try if it is already set.
    pub obstacle: Option<String>,
}

/// The supervisor's connection to its redirector.
#[derive(Debug)]
pub(crate) struct Redirector(OwnedFd);

impl Redirector {
    /// Starts redirecting the calls of this process and its future children, or records why it cannot.
    pub fn start(settings: &mut Redirect) -> Option<Self> {
        if settings.obstacle.is_some() {
            return None;
        }
        let started = Self::fork(settings);
        settings.obstacle = started.as_ref().err().map(ToString::to_string);
        started.ok()
    }

    fn fork(settings: &Redirect) -> io::Result<Self> {
        let (ours, theirs) = wire::pair()?;
        let supervisor = std::process::id().cast_signed();
        if let Forked::Child = process::clone3_sibling(0, None).context(|| "clone3".into())? {
            // The supervisor learns of any failure from the socket.
            let _ = std::panic::catch_unwind(|| run(settings, &theirs, supervisor, ours.as_raw_fd()));
            process::exit(0)
        }
        drop(theirs);
        wire::receive::<Result<(), Failure>>(&ours)?.0?;
        let listener = calls::intercept().context(|| "load a seccomp filter with a listener".into())?;
        // The filter cannot be removed. If the redirector has died, the supervisor's loop notices.
        if wire::send(&ours, &(), &[listener.as_fd()]).is_err() {
            let _ = rustix::net::shutdown(&ours, rustix::net::Shutdown::Both);
        }
        Ok(Self(ours))
    }

    /// Answers the redirector's request for a socket of the host's namespace, to which it cannot return.
    /// Fails if the redirector has exited.
    pub fn answer(&self) -> io::Result<()> {
        let (kind, reply) = wire::receive::<Kind>(&self.0)?;
        // After a failure `reply` is closed, and the redirector fails the call that it handles.
        if let (Ok(socket), [reply]) = (kind.create(), &reply[..]) {
            let _ = wire::send(reply, &(), &[socket.as_fd()]);
        }
        Ok(())
    }
}

impl AsFd for Redirector {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Runs the redirector's process, which first tries on a `socket` of the supervisor the calls that it will
/// make on those of the pod.
fn run(settings: &Redirect, connection: &OwnedFd, supervisor: i32, socket: RawFd) -> io::Result<()> {
    process::close_inherited(&[connection.as_fd()])?;
    skiff_sys::title::set(c"skiff-connect")?;
    process::raise_fd_limit()?;
    let probe_syscalls = || {
        let copy = Caller::open(supervisor)?.file(socket);
        let copy = copy.context(|| "pidfd_getfd, which kernel.yama.ptrace_scope=3 forbids".into())?;
        descriptors::are_same(supervisor, socket, socket).context(|| "kcmp".into())?;
        calls::read(supervisor, (&raw const *settings).addr(), &mut [0])
            .context(|| "process_vm_readv".into())?;
        sockopt::namespace_cookie(copy.as_fd()).context(|| "SO_NETNS_COOKIE, which needs Linux 5.14".into())
    };
    let host_cookie = match probe_syscalls() {
        Ok(cookie) => cookie,
        Err(error) => return wire::send(connection, &Err::<(), _>(Failure::from(error)), &[]),
    };
    wire::send(connection, &Ok::<_, Failure>(()), &[])?;
    let listener = wire::receive_fd(connection)?;
    server::serve(settings, connection, &listener, host_cookie)
}
