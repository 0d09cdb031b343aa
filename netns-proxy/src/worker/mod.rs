//! The threads that proxy TCP: each has its own epoll and handles a connection from accept(2) to close(2)
//! without handing it on.
//!
//! ```text
//! listener ready ─► accept ─► pick a backend ─► socket(2) ─► connect(2) ─► Pair: bytes both ways
//!                               ▲      │ refused, or no answer in time       (`pair`, `pump`)
//!                               └──────┘ (`dial`)
//! ```
//! A connect within the machine is complete when connect(2) returns, so the common path does not wait before
//! the first bytes. A worker lives in the node namespace, from which it dials pods.
//!
//! A pre-dial (`crate::predial`) takes the same steps from "pick a backend" on, and ends with a connection to
//! be parked.

mod attempt;
mod dial;
mod held;
mod pair;
mod relayed;

use std::{
    collections::{BTreeSet, HashMap},
    io,
    net::SocketAddr,
    os::fd::{AsFd, OwnedFd},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use nix::sched::{CloneFlags, setns};
use parking_lot::Mutex;
use rustix::{
    buffer::spare_capacity,
    event::{EventfdFlags, epoll, eventfd},
    net::SocketFlags,
    time::Timespec,
};
use slab::Slab;
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, warn};

use crate::{
    accept::{ReserveOutcome, SpareDescriptor, is_exhaustion},
    handover,
    hold::Via,
    metrics::add,
    netns::Namespace,
    port::Shared,
    succession::{self, Phase, Task},
};
pub(crate) use attempt::BackendConnection;
use attempt::{Attempt, Client};
use dial::PendingConnect;
use pair::Pair;

/// A worker's stack: nothing here recurses, and scratch buffers are on the heap.
const STACK_BYTES: usize = 256 * 1024;

/// More threads than this gain nothing on pods of one node.
const MAX_WORKERS: usize = 8;

/// The most connections that are accepted before other ready events are handled.
const ACCEPTS: usize = 16;

/// Events taken at once.
const EVENTS: usize = 128;

/// The difference in connection counts at which a worker hands new connections to another.
const IMBALANCE: usize = 8;

enum Command {
    Listen {
        id: u32,
        listener: Arc<Listener>,
    },
    /// The sender is dropped once the socket is.
    Unlisten {
        id: u32,
        _done: mpsc::Sender<()>,
    },
    /// Serve a connection from a busier worker with what was pre-dialled for it, a pre-dial, or a held
    /// client.
    Serve(Box<Attempt>, Option<BackendConnection>),
    /// Admit and serve a connection that another process has accepted.
    Take(Box<Attempt>),
    /// The socket for an attempt, made in a namespace that workers don't enter.
    Made(Box<Attempt>, io::Result<OwnedFd>),
    /// The result of asking another node for a connection.
    Opened(Box<Attempt>, io::Result<OwnedFd>),
    StartAccepting,
    /// Stop accepting. The sender is dropped once the worker has done so.
    StopAccepting(mpsc::Sender<()>),
    Stop,
}

/// A worker's command queue.
struct Mailbox {
    commands: Mutex<Vec<Command>>,
    wake: OwnedFd,
    /// The number of the worker's open connections.
    load: AtomicUsize,
}

impl Mailbox {
    fn post(&self, command: Command) {
        let first = {
            let mut commands = self.commands.lock();
            commands.push(command);
            commands.len() == 1
        };
        if first {
            // Fails only when the counter is full, and then the worker is awake.
            let _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
        }
    }
}

fn least_loaded(mailboxes: &[Arc<Mailbox>]) -> Option<&Arc<Mailbox>> {
    mailboxes.iter().min_by_key(|mailbox| mailbox.load.load(Relaxed))
}

/// The running threads; dropping it ends them and their connections.
pub(crate) struct Workers {
    mailboxes: Arc<[Arc<Mailbox>]>,
    next_listener: AtomicU32,
    _starter: Task,
    shed: Arc<AtomicU64>,
}

/// A listening socket that the workers accept from.
pub(crate) struct ListenerId(u32);

impl Workers {
    /// Starts a thread per core, at home in `node`. Needs a running tokio runtime.
    pub fn start(node: &Arc<Namespace>) -> io::Result<Self> {
        let count = std::thread::available_parallelism()
            .map_or(1, Into::into)
            .min(MAX_WORKERS);
        let mailbox = || {
            io::Result::Ok(Arc::new(Mailbox {
                commands: Mutex::default(),
                wake: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
                load: AtomicUsize::new(0),
            }))
        };
        let mailboxes: Arc<[_]> = (0..count).map(|_| mailbox()).collect::<io::Result<_>>()?;
        let reserve = Arc::new(SpareDescriptor::default());
        let workers = Self {
            mailboxes: Arc::clone(&mailboxes),
            next_listener: AtomicU32::new(0),
            shed: Arc::default(),
            _starter: Task::spawn(start_accepting(Arc::clone(&mailboxes))),
        };
        for number in 0..count {
            let worker = Worker::new(number, &mailboxes, &reserve, &workers.shed)?;
            let node = Arc::clone(node);
            std::thread::Builder::new()
                .name(format!("proxy-{number}"))
                .stack_size(STACK_BYTES)
                .spawn(move || worker.run(&node))?;
        }
        Ok(workers)
    }

    /// Accepts from `socket`, which is non-blocking, until [`Workers::unlisten`].
    pub fn listen(&self, socket: OwnedFd, port: &Arc<Shared>, via: Via) -> ListenerId {
        let id = self.next_listener.fetch_add(1, Relaxed);
        let listener = Arc::new(Listener {
            socket,
            port: Arc::clone(port),
            via,
        });
        for mailbox in &*self.mailboxes {
            let listener = Arc::clone(&listener);
            mailbox.post(Command::Listen { id, listener });
        }
        ListenerId(id)
    }

    /// Returns when the socket is closed. Its connections stay.
    pub async fn unlisten(&self, ListenerId(id): ListenerId) {
        self.post_and_wait(|_done| Command::Unlisten { id, _done }).await;
    }

    /// Posts a command to every worker, and waits until all have run it.
    async fn post_and_wait(&self, command: impl Fn(mpsc::Sender<()>) -> Command) {
        let (done, mut all_done) = mpsc::channel(1);
        for mailbox in &*self.mailboxes {
            mailbox.post(command(done.clone()));
        }
        drop(done);
        // Ends when every worker has dropped its sender.
        let _ = all_done.recv().await;
    }

    /// Returns when no worker accepts any more. The sockets stay open.
    pub async fn stop_accepting(&self) {
        self.post_and_wait(Command::StopAccepting).await;
    }

    /// Connects to a backend of `port` for a client that has not been accepted yet. The sender is dropped if
    /// none takes it.
    pub fn predial(
        &self,
        port: &Arc<Shared>,
        from: SocketAddr,
        via: Via,
    ) -> oneshot::Receiver<BackendConnection> {
        let (sender, dialled) = oneshot::channel();
        let mut attempt = Attempt::new(Arc::clone(port), Client::Pending(sender), from, via);
        if attempt.admit().is_err() {
            add(&self.shed, 1);
            attempt.give_up();
        } else if let Some(least) = least_loaded(&self.mailboxes) {
            least.post(Command::Serve(Box::new(attempt), None));
        }
        dialled
    }

    /// Returns the number of connections closed unserved for lack of descriptors, or of a share of them.
    pub fn shed(&self) -> u64 {
        self.shed.load(Relaxed)
    }
}

/// Lets the workers accept once the predecessor of this process has stopped.
async fn start_accepting(mailboxes: Arc<[Arc<Mailbox>]>) {
    succession::reached(Phase::Serving).await;
    for mailbox in &*mailboxes {
        mailbox.post(Command::StartAccepting);
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for mailbox in &*self.mailboxes {
            mailbox.post(Command::Stop);
        }
    }
}

/// The source of an epoll event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Mailbox,
    Listener(u32),
    /// A socket of a connection. The generation identifies stale events of an earlier connection in the same
    /// slot.
    Socket {
        index: u32,
        side: Side,
        generation: u32,
    },
}

/// Which socket of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Client = 0,
    Backend = 1,
}

const GENERATIONS: u32 = 1 << 29;

impl Token {
    fn data(self) -> epoll::EventData {
        let number = match self {
            Self::Mailbox => u64::MAX,
            Self::Listener(id) => (1 << 63) | u64::from(id),
            Self::Socket {
                index,
                side,
                generation,
            } => (u64::from(generation) << 33) | (u64::from(index) << 1) | side as u64,
        };
        epoll::EventData::new_u64(number)
    }

    fn from_event(data: epoll::EventData) -> Self {
        let number = data.u64();
        match (number == u64::MAX, number >> 63) {
            (true, _) => Self::Mailbox,
            (_, 1) => Self::Listener(number as u32),
            _ => Self::Socket {
                index: (number >> 1) as u32,
                side: if number & 1 == 0 {
                    Side::Client
                } else {
                    Side::Backend
                },
                generation: (number >> 33) as u32,
            },
        }
    }
}

struct Listener {
    socket: OwnedFd,
    port: Arc<Shared>,
    via: Via,
}

/// A connection's slot in a worker.
#[allow(
    clippy::large_enum_variant,
    reason = "nearly all entries are pairs, which a box would slow down"
)]
enum Entry {
    PendingConnect(Box<PendingConnect>),
    Pair(Pair),
}

struct Worker {
    number: usize,
    mailboxes: Arc<[Arc<Mailbox>]>,
    epoll: OwnedFd,
    listeners: HashMap<u32, Arc<Listener>>,
    /// Whether the listeners are registered with epoll.
    accepts: bool,
    entries: Slab<(u32, Entry)>,
    generation: u32,
    /// The deadline, index and generation of each connect under way.
    deadlines: BTreeSet<(Instant, u32, u32)>,
    /// Connections that used up their turn.
    again: Vec<u32>,
    /// The namespace in which the thread creates sockets; `None` if it may not enter the node's.
    home: Option<Arc<OwnedFd>>,
    reserve: Arc<SpareDescriptor>,
    shed: Arc<AtomicU64>,
    /// The runtime for connections that other nodes relay, and for held clients.
    runtime: tokio::runtime::Handle,
}

impl Worker {
    fn new(
        number: usize,
        mailboxes: &Arc<[Arc<Mailbox>]>,
        reserve: &Arc<SpareDescriptor>,
        shed: &Arc<AtomicU64>,
    ) -> io::Result<Self> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        epoll::add(
            &epoll,
            &mailboxes[number].wake,
            Token::Mailbox.data(),
            epoll::EventFlags::IN,
        )?;
        Ok(Self {
            number,
            mailboxes: Arc::clone(mailboxes),
            epoll,
            listeners: HashMap::new(),
            accepts: succession::phase() == Phase::Serving,
            entries: Slab::new(),
            generation: 0,
            deadlines: BTreeSet::new(),
            again: Vec::new(),
            home: None,
            reserve: Arc::clone(reserve),
            shed: Arc::clone(shed),
            runtime: succession::runtime(),
        })
    }

    fn mailbox(&self) -> &Arc<Mailbox> {
        &self.mailboxes[self.number]
    }

    /// Runs the thread's event loop until the worker is stopped.
    fn run(mut self, node: &Namespace) {
        match setns(node, CloneFlags::CLONE_NEWNET) {
            Ok(()) => self.home = Some(Arc::clone(node.descriptor())),
            // Not root in a user namespace (tests): sockets come from the threads of the namespaces.
            Err(error) => debug!(%error, "a proxy thread may not enter the node namespace"),
        }
        let mut events: Vec<epoll::Event> = Vec::with_capacity(EVENTS);
        loop {
            events.clear();
            let timeout = self.poll_timeout();
            match epoll::wait(&self.epoll, spare_capacity(&mut events), timeout.as_ref()) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => {
                    warn!(%error, "a proxy thread failed");
                    return;
                }
            }
            for event in &events {
                match Token::from_event(event.data) {
                    Token::Mailbox => {
                        if !self.run_commands() {
                            return;
                        }
                    }
                    Token::Listener(id) => self.accept(id),
                    Token::Socket {
                        index,
                        side,
                        generation,
                    } => {
                        self.socket_event(index, side, generation, event.flags);
                    }
                }
            }
            for index in std::mem::take(&mut self.again) {
                self.pump(index);
            }
            self.give_up_late_connects();
        }
    }

    /// Returns the epoll timeout: zero with work pending, else the time to the next deadline.
    fn poll_timeout(&mut self) -> Option<Timespec> {
        if !self.again.is_empty() {
            return Some(Timespec::default());
        }
        // Drop the deadlines of finished connects; only the few pending ones remain.
        while let Some(&(_, index, generation)) = self.deadlines.first()
            && self.dialling(index, generation).is_none()
        {
            self.deadlines.pop_first();
        }
        let (deadline, ..) = self.deadlines.first()?;
        let left = deadline.saturating_duration_since(Instant::now());
        // Rounded up: waking too early would spin.
        Timespec::try_from(left + Duration::from_millis(1)).ok()
    }

    fn dialling(&self, index: u32, generation: u32) -> Option<&PendingConnect> {
        match self.entries.get(index as usize)? {
            (known, Entry::PendingConnect(dialling)) if *known == generation => Some(dialling),
            _ => None,
        }
    }

    /// Runs the queued commands. Returns false to stop the worker.
    fn run_commands(&mut self) -> bool {
        // The read only resets the counter, and fails if that is zero already.
        let _ = rustix::io::read(&self.mailbox().wake, &mut [0; 8]);
        let commands = std::mem::take(&mut *self.mailbox().commands.lock());
        for command in commands {
            match command {
                Command::Listen { id, listener } => {
                    self.register(id, &listener);
                    self.listeners.insert(id, listener);
                }
                Command::StartAccepting => self.set_accepting(true),
                Command::StopAccepting(_done) => self.set_accepting(false),
                Command::Unlisten { id, _done } => {
                    if let Some(listener) = self.listeners.remove(&id) {
                        // Another worker may hold it a little longer. The removal fails if this worker is not
                        // accepting.
                        let _ = epoll::delete(&self.epoll, &listener.socket);
                        handover::close(&listener.socket);
                    }
                }
                Command::Serve(attempt, parked) => self.serve(attempt, parked),
                Command::Take(attempt) => self.take(attempt),
                Command::Made(attempt, socket) => self.connect_made(attempt, socket),
                Command::Opened(attempt, Ok(socket)) => self.connected(*attempt, socket),
                Command::Opened(mut attempt, Err(error)) => {
                    attempt.refused(&error);
                    self.dial(attempt);
                }
                Command::Stop => return false,
            }
        }
        true
    }

    fn set_accepting(&mut self, accepts: bool) {
        if std::mem::replace(&mut self.accepts, accepts) != accepts {
            for (id, listener) in &self.listeners {
                self.register(*id, listener);
            }
        }
    }

    /// Adds a listener to epoll while this worker accepts, and else removes it.
    fn register(&self, id: u32, listener: &Listener) {
        let flags = epoll::EventFlags::IN | epoll::EventFlags::EXCLUSIVE;
        if !self.accepts {
            // The removal fails for a listener that is not registered.
            let _ = epoll::delete(&self.epoll, &listener.socket);
        } else if let Err(error) =
            epoll::add(&self.epoll, &listener.socket, Token::Listener(id).data(), flags)
        {
            warn!(%error, "failed to register a listener with epoll");
        }
    }

    fn accept(&mut self, id: u32) {
        for _ in 0..ACCEPTS {
            let listener = match self.listeners.get(&id) {
                Some(listener) if self.accepts => listener,
                _ => return,
            };
            let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
            let (client, from) = match rustix::net::acceptfrom_with(&listener.socket, flags) {
                Ok(accepted) => accepted,
                Err(rustix::io::Errno::AGAIN) => return,
                // Another holder of the socket has shut it down.
                Err(rustix::io::Errno::INVAL) => {
                    let _ = epoll::delete(&self.epoll, &listener.socket);
                    return;
                }
                Err(error) if is_exhaustion(&error.into()) => match self.reserve.accept(&listener.socket) {
                    ReserveOutcome::Accepted(client, from) => (client, from),
                    ReserveOutcome::Reset => {
                        add(&self.shed, 1);
                        continue;
                    }
                    ReserveOutcome::NoConnection => {
                        // Retry when descriptors may have been freed.
                        std::thread::sleep(Duration::from_millis(1));
                        return;
                    }
                },
                // A client that left before it was accepted, and the network errors that accept(2) passes on.
                Err(error) => {
                    debug!(%error, "accept failed");
                    continue;
                }
            };
            let destination = || Ok(SocketAddr::try_from(rustix::net::getsockname(&client)?)?);
            if listener.via == Via::HostAddress && listener.port.is_withheld(destination) {
                crate::relay::abort(&client);
                continue;
            }
            if let Some(from) = from.and_then(|from| SocketAddr::try_from(from).ok()) {
                let client = Client::Accepted(client);
                let attempt = Attempt::new(Arc::clone(&listener.port), client, from, listener.via);
                self.take(Box::new(attempt));
            }
        }
    }

    /// Serves a new connection here, or on a clearly less loaded worker: whichever worker is awake accepts,
    /// and long-lived connections would pile up there.
    fn take(&mut self, mut attempt: Box<Attempt>) {
        add(&attempt.port.metrics.connections, 1);
        let Ok(parked) = attempt.admit() else {
            add(&self.shed, 1);
            attempt.give_up();
            return;
        };
        let own = self.mailbox().load.load(Relaxed);
        match least_loaded(&self.mailboxes) {
            Some(other) if other.load.load(Relaxed) + IMBALANCE < own => {
                other.post(Command::Serve(attempt, parked))
            }
            _ => self.serve(attempt, parked),
        }
    }

    /// Joins an accepted client with the connection that was pre-dialled for it, or else dials.
    fn serve(&mut self, attempt: Box<Attempt>, parked: Option<BackendConnection>) {
        match parked {
            Some(dialled) => self.join(attempt.client, dialled),
            None => self.dial(attempt),
        }
    }

    /// Puts a connection into the table; returns its index and generation.
    fn insert(&mut self, entry: Entry) -> (u32, u32) {
        self.generation = (self.generation + 1) % GENERATIONS;
        // Descriptors run out long before numbers do.
        let index = self.entries.insert((self.generation, entry)) as u32;
        self.mailbox().load.store(self.entries.len(), Relaxed);
        (index, self.generation)
    }

    fn remove(&mut self, index: u32) -> Option<Entry> {
        let (_, entry) = self.entries.try_remove(index as usize)?;
        self.mailbox().load.store(self.entries.len(), Relaxed);
        Some(entry)
    }

    fn socket_event(&mut self, index: u32, side: Side, generation: u32, flags: epoll::EventFlags) {
        match self.entries.get_mut(index as usize) {
            Some((known, entry)) if *known == generation => match entry {
                Entry::PendingConnect(_) => self.connect_ended(index),
                Entry::Pair(pair) => {
                    pair.note(side, flags);
                    self.pump(index);
                }
            },
            // The event is stale: its connection ended earlier in this round.
            _ => {}
        }
    }

    /// Registers a socket of a connection with epoll, which reports existing readiness at once.
    fn watch(&self, socket: &impl AsFd, index: u32, side: Side, generation: u32) -> io::Result<()> {
        let token = Token::Socket {
            index,
            side,
            generation,
        };
        let ready = epoll::EventFlags::IN | epoll::EventFlags::OUT;
        let odd = epoll::EventFlags::RDHUP | epoll::EventFlags::PRI;
        let flags = ready | odd | epoll::EventFlags::ET;
        Ok(epoll::add(&self.epoll, socket, token.data(), flags)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_survive_the_kernel() {
        for token in [
            Token::Mailbox,
            Token::Listener(0),
            Token::Listener(u32::MAX),
            Token::Socket {
                index: 0,
                side: Side::Client,
                generation: 0,
            },
            Token::Socket {
                index: u32::MAX,
                side: Side::Backend,
                generation: GENERATIONS - 1,
            },
        ] {
            assert_eq!(Token::from_event(token.data()), token);
        }
    }
}
