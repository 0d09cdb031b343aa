//! The agent's client for a supervisor.

use std::{
    fs, io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use rustix::{
    net::{RecvFlags, SocketFlags},
    process::{Pid, PidfdFlags},
};

use super::{
    Container, ContainerState, Event, Exec, Redirect, Streams,
    protocol::{self, Hello, Reply, SOCKET, STATE, StreamKinds},
    saved::{self, StateFile},
};
use crate::{
    container::{exec, open_namespace},
    error::Context,
    wire,
};

type Request<'a> = protocol::Request<&'a Container, &'a Exec>;

/// The agent's handle on a pod's supervisor. Calls block for milliseconds at most (create and start for as
/// long as the kernel takes) and may be made from any thread.
#[derive(Debug)]
pub struct Pod {
    dir: PathBuf,
    pid: u32,
    /// The supervisor's protocol version.
    protocol: u32,
    pidfd: OwnedFd,
    requests: Mutex<OwnedFd>,
    events: Mutex<OwnedFd>,
}

fn lock(socket: &Mutex<OwnedFd>) -> MutexGuard<'_, OwnedFd> {
    socket.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether a supervisor may be running in this directory, judged by its socket and not by its state file.
/// Does not block.
pub fn is_listening(dir: &Path) -> bool {
    use io::ErrorKind::{ConnectionRefused, NotFound};
    !wire::connect(dir, SOCKET, SocketFlags::NONBLOCK)
        .is_err_and(|e| matches!(e.kind(), NotFound | ConnectionRefused))
}

impl Pod {
    /// Connects to the supervisor of a pod that is running already.
    ///
    /// # Errors
    /// `NotFound` or `ConnectionRefused` when there is no such supervisor any more; [`clean`] removes what it
    /// left. `Unsupported` when its protocol is newer than this version's.
    ///
    /// # Examples
    /// Reconnects to a pod after a restart of the agent, or cleans up if its supervisor has died.
    ///
    /// ```no_run
    /// use std::{io::ErrorKind, path::Path};
    ///
    /// use skiff_runtime::supervisor::{Pod, clean};
    ///
    /// let dir = Path::new("/run/example/pods/demo");
    /// match Pod::adopt(dir) {
    ///     Ok(pod) => {
    ///         for container in pod.list()? {
    ///             println!("{}: {:?}", container.id, container.exit);
    ///         }
    ///     }
    ///     Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => clean(dir)?,
    ///     Err(e) => return Err(e),
    /// }
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn adopt(dir: &Path) -> io::Result<Self> {
        let requests = wire::connect(dir, SOCKET, SocketFlags::empty())?;
        let Reply::Hello(hello) = ask(&requests, &Request::Hello)?.0 else {
            return Err(unexpected_reply());
        };
        protocol::accept(hello.protocol, &dir.join(SOCKET))?;
        let pid = hello.pid;
        let number = Pid::from_raw(pid as i32).ok_or_else(unexpected_reply)?;
        let pidfd = rustix::process::pidfd_open(number, PidfdFlags::empty())
            .context(|| format!("open process {pid}"))?;
        if exec::start_time(pid)? != hello.start_time {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("process {pid} is not the supervisor of {dir:?}"),
            ));
        }
        let events = wire::connect(dir, SOCKET, SocketFlags::empty())?;
        ask(&events, &Request::Subscribe)?;
        Self::new(dir, hello, vec![requests, events, pidfd])
    }

    /// Builds the handle from a connection for requests, one for events, and the supervisor's pidfd.
    pub(crate) fn new(dir: &Path, hello: Hello, fds: Vec<OwnedFd>) -> io::Result<Self> {
        let [requests, events, pidfd] = <[OwnedFd; 3]>::try_from(fds).map_err(|_| unexpected_reply())?;
        Ok(Pod {
            dir: dir.to_owned(),
            pid: hello.pid,
            protocol: hello.protocol,
            pidfd,
            requests: Mutex::new(requests),
            events: Mutex::new(events),
        })
    }

    fn ask(&self, request: &Request<'_>) -> io::Result<(Reply, Vec<OwnedFd>)> {
        let required = request.required_version();
        if required > self.protocol {
            let text = format!(
                "the request needs supervisor protocol version {required}, but this pod's supervisor speaks {}; recreate the pod",
                self.protocol
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, text));
        }
        let socket = lock(&self.requests);
        ask(&*socket, request)
    }

    fn done(&self, request: &Request<'_>) -> io::Result<()> {
        match self.ask(request)?.0 {
            Reply::Done => Ok(()),
            _ => Err(unexpected_reply()),
        }
    }

    fn state(&self, request: &Request<'_>) -> io::Result<ContainerState> {
        match self.ask(request)?.0 {
            Reply::State(state) => Ok(state),
            _ => Err(unexpected_reply()),
        }
    }

    /// Run directory of the pod.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Host pid of the supervisor (start time checked): `/proc/<pid>/ns/net` is the pod's network namespace.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// The pod's network namespace.
    pub fn netns(&self) -> io::Result<OwnedFd> {
        let ns = open_namespace(self.pid, "net")?;
        // The PID may have been reused just before the open, so check that the supervisor is still alive.
        skiff_sys::process::pidfd_signal(self.pidfd.as_fd(), 0)
            .context(|| "the supervisor is gone".into())?;
        Ok(ns)
    }

    /// Creates a container: everything up to the exec of its process.
    ///
    /// # Errors
    /// `NotFound` with the text `exec: "foo": executable file not found in $PATH` and `PermissionDenied` with
    /// `exec: …: permission denied` refer to the container's program; `AlreadyExists` to its id. After an
    /// error nothing is left of the container.
    pub fn create(&self, container: &Container) -> io::Result<ContainerState> {
        self.state(&Request::Create(container))
    }

    /// Starts a created container.
    pub fn start(&self, id: &str) -> io::Result<ContainerState> {
        self.state(&Request::Start(id.to_owned()))
    }

    /// Creates and starts a container in one round trip.
    ///
    /// # Errors
    /// As [`Pod::create`] and [`Pod::start`]. Nothing is left of the container then.
    pub fn run(&self, container: &Container) -> io::Result<ContainerState> {
        self.state(&Request::Run(container))
    }

    /// Sends a signal to the first process of a container, or to all its processes.
    ///
    /// # Errors
    /// `NotFound` when there is no such container or it has exited.
    pub fn kill(&self, id: &str, signal: i32, all: bool) -> io::Result<()> {
        self.done(&Request::Kill {
            id: id.to_owned(),
            signal,
            all,
        })
    }

    /// Removes an exited container and its cgroup (a running one is killed). Idempotent.
    pub fn remove(&self, id: &str) -> io::Result<()> {
        self.done(&Request::Remove(id.to_owned()))
    }

    /// Changes limits of a container, an OCI `linux.resources` value.
    pub fn update(&self, id: &str, resources: &serde_json::Value) -> io::Result<()> {
        self.done(&Request::Update {
            id: id.to_owned(),
            resources: resources.clone(),
        })
    }

    /// Changes limits of the pod's own cgroup, an OCI `linux.resources` value.
    pub fn update_pod(&self, resources: &serde_json::Value) -> io::Result<()> {
        self.done(&Request::UpdatePod(resources.clone()))
    }

    /// Lists all containers.
    pub fn list(&self) -> io::Result<Vec<ContainerState>> {
        match self.ask(&Request::List)?.0 {
            Reply::List(list) => Ok(list),
            _ => Err(unexpected_reply()),
        }
    }

    /// Runs a process in a container. Returns its exec id, its host PID and its streams; its exit is reported
    /// as [`Event::ExecExited`] with that id. Without a terminal all three streams are present: drop stdin to
    /// close it.
    pub fn exec(&self, exec: &Exec) -> io::Result<(u64, u32, Streams)> {
        match self.ask(&Request::Exec(exec))? {
            (Reply::Exec { exec, pid, streams }, fds) => Ok((exec, pid, assign(streams, fds)?)),
            _ => Err(unexpected_reply()),
        }
    }

    /// Sends a signal to a process started by exec. SIGKILL ends its whole session.
    pub fn kill_exec(&self, exec: u64, signal: i32) -> io::Result<()> {
        self.done(&Request::KillExec { exec, signal })
    }

    /// Attaches to a container's first process: stdin if it has one, and a copy of its output from now on.
    /// The output ends when the container does, or early when it is not read for some 256 KiB.
    pub fn attach(&self, id: &str) -> io::Result<Streams> {
        match self.ask(&Request::Attach(id.to_owned()))? {
            (Reply::Streams(kinds), fds) => assign(kinds, fds),
            _ => Err(unexpected_reply()),
        }
    }

    /// Sets the size of the terminal of a container (`exec` is `None`) or of an exec.
    pub fn resize(&self, id: &str, exec: Option<u64>, columns: u16, rows: u16) -> io::Result<()> {
        self.done(&Request::Resize {
            id: id.to_owned(),
            exec,
            columns,
            rows,
        })
    }

    /// Returns a file descriptor that becomes readable when [`Pod::next_event`] has an event (for epoll).
    pub fn events(&self) -> io::Result<OwnedFd> {
        lock(&self.events).try_clone()
    }

    /// Returns the next event, or `None` if none is pending. Does not block.
    ///
    /// # Errors
    /// `UnexpectedEof` if the supervisor is gone, or has hung up because too many events were unread.
    /// [`Pod::adopt`] distinguishes the two, and [`Pod::list`] then has the state.
    pub fn next_event(&self) -> io::Result<Option<Event>> {
        let events = lock(&self.events);
        let mut header = [0; 4];
        let peek = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        match rustix::net::recv(&*events, &mut header[..], peek) {
            Ok((0, _)) => Err(io::ErrorKind::UnexpectedEof.into()),
            // Events are sent whole, so the rest has arrived with the first byte.
            Ok(_) => Ok(Some(wire::receive::<Event>(&*events)?.0)),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => Ok(None),
            Err(rustix::io::Errno::CONNRESET) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(e) => Err(e.into()),
        }
    }

    /// Kills all remaining processes, removes the cgroups and ends the supervisor. Idempotent.
    pub fn stop(&self) -> io::Result<()> {
        match self.done(&Request::Stop) {
            Ok(()) => Ok(()),
            // The supervisor is gone, for whatever reason: clean up as after a crash.
            Err(e) if gone(&e) => clean(&self.dir),
            Err(e) => Err(e),
        }
    }
}

fn gone(e: &io::Error) -> bool {
    matches!(
        e.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
    )
}

fn ask(socket: impl AsFd, request: &Request<'_>) -> io::Result<(Reply, Vec<OwnedFd>)> {
    wire::send(&socket, request, &[])?;
    match wire::receive::<Reply>(&socket)? {
        (Reply::Failed(failure), _) => Err(failure.into()),
        answer => Ok(answer),
    }
}

fn unexpected_reply() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "unexpected response from the pod's supervisor",
    )
}

fn assign(kinds: StreamKinds, fds: Vec<OwnedFd>) -> io::Result<Streams> {
    let mut fds = fds.into_iter();
    let mut take = |is_attached: bool| {
        if !is_attached {
            return Ok(None);
        }
        fds.next().map(Some).ok_or_else(unexpected_reply)
    };
    Ok(Streams {
        stdin: take(kinds.stdin)?,
        stdout: take(kinds.stdout)?,
        stderr: take(kinds.stderr)?,
    })
}

/// Returns [`Sandbox::users`](super::Sandbox::users) of the pod with this run directory, until the pod is
/// cleaned up.
pub fn users(dir: &Path) -> io::Result<Option<u32>> {
    Ok(match saved::read(dir)? {
        StateFile::State(state) => state.sandbox.users,
        StateFile::Absent | StateFile::Torn => None,
    })
}

/// Returns the redirection of the pod with this run directory, with the obstacle that its supervisor met.
pub fn redirect(dir: &Path) -> io::Result<Option<Redirect>> {
    Ok(match saved::read(dir)? {
        StateFile::State(state) => state.redirect,
        StateFile::Absent | StateFile::Torn => None,
    })
}

/// Cleans up after a dead supervisor: processes, cgroups, its socket and its state. Leaves a live supervisor
/// alone, and succeeds if there is nothing to do. Removes `dir` if it is then empty.
///
/// # Errors
/// `AddrInUse` when the supervisor is alive; those of [`check`](super::check); otherwise the error of a
/// failed removal.
pub fn clean(dir: &Path) -> io::Result<()> {
    let state = match saved::read(dir)? {
        StateFile::State(state) => state,
        StateFile::Absent => {
            // The directory stays if it has files of the agent.
            let _ = fs::remove_dir(dir);
            return Ok(());
        }
        StateFile::Torn => {
            remove_files(dir);
            return Ok(());
        }
    };
    if exec::check_alive(state.pid, state.start_time)? {
        return Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("the supervisor in {dir:?} is running"),
        ));
    }
    let processes = state
        .containers
        .iter()
        .map(|c| (c.state.pid, c.start_time))
        .chain(state.pause);
    for (pid, start_time) in processes {
        // Most of these processes are gone. The removal of its cgroup kills any that cannot be opened.
        if let Ok(fd) = exec::open(pid, start_time) {
            crate::container::kill_if_running(&fd);
        }
    }
    for cgroup in state
        .containers
        .iter()
        .filter_map(|c| c.cgroup.as_ref())
        .chain(&state.cgroup)
    {
        cgroup.remove(|| ())?;
    }
    remove_files(dir);
    Ok(())
}

/// Removes the supervisor's own files, and the directory if it is then empty.
pub(super) fn remove_files(dir: &Path) {
    // Any of these may be missing. What cannot be removed only names processes that have ended.
    let _ = fs::remove_file(dir.join(SOCKET));
    let _ = fs::remove_dir(dir.join(super::tasks::MOUNTPOINT));
    let _ = fs::remove_file(dir.join(STATE));
    let _ = fs::remove_dir(dir);
}
