//! The redirector's loop, which decides where the socket of each call belongs.

use std::{
    collections::BTreeSet,
    io,
    net::{Ipv4Addr, SocketAddr},
    os::{
        fd::{AsFd, OwnedFd, RawFd},
        unix::net::UnixStream,
    },
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, poll},
    io::{Errno, retry_on_intr},
};
use skiff_sys::{
    notify::{self, Call},
    process,
};

use super::{
    Redirect,
    caller::{Caller, Search},
    calls,
    routes::Routes,
    socket::{Kind, Socket},
};
use crate::wire;

/// The longest wait for a socket from the supervisor, which may itself be waiting for a process of the pod.
const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(2);

struct Server<'a> {
    supervisor: &'a OwnedFd,
    routes: Routes,
    search: Search,
    /// The cookie of the host's namespace.
    host: u64,
    /// The descriptor numbers at which any process got a replacement. Calls on other numbers pass to the host
    /// without a look at the socket.
    replaced: BTreeSet<RawFd>,
}

/// Answers calls until the supervisor exits.
pub(super) fn serve(
    settings: &Redirect,
    supervisor: &OwnedFd,
    listener: &OwnedFd,
    host: u64,
) -> io::Result<()> {
    let mut server = Server {
        supervisor,
        routes: Routes::default(),
        search: Search::default(),
        host,
        replaced: BTreeSet::new(),
    };
    // These calls only save time and memory, and older kernels lack the first.
    let _ = notify::wake_synchronously(listener.as_fd());
    let _ = process::forget_unused_pages();
    process::trim_heap();
    loop {
        let mut polled = [supervisor, listener].map(|fd| PollFd::new(fd, PollFlags::IN));
        retry_on_intr(|| poll(&mut polled, None))?;
        if !polled[0].revents().is_empty() || polled[1].revents().contains(PollFlags::HUP) {
            return Ok(());
        }
        // Receiving and answering a call fail if the caller got a signal.
        let Ok(call) = Call::receive(listener.as_fd()) else {
            continue;
        };
        // If the routes cannot be read, the previous ones stay, and the next call tries again.
        let _ = server.routes.refresh(settings);
        let error = calls::destination(&call).and_then(|to| server.place(&call, to).err());
        let _ = call.answer(error.map(|error| match error.raw_os_error() {
            Some(libc::ENETUNREACH) => libc::ENETUNREACH,
            // Our own errors would mean something else to the caller.
            _ => libc::ENOBUFS,
        }));
    }
}

impl Server<'_> {
    /// Replaces the socket of a call if it is in the wrong namespace.
    fn place(&mut self, call: &Call<'_>, to: SocketAddr) -> io::Result<()> {
        let fd = call.args[0] as RawFd;
        let ip = to.ip();
        let connects = call.number == libc::SYS_connect;
        let is_for_cluster = self.routes.is_cluster(ip);
        // Datagrams to other addresses leave as a pod's do, so that a resolver can await several servers on
        // one socket.
        let needs_host = connects
            || ip.is_loopback()
            || ip.is_unspecified()
            || ip.is_multicast()
            || ip == Ipv4Addr::BROADCAST;
        let wrong_namespace = if is_for_cluster {
            self.host
        } else if needs_host && self.replaced.contains(&fd) {
            self.routes.namespace
        } else {
            return Ok(());
        };
        // A socket that cannot be inspected stays in its namespace.
        let found = Caller::open(call.thread).ok().and_then(|caller| {
            let socket = Socket::movable(caller.file(fd).ok()?, wrong_namespace)?;
            Some((caller, socket))
        });
        let Some((caller, old)) = found else { return Ok(()) };
        call.check_waiting()?;
        if is_for_cluster && old.kind.is_udp && !connects && old.is_expected(to)? {
            // Moving this socket would take a server off the host's network.
            return Err(Errno::NETUNREACH.into());
        }
        let new = if is_for_cluster {
            old.kind.create()?
        } else {
            self.host_socket(old.kind)?
        };
        old.copy_settings(&new)?;
        if is_for_cluster {
            old.copy_port(&new);
        }
        self.replaced
            .extend(caller.replace(call, fd, &old.file, &new, &mut self.search)?);
        Ok(())
    }

    fn host_socket(&self, kind: Kind) -> io::Result<OwnedFd> {
        let (reply, theirs) = UnixStream::pair()?;
        reply.set_read_timeout(Some(SUPERVISOR_TIMEOUT))?;
        wire::send(self.supervisor, &kind, &[theirs.as_fd()])?;
        drop(theirs);
        wire::receive_fd(&reply)
    }
}
