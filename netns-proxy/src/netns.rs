//! Threads that live in a network namespace and create sockets there.
//!
//! A socket belongs permanently to the namespace that it was created in, so all a namespace needs is one
//! thread to call `socket(2)`; connect, epoll and splice work from anywhere. Two kinds of thread:
//! - a **dedicated** thread, for the node's and the host's namespace, which are used all the time;
//! - a [`SharedThread`]: one thread for all pods, which enters (setns, about a microsecond) the namespace of
//!   each job and returns to its home namespace when idle, so that it keeps no namespace of a dead pod alive.
//!   250 pods cost one thread.

use std::{
    any::Any,
    fs::File,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        mpsc::{Receiver, Sender, TryRecvError, channel},
    },
    time::Duration,
};

use nix::sched::{CloneFlags, setns};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use tokio::net::{TcpSocket, TcpStream};

use crate::source::bind_as;

/// The stack of a namespace's thread. Jobs create sockets, use netlink and write sysctls; none of that needs
/// a deep stack.
const STACK_BYTES: usize = 128 * 1024;

/// Connections that wait to be accepted; the kernel caps it at net.core.somaxconn.
const BACKLOG: i32 = 4096;

/// Work for a namespace's thread.
struct Job {
    /// The namespace to enter; `None` on a dedicated thread.
    netns: Option<Arc<OwnedFd>>,
    /// The work, which is called with the result of entering the namespace.
    work: Box<dyn FnOnce(io::Result<()>) + Send>,
}

/// A network namespace with a thread in it that creates sockets on request. A dedicated thread ends with the
/// last handle.
pub struct Namespace {
    name: String,
    netns: Arc<OwnedFd>,
    jobs: Sender<Job>,
    hops: bool,
}

impl std::fmt::Debug for Namespace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Namespace")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Opens the calling thread's namespace, for another thread to enter.
fn own_netns() -> io::Result<OwnedFd> {
    Ok(File::open("/proc/thread-self/ns/net")?.into())
}

/// Starts a thread that runs jobs until all senders are dropped. `enter` runs first; if it fails, the thread
/// exits.
fn start_thread(
    name: &str,
    enter: impl FnOnce() -> io::Result<OwnedFd> + Send + 'static,
) -> io::Result<Sender<Job>> {
    let (jobs, queue) = channel::<Job>();
    let (entered, outcome) = channel();
    // The kernel keeps 15 bytes of a thread's name.
    let short: String = format!("net-{name}")
        .chars()
        .filter(char::is_ascii)
        .take(15)
        .collect();
    std::thread::Builder::new()
        .name(short)
        .stack_size(STACK_BYTES)
        .spawn(move || match enter() {
            Ok(home) => {
                let _ = entered.send(Ok(()));
                serve(&queue, &home);
            }
            Err(error) => {
                let _ = entered.send(Err(error));
            }
        })?;
    outcome
        .recv()
        .map_err(|_| io::Error::other("the namespace thread exited at startup"))??;
    Ok(jobs)
}

/// Runs a thread's jobs in order, each in its namespace if it names one, and returns home when idle.
fn serve(queue: &Receiver<Job>, home: &OwnedFd) {
    let mut away = false;
    loop {
        let job = match queue.try_recv() {
            Ok(job) => job,
            Err(TryRecvError::Disconnected) => return,
            Err(TryRecvError::Empty) => {
                if away {
                    away = setns(home, CloneFlags::CLONE_NEWNET).is_err();
                }
                match queue.recv() {
                    Ok(job) => job,
                    Err(_) => return,
                }
            }
        };
        let entered = match &job.netns {
            Some(netns) => setns(netns, CloneFlags::CLONE_NEWNET),
            None => Ok(()),
        };
        away |= job.netns.is_some() && entered.is_ok();
        (job.work)(entered.map_err(io::Error::from));
    }
}

/// One thread for many namespaces. Jobs run in the order they come, so they must not wait for anything but
/// the kernel.
#[derive(Debug, Clone)]
pub struct SharedThread {
    jobs: Sender<Job>,
}

impl SharedThread {
    /// Starts the thread in a home namespace that it is allowed to re-enter, which the host's is not for an
    /// unprivileged user. A thread that cannot return home would keep the last pod's namespace alive. The
    /// thread ends with the last handle and the last namespace.
    ///
    /// # Errors
    /// As [`Namespace::enter`].
    pub fn start(name: &str, home: &Namespace) -> io::Result<Self> {
        let home = Arc::clone(&home.netns);
        let jobs = start_thread(name, move || {
            setns(&home, CloneFlags::CLONE_NEWNET)?;
            own_netns()
        })?;
        Ok(Self { jobs })
    }

    /// A namespace whose jobs run on this thread.
    pub fn namespace(&self, name: &str, netns: OwnedFd) -> Arc<Namespace> {
        Arc::new(Namespace {
            name: name.to_owned(),
            netns: Arc::new(netns),
            jobs: self.jobs.clone(),
            hops: true,
        })
    }
}

/// Whether the address that a socket binds must be assigned in its namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Locality {
    /// The address must be assigned, or be the wildcard.
    #[default]
    Assigned,
    /// The address need not be assigned yet, so that a load balancer's address finds its listener ready after
    /// a failover.
    Foreign,
}

/// Options for binding a TCP listener.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Bind {
    pub locality: Locality,
    /// Whether the address may overlap with those of sockets that have `SO_REUSEPORT`.
    pub overlapping: bool,
}

impl Namespace {
    /// Starts a thread that enters the namespace behind `netns` (an open `/proc/<pid>/ns/net` or bind mount).
    ///
    /// # Errors
    /// `PermissionDenied` without CAP_SYS_ADMIN over the namespace's owner; when no thread can be started.
    pub fn enter(name: &str, netns: OwnedFd) -> io::Result<Arc<Self>> {
        let netns = Arc::new(netns);
        let target = Arc::clone(&netns);
        let jobs = start_thread(name, move || {
            setns(&target, CloneFlags::CLONE_NEWNET)?;
            own_netns()
        })?;
        Ok(Self::dedicated(name, netns, jobs))
    }

    /// The namespace of the calling thread.
    ///
    /// # Errors
    /// When no thread can be started or /proc is not there.
    pub fn current(name: &str) -> io::Result<Arc<Self>> {
        let netns = Arc::new(own_netns()?);
        let jobs = start_thread(name, own_netns)?;
        Ok(Self::dedicated(name, netns, jobs))
    }

    /// A new, empty namespace, owned by the caller's user namespace.
    ///
    /// # Errors
    /// `PermissionDenied` without CAP_SYS_ADMIN in the caller's user namespace.
    pub fn create(name: &str) -> io::Result<Arc<Self>> {
        let (sender, made) = channel();
        let jobs = start_thread(name, move || {
            nix::sched::unshare(CloneFlags::CLONE_NEWNET)?;
            let _ = sender.send(own_netns()?);
            own_netns()
        })?;
        let netns = made
            .recv()
            .map_err(|_| io::Error::other("the namespace thread returned no namespace"))?;
        Ok(Self::dedicated(name, Arc::new(netns), jobs))
    }

    fn dedicated(name: &str, netns: Arc<OwnedFd>, jobs: Sender<Job>) -> Arc<Self> {
        Arc::new(Self {
            name: name.to_owned(),
            netns,
            jobs,
            hops: false,
        })
    }

    /// Returns the name used in logs.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the namespace's file descriptor.
    pub(crate) fn descriptor(&self) -> &Arc<OwnedFd> {
        &self.netns
    }

    /// Runs `work` on the namespace's thread, and calls `reply` there with its result.
    pub(crate) fn send<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        reply: impl FnOnce(io::Result<T>) + Send + 'static,
    ) {
        let job = Job {
            netns: self.hops.then(|| Arc::clone(&self.netns)),
            work: Box::new(move |entered| {
                let outcome = entered.and_then(|()| {
                    catch_unwind(AssertUnwindSafe(work))
                        .map_err(|panic| io::Error::other(format!("namespace job: {}", panic_text(&*panic))))
                });
                reply(outcome);
            }),
        };
        // The send fails only if the thread is gone; the reply is then dropped, which the caller sees.
        let _ = self.jobs.send(job);
    }

    /// Runs `work` on the namespace's thread and returns its result (for rtnetlink, sysctls, special
    /// sockets). Other jobs wait meanwhile, so `work` must not block.
    ///
    /// # Errors
    /// When the namespace cannot be entered, or `work` panicked.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let (sender, outcome) = tokio::sync::oneshot::channel();
        self.send(work, move |result| drop(sender.send(result)));
        outcome.await.unwrap_or_else(|_| Err(thread_ended(&self.name)))
    }

    /// Runs `work` like [`Namespace::run`], for callers outside of async code.
    ///
    /// # Errors
    /// As [`Namespace::run`].
    pub fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let (sender, outcome) = channel();
        self.send(work, move |result| drop(sender.send(result)));
        outcome.recv().unwrap_or_else(|_| Err(thread_ended(&self.name)))
    }

    /// Returns an ID that is unique while the namespace exists, which it does as long as it has a socket.
    ///
    /// # Errors
    /// As fstat(2).
    pub fn id(&self) -> io::Result<u64> {
        Ok(rustix::fs::fstat(&self.netns)?.st_ino)
    }

    /// A listening TCP socket, non-blocking. `[::]` takes IPv4 too.
    ///
    /// # Errors
    /// As bind(2) and listen(2): `AddrInUse`, `AddrNotAvailable`.
    pub async fn tcp_listener(&self, address: SocketAddr) -> io::Result<TcpListener> {
        self.listener(address, Bind::default()).await
    }

    /// Creates a listener like [`Self::tcp_listener`], with options.
    pub(crate) async fn listener(&self, address: SocketAddr, bind: Bind) -> io::Result<TcpListener> {
        self.run(move || {
            let socket = tcp_socket(address)?;
            socket.set_reuse_address(true)?;
            socket.set_reuse_port(bind.overlapping)?;
            if bind.locality == Locality::Foreign {
                set_free_bind(&socket, address)?;
            }
            if address.is_ipv6() {
                socket.set_only_v6(!address.ip().is_unspecified())?;
            }
            listen(&socket, &SockAddr::from(address))?;
            socket.set_reuse_port(false)?;
            Ok(socket.into())
        })
        .await?
    }

    /// A connected TCP stream, optionally from a given source address. Waits as long as the kernel does
    /// (about two minutes): callers bound it.
    ///
    /// # Errors
    /// As connect(2).
    pub async fn tcp_connect(&self, to: SocketAddr, from: Option<SocketAddr>) -> io::Result<TcpStream> {
        self.connect_with(to, move |socket| match from {
            Some(from) => socket.bind(&from.into()),
            None => Ok(()),
        })
        .await
    }

    /// Connects like [`Self::tcp_connect`], with the address of a client if
    /// [`Dialer::source`](crate::Dialer::source) has named one.
    ///
    /// # Errors
    /// As connect(2).
    pub async fn tcp_connect_as(&self, to: SocketAddr, client: Option<IpAddr>) -> io::Result<TcpStream> {
        self.connect_with(to, move |socket| {
            client.map_or(Ok(()), |client| bind_as(socket, client))
        })
        .await
    }

    async fn connect_with(
        &self,
        to: SocketAddr,
        prepare: impl FnOnce(&Socket) -> io::Result<()> + Send + 'static,
    ) -> io::Result<TcpStream> {
        let socket: std::net::TcpStream = self
            .run(move || {
                let socket = tcp_socket(to)?;
                prepare(&socket)?;
                set_tcp_options(&socket)?;
                io::Result::Ok(socket.into())
            })
            .await??;
        // On loopback and veth the whole handshake happens inside connect(2): let the caller's thread do
        // that.
        TcpSocket::from_std_stream(socket).connect(to).await
    }

    /// Tests whether a listener could have `address`, without accepting anything.
    pub(crate) async fn try_bind(&self, protocol: crate::Protocol, address: SocketAddr) -> io::Result<()> {
        if protocol == crate::Protocol::Udp {
            return self.udp(address, Locality::Foreign).await.map(drop);
        }
        self.run(move || {
            let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
            socket.set_reuse_address(true)?;
            set_free_bind(&socket, address)?;
            socket.bind(&address.into())
        })
        .await?
    }

    /// A bound UDP socket, non-blocking.
    ///
    /// # Errors
    /// As bind(2).
    pub async fn udp_socket(&self, bind: SocketAddr) -> io::Result<UdpSocket> {
        self.udp(bind, Locality::Assigned).await
    }

    /// Returns a non-blocking UDP socket that is connected to `to`, with the address of a client as in
    /// [`Self::tcp_connect_as`].
    ///
    /// # Errors
    /// As connect(2).
    pub async fn udp_connect_as(&self, to: SocketAddr, client: Option<IpAddr>) -> io::Result<UdpSocket> {
        self.run(move || {
            let socket = Socket::new(Domain::for_address(to), Type::DGRAM.nonblocking(), None)?;
            if let Some(client) = client {
                bind_as(&socket, client)?;
            }
            socket.connect(&to.into())?;
            Ok(socket.into())
        })
        .await?
    }

    /// Creates a socket like [`Self::udp_socket`], whose address may be foreign.
    pub(crate) async fn udp(&self, bind: SocketAddr, locality: Locality) -> io::Result<UdpSocket> {
        self.run(move || {
            let socket = Socket::new(
                Domain::for_address(bind),
                Type::DGRAM.nonblocking(),
                Some(Protocol::UDP),
            )?;
            if locality == Locality::Foreign {
                set_free_bind(&socket, bind)?;
            }
            if bind.is_ipv6() {
                // IPv4 has sockets of its own.
                socket.set_only_v6(true)?;
            }
            socket.bind(&SockAddr::from(bind))?;
            Ok(socket.into())
        })
        .await?
    }
}

impl AsFd for Namespace {
    /// The namespace's file descriptor, for `IFLA_NET_NS_FD` and the like.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.netns.as_fd()
    }
}

/// Creates a non-blocking TCP socket of the family of `address`, in the calling thread's namespace.
pub(crate) fn tcp_socket(address: SocketAddr) -> io::Result<Socket> {
    let domain = Domain::for_address(address);
    Socket::new(domain, Type::STREAM.nonblocking(), Some(Protocol::TCP))
}

/// Returns the wildcard address of the family of `ip`.
pub fn unspecified(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// Allows binding to an address that is not assigned yet (a floating one).
fn set_free_bind(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    if address.is_ipv4() {
        socket.set_freebind_v4(true)
    } else {
        socket.set_freebind_v6(true)
    }
}

/// Sets TCP_NODELAY and keepalive, as both sockets of a proxied connection need. The keepalive detects a peer
/// whose interface vanished within about two minutes. It also replaces the client's and the server's
/// keepalives, which end here: NAT on the path forgets idle connections.
pub(crate) fn set_tcp_options(socket: &Socket) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(
        &socket2::TcpKeepalive::new()
            .with_time(Duration::from_secs(60))
            .with_interval(Duration::from_secs(15))
            .with_retries(4),
    )
}

/// Binds and listens. Accepted sockets have TCP_NODELAY and keepalive, like those of
/// [`Namespace::tcp_connect`].
///
/// # Errors
/// As bind(2) and listen(2).
pub fn listen(socket: &Socket, address: &SockAddr) -> io::Result<()> {
    // Inherited by accepted sockets.
    set_tcp_options(socket)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn thread_ended(name: &str) -> io::Error {
    io::Error::other(format!("the thread of namespace {name} is gone"))
}

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("panicked")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_job_that_panics_does_not_end_the_thread() {
        let here = Namespace::current("test").unwrap();
        let error = here.run(|| -> u8 { panic!("on purpose") }).await.unwrap_err();
        assert!(error.to_string().contains("on purpose"), "{error}");
        assert_eq!(here.run(|| 7).await.unwrap(), 7);
    }

    #[tokio::test]
    async fn sockets_of_the_current_namespace_reach_each_other() {
        let here = Namespace::current("test").unwrap();
        let listener = here.tcp_listener("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let to = listener.local_addr().unwrap();
        let from = here.tcp_connect(to, None).await.unwrap();
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        let (accepted, peer) = listener.accept().await.unwrap();
        assert_eq!(peer, from.local_addr().unwrap());
        for socket in [&from, &accepted] {
            assert!(socket2::SockRef::from(socket).keepalive().unwrap());
        }
    }
}
