//! The supervisor process: one epoll loop over requests, output and process exits.

use std::{
    collections::BTreeMap,
    fs, io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use nix::sys::{
    signal::{SigSet, Signal},
    signalfd::{SfdFlags, SignalFd},
};
use rustix::{
    event::epoll::{self, EventData, EventFlags},
    net::{RecvFlags, SendFlags},
};

use super::{
    Event, Redirect, Sandbox,
    pod::remove_files,
    protocol::{Hello, Reply, Request, SOCKET},
    tasks::{MOUNTPOINT, Tasks},
    users,
};
use crate::{
    cgroup::files,
    error::{Context, Failure},
    redirect::Redirector,
    wire,
};

/// Runs the supervisor in the new process and never returns. `spawner` assigns its pod later; without one it
/// exits with the spawner. `net` says whether it has its own network namespace.
pub(crate) fn run(spawner: OwnedFd, net: bool) -> ! {
    let code = match std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| serve(&spawner, net))) {
        Ok(Ok(())) => 0,
        Ok(Err(e)) => {
            // If the spawner is gone, nobody is left to tell.
            let _ = wire::send(&spawner, &Err::<Hello, _>(Failure::from(e)), &[]);
            1
        }
        Err(_) => 2,
    };
    skiff_sys::process::exit(code)
}

/// Assigns a pod to a prepared supervisor. Returns its identity, a connection for requests and one for
/// events.
pub(crate) fn assign_pod(
    supervisor: &OwnedFd,
    sandbox: &Sandbox,
    redirect: Option<&Redirect>,
) -> io::Result<(Hello, Vec<OwnedFd>)> {
    wire::send(supervisor, &(sandbox, redirect), &[])?;
    let (hello, fds) = wire::receive::<Result<Hello, Failure>>(supervisor)?;
    Ok((hello?, fds))
}

fn serve(spawner: &OwnedFd, net: bool) -> io::Result<()> {
    detach(spawner)?;
    skiff_sys::title::set(c"skiff-spare")?;
    if net {
        skiff_sys::device::loopback_up().context(|| "bring up the loopback device".into())?;
    }
    let (sandbox, redirect) = match wire::receive::<(Sandbox, Option<Redirect>)>(spawner) {
        Ok((pod, _)) => pod,
        // The spawner has exited or dropped this supervisor.
        Err(_) => return Ok(()),
    };
    skiff_sys::title::set(c"skiff-pod")?;
    let prepared =
        prepare(&sandbox).and_then(|(users, listener)| Server::new(&sandbox, users, listener, redirect));
    let mut server = match prepared {
        Ok(server) => server,
        Err(error) => {
            // If a live supervisor has the directory, leave its files alone: without its state it could not
            // be found again.
            if error.kind() != io::ErrorKind::AddrInUse {
                remove_files(&sandbox.dir);
            }
            return Err(error);
        }
    };
    let requests = server.connection(Role::Requester)?;
    let events = server.connection(Role::Subscriber)?;
    let fds = [requests.as_fd(), events.as_fd()];
    wire::send(spawner, &Ok::<_, Failure>(server.tasks.hello), &fds)?;
    server.spawner = Some(spawner);
    drop((requests, events));
    server.serve()
}

/// Releases everything that was inherited.
fn detach(ready: &OwnedFd) -> io::Result<()> {
    let keep: Vec<_> = [ready.as_fd()].into_iter().chain(files::top()).collect();
    skiff_sys::process::close_inherited(&keep)?;
    skiff_sys::process::reset_signals();
    // A client that has disconnected must fail the write, not kill us.
    skiff_sys::process::ignore_signal(libc::SIGPIPE);
    // The call fails only in a group leader, which a new child is not.
    let _ = rustix::process::setsid();
    rustix::process::chdir("/")?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let null = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/null")
        .context(|| "open /dev/null".into())?;
    nix::unistd::dup2_stdin(&null)?;
    nix::unistd::dup2_stdout(&null)?;
    nix::unistd::dup2_stderr(&null)?;
    // Adopt the orphans of containers in the host's PID namespace.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
    Ok(())
}

/// Sets up the pod's namespaces, which are the caller's.
pub(super) fn set_up(sandbox: &Sandbox) -> io::Result<()> {
    if let Some(name) = &sandbox.hostname {
        nix::unistd::sethostname(name).context(|| format!("set the host name {name:?}"))?;
    }
    for (key, value) in &sandbox.sysctls {
        crate::container::set_sysctl(key, value)?;
    }
    Ok(())
}

/// Sets up the pod's namespaces, which we are already in unless the pod has a user namespace, and listens.
fn prepare(sandbox: &Sandbox) -> io::Result<(Option<OwnedFd>, OwnedFd)> {
    let users = match sandbox.users {
        Some(first) => {
            Some(users::enter(sandbox, first).context(|| "create the pod's user namespace".into())?)
        }
        None => {
            set_up(sandbox)?;
            None
        }
    };
    let mountpoint = sandbox.dir.join(MOUNTPOINT);
    fs::create_dir_all(&mountpoint).context(|| format!("create {mountpoint:?}"))?;
    let path = sandbox.dir.join(SOCKET);
    let (_open, address) = wire::address_in(&sandbox.dir, SOCKET)?;
    let listener = wire::socket(rustix::net::SocketFlags::NONBLOCK)?;
    // A dead supervisor's socket refuses connections; only a living one keeps us from taking its place.
    if let Err(rustix::io::Errno::ADDRINUSE) = rustix::net::bind(&listener, &address) {
        let probe = wire::socket(rustix::net::SocketFlags::empty())?;
        if rustix::net::connect(&probe, &address).is_ok() {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                format!("{:?} has a running supervisor", sandbox.dir),
            ));
        }
        fs::remove_file(&path)?;
        rustix::net::bind(&listener, &address).context(|| format!("listen in {:?}", sandbox.dir))?;
    }
    fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    rustix::net::listen(&listener, 16)?;
    Ok((users, listener))
}

/// The event source behind an epoll token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Listener,
    Signals,
    Redirector,
    Client,
    /// A stream of this container.
    Output(String),
    /// A reader attached to this container.
    Sink(String),
    /// Input from a client that is attached to this container's terminal.
    Input(String),
}

/// The epoll set and the source of each token.
#[derive(Debug)]
pub(super) struct Poll {
    epoll: OwnedFd,
    sources: BTreeMap<u64, Source>,
    next: u64,
}

impl Poll {
    fn new() -> io::Result<Self> {
        Ok(Poll {
            epoll: epoll::create(epoll::CreateFlags::CLOEXEC)?,
            sources: BTreeMap::new(),
            next: 1,
        })
    }

    /// Watches a descriptor; returns its token.
    pub fn add(&mut self, fd: impl AsFd, source: Source, flags: EventFlags) -> io::Result<u64> {
        let token = self.next;
        epoll::add(&self.epoll, fd, EventData::new_u64(token), flags)?;
        self.next += 1;
        self.sources.insert(token, source);
        Ok(token)
    }

    /// Changes the events to watch for.
    pub fn change(&self, fd: impl AsFd, token: u64, flags: EventFlags) -> io::Result<()> {
        Ok(epoll::modify(&self.epoll, fd, EventData::new_u64(token), flags)?)
    }

    /// Forgets a descriptor that has been closed already (which took it out of the set).
    pub fn forget(&mut self, token: u64) {
        self.sources.remove(&token);
    }

    /// Stops watching. Needed before the descriptor is closed: a copy of it elsewhere would keep it in the
    /// set.
    pub fn remove(&mut self, fd: BorrowedFd<'_>, token: u64) {
        // The call fails only if the descriptor is not in the set.
        let _ = epoll::delete(&self.epoll, fd);
        self.sources.remove(&token);
    }
}

#[derive(Debug)]
struct Client {
    socket: OwnedFd,
    input: Vec<u8>,
    role: Role,
}

/// Whether a client only sends requests, or also receives events.
#[derive(Debug, PartialEq)]
enum Role {
    Requester,
    Subscriber,
}

/// The action to take on a client after its request.
enum ClientAction {
    Keep,
    Hang,
    /// The pod is gone: reply, then exit.
    End,
}

struct Server<'a> {
    sandbox: &'a Sandbox,
    poll: Poll,
    listener: OwnedFd,
    signals: SignalFd,
    redirector: Option<Redirector>,
    clients: BTreeMap<u64, Client>,
    tasks: Tasks<'a>,
    /// Whether work was done since memory was last released.
    worked: bool,
    /// The socket of the spawner, which waits until we have served our first request.
    spawner: Option<&'a OwnedFd>,
}

/// Idle time after which memory is released.
const IDLE_TIMEOUT: rustix::event::Timespec = rustix::event::Timespec {
    tv_sec: 0,
    tv_nsec: 200_000_000,
};

/// [`IDLE_TIMEOUT`] while no container runs. A start or the pod's end is about to follow, and would load the
/// released pages again.
const EMPTY_TIMEOUT: rustix::event::Timespec = rustix::event::Timespec {
    tv_sec: 2,
    tv_nsec: 0,
};

impl<'a> Server<'a> {
    fn new(
        sandbox: &'a Sandbox,
        users: Option<OwnedFd>,
        listener: OwnedFd,
        mut redirect: Option<Redirect>,
    ) -> io::Result<Self> {
        let redirector = redirect.as_mut().and_then(Redirector::start);
        let mut poll = Poll::new()?;
        poll.add(&listener, Source::Listener, EventFlags::IN)?;
        if let Some(redirector) = &redirector {
            poll.add(redirector, Source::Redirector, EventFlags::IN)?;
        }
        let mut mask = SigSet::empty();
        mask.add(Signal::SIGCHLD);
        mask.thread_block()?;
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?;
        poll.add(&signals, Source::Signals, EventFlags::IN)?;
        let tasks = Tasks::new(sandbox, redirect, users)?;
        Ok(Server {
            sandbox,
            poll,
            listener,
            signals,
            redirector,
            clients: BTreeMap::new(),
            tasks,
            worked: false,
            spawner: None,
        })
    }

    fn serve(&mut self) -> io::Result<()> {
        let mut ready = Vec::with_capacity(16);
        self.worked = true;
        loop {
            ready.clear();
            // Release memory only after an idle period, because a starting pod sends several requests in a
            // row.
            let timeout = if self.tasks.is_any_running() {
                IDLE_TIMEOUT
            } else {
                EMPTY_TIMEOUT
            };
            let idle = self.worked.then_some(timeout);
            let woken = epoll::wait(
                &self.poll.epoll,
                rustix::buffer::spare_capacity(&mut ready),
                idle.as_ref(),
            );
            match woken {
                Err(rustix::io::Errno::INTR) => continue,
                done => done?,
            };
            if ready.is_empty() && self.worked {
                self.release_spawner();
                self.worked = false;
                self.tasks.shrink();
                // A failure only costs memory.
                let _ = skiff_sys::process::forget_unused_pages();
                skiff_sys::process::trim_heap();
                continue;
            }
            for event in &ready {
                let token = event.data.u64();
                let flags = event.flags;
                let Some(source) = self.poll.sources.get(&token).cloned() else {
                    continue;
                };
                match source {
                    Source::Listener => self.accept(),
                    Source::Signals => self.reap(),
                    // Without its redirector the pod cannot connect anywhere, so on an error exit and let the
                    // agent start the pod again.
                    Source::Redirector => {
                        if let Some(redirector) = &self.redirector {
                            redirector.answer()?;
                        }
                    }
                    Source::Client => match self.client(token) {
                        ClientAction::Keep => (),
                        ClientAction::Hang => self.hang_up(token),
                        ClientAction::End => return Ok(()),
                    },
                    Source::Output(id) => self.tasks.output(&mut self.poll, &id, token, flags),
                    Source::Sink(id) => self.tasks.sink(&mut self.poll, &id, token, flags),
                    Source::Input(id) => self.tasks.input(&mut self.poll, &id, token),
                }
            }
        }
    }

    fn accept(&mut self) {
        let flags = rustix::net::SocketFlags::CLOEXEC;
        // The loop ends when no client waits. A client that cannot be added sees its connection close.
        while let Ok(socket) = rustix::net::accept_with(&self.listener, flags) {
            let _ = self.add_client(socket, Role::Requester);
        }
    }

    /// Registers a new client connection without an accept, and returns the client's end.
    fn connection(&mut self, role: Role) -> io::Result<OwnedFd> {
        let (ours, theirs) = wire::pair()?;
        self.add_client(ours, role)?;
        Ok(theirs)
    }

    fn add_client(&mut self, socket: OwnedFd, role: Role) -> io::Result<()> {
        let flags = EventFlags::IN | EventFlags::RDHUP;
        let token = self.poll.add(&socket, Source::Client, flags)?;
        let client = Client {
            socket,
            input: Vec::new(),
            role,
        };
        self.clients.insert(token, client);
        Ok(())
    }

    fn hang_up(&mut self, token: u64) {
        if let Some(client) = self.clients.remove(&token) {
            self.poll.remove(client.socket.as_fd(), token);
        }
    }

    fn client(&mut self, token: u64) -> ClientAction {
        let Some(client) = self.clients.get_mut(&token) else {
            return ClientAction::Keep;
        };
        let mut chunk = [0; 16 * 1024];
        match wire::receive_some(&client.socket, &mut chunk, &mut Vec::new(), RecvFlags::DONTWAIT) {
            Ok(0) => return ClientAction::Hang,
            Ok(n) => client.input.extend_from_slice(&chunk[..n]),
            Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                return ClientAction::Keep;
            }
            Err(_) => return ClientAction::Hang,
        }
        loop {
            let Some(client) = self.clients.get_mut(&token) else {
                return ClientAction::Keep;
            };
            let len = match wire::complete(&client.input) {
                Ok(Some(len)) => len,
                Ok(None) => return ClientAction::Keep,
                Err(_) => return ClientAction::Hang,
            };
            let parsed = serde_json::from_slice::<Request>(&client.input[4..len]);
            client.input.drain(..len);
            if client.input.is_empty() {
                client.input = Vec::new();
            }
            let mut end = false;
            let (reply, fds) = match parsed {
                Err(e) => (Reply::Failed(io::Error::from(e).into()), Vec::new()),
                Ok(Request::Subscribe) => {
                    client.role = Role::Subscriber;
                    (Reply::Done, Vec::new())
                }
                Ok(request) => {
                    end = matches!(request, Request::Stop);
                    let (reply, fds) = self
                        .answer(request)
                        .unwrap_or_else(|e| (Reply::Failed(e.into()), Vec::new()));
                    end &= matches!(reply, Reply::Done);
                    (reply, fds)
                }
            };
            let Some(client) = self.clients.get(&token) else {
                return ClientAction::Keep;
            };
            let fds: Vec<_> = fds.iter().map(AsFd::as_fd).collect();
            let sent = wire::send(&client.socket, &reply, &fds);
            if end {
                return ClientAction::End;
            }
            self.tasks.save_later();
            self.release_spawner();
            if sent.is_err() {
                return ClientAction::Hang;
            }
            // Events that occurred meanwhile (a process that exited while starting) follow the reply.
            self.publish();
        }
    }

    fn release_spawner(&mut self) {
        if let Some(spawner) = self.spawner.take() {
            // The call fails only if the spawner has closed its end already.
            let _ = rustix::net::shutdown(spawner, rustix::net::Shutdown::Both);
        }
    }

    fn answer(&mut self, request: Request) -> io::Result<(Reply, Vec<OwnedFd>)> {
        let tasks = &mut self.tasks;
        let reply = match request {
            Request::Hello => Reply::Hello(tasks.hello),
            Request::Subscribe => Reply::Done,
            Request::Create(container) => Reply::State(tasks.create(&mut self.poll, *container)?),
            Request::Start(id) => Reply::State(tasks.start(&mut self.poll, &id)?),
            Request::Run(container) => Reply::State(tasks.run(&mut self.poll, *container)?),
            Request::Kill { id, signal, all } => {
                tasks.kill(&id, signal, all)?;
                Reply::Done
            }
            Request::Remove(id) => {
                tasks.remove(&mut self.poll, &id)?;
                Reply::Done
            }
            Request::Update { id, resources } => {
                tasks.update(&id, resources)?;
                Reply::Done
            }
            Request::UpdatePod(resources) => {
                tasks.update_pod(resources)?;
                Reply::Done
            }
            Request::List => Reply::List(tasks.list()),
            Request::Exec(exec) => {
                let (exec, pid, streams, fds) = tasks.exec(*exec)?;
                return Ok((Reply::Exec { exec, pid, streams }, fds));
            }
            Request::KillExec { exec, signal } => {
                tasks.kill_exec(exec, signal)?;
                Reply::Done
            }
            Request::Attach(id) => {
                let (kinds, fds) = tasks.attach(&mut self.poll, &id)?;
                return Ok((Reply::Streams(kinds), fds));
            }
            Request::Resize {
                id,
                exec,
                columns,
                rows,
            } => {
                tasks.resize(&id, exec, columns, rows)?;
                Reply::Done
            }
            Request::Stop => {
                tasks.stop(&mut self.poll)?;
                remove_files(&self.sandbox.dir);
                Reply::Done
            }
        };
        Ok((reply, Vec::new()))
    }

    fn reap(&mut self) {
        // One signal may stand for several exits.
        while let Ok(Some(_)) = self.signals.read_signal() {}
        self.tasks.reap(&mut self.poll);
        self.publish();
    }

    /// Sends pending events to all subscribers.
    fn publish(&mut self) {
        for event in self.tasks.take_events() {
            self.send_event(&event);
        }
    }

    fn send_event(&mut self, event: &Event) {
        // An event that cannot be encoded cannot be sent. A client can still ask for the container's state.
        let Ok(bytes) = wire::encode(event) else { return };
        let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        let behind: Vec<u64> = self
            .clients
            .iter()
            .filter(|(_, client)| client.role == Role::Subscriber)
            // A subscriber that does not read its events is disconnected, and requests the state when it
            // reconnects.
            .filter(|(_, client)| rustix::net::send(&client.socket, &bytes, flags) != Ok(bytes.len()))
            .map(|(token, _)| *token)
            .collect();
        for token in behind {
            self.hang_up(token);
        }
    }
}
