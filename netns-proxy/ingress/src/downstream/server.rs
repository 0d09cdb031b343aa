//! Accepts connections on the first thread, and gives each to the thread that has the fewest.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use skiff_netns_proxy::{
    accept::{SpareDescriptor, accept_all},
    relay::abort,
};
use skiff_socket::budget::Holder;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Handle,
};
use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};
use tracing::debug;

use super::{Worker, admission::PER_CONNECTION, connection, threads::Threads};
use crate::{Shared, keepalive};

/// The state that all servers of a proxy share.
#[derive(Default)]
pub(crate) struct Servers {
    threads: Mutex<Weak<Threads>>,
    /// Keeps the threads alive after [`Self::detach`].
    detached: Mutex<Option<Arc<Threads>>>,
    pub(super) draining: CancellationToken,
    /// Mirrors `draining`, so that every response can check it without a lock.
    is_draining: AtomicBool,
    /// Tracks the acceptors and connections of all servers.
    open: TaskTracker,
}

impl Servers {
    pub fn detach(&self) {
        *self.detached.lock() = self.threads.lock().upgrade();
    }

    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Relaxed)
    }

    pub async fn drain(&self) {
        self.is_draining.store(true, Relaxed);
        self.draining.cancel();
        self.open.close();
        self.open.wait().await;
        self.detached.lock().take();
    }
}

/// The signals from a server to its acceptors and connections.
#[derive(Default)]
pub(super) struct Signals {
    /// Asks the connections to close when they are idle.
    pub stopping: CancellationToken,
    /// Closes the connections at once.
    pub cut: CancellationToken,
    /// Tracks the server's acceptors and connections.
    open: TaskTracker,
}

/// Counts a connection for its thread, its server and the proxy.
pub(super) struct Membership {
    pub signals: Arc<Signals>,
    _tokens: [TaskTrackerToken; 3],
}

/// Running listeners. Dropping it closes them and all their connections, unless the proxy is
/// [detached](crate::Proxy::detach).
#[must_use = "dropping a Server stops it"]
pub struct Server {
    proxy: Arc<Shared>,
    threads: Arc<Threads>,
    signals: Arc<Signals>,
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.proxy.servers.detached.lock().is_none() {
            self.signals.stopping.cancel();
            self.signals.cut.cancel();
        }
    }
}

impl Server {
    pub(crate) fn start(proxy: &Arc<Shared>, listeners: Vec<std::net::TcpListener>) -> io::Result<Self> {
        let threads = {
            let mut shared = proxy.servers.threads.lock();
            let threads = match shared.upgrade() {
                Some(threads) => threads,
                None => Arc::new(Threads::start(proxy)?),
            };
            *shared = Arc::downgrade(&threads);
            threads
        };
        let server = Self {
            proxy: Arc::clone(proxy),
            threads,
            signals: Arc::default(),
        };
        for listener in listeners {
            server.accept(listener)?;
        }
        Ok(server)
    }

    fn accept(&self, listener: std::net::TcpListener) -> io::Result<()> {
        let _entered = self.threads.workers[0].1.enter();
        listener.set_nonblocking(true)?;
        keepalive::configure(&listener)?;
        let listener = TcpListener::from_std(listener)?;
        let proxy = Arc::clone(&self.proxy);
        let workers = Arc::clone(&self.threads.workers);
        let signals = Arc::clone(&self.signals);
        self.signals
            .open
            .spawn(self.proxy.servers.open.track_future(async move {
                let reserve = SpareDescriptor::default();
                let serve = |stream, remote| dispatch(&workers, &signals, stream, remote);
                tokio::select! {
                    biased;
                    () = signals.stopping.cancelled() => {}
                    () = proxy.servers.draining.cancelled() => {}
                    () = accept_all(listener, &reserve, || proxy.shed.add(), serve) => {}
                }
            }));
        Ok(())
    }

    /// Closes the listeners and idle connections, and gives open requests up to `grace` to finish.
    /// Accepting stops at the call; the listeners are closed but not shut down, since others may hold them
    /// too.
    pub fn stop(self, grace: Duration) -> impl Future<Output = ()> {
        self.signals.stopping.cancel();
        self.signals.open.close();
        async move {
            if tokio::time::timeout(grace, self.signals.open.wait())
                .await
                .is_err()
            {
                debug!("closing connections that outlasted the drain");
                self.signals.cut.cancel();
                self.signals.open.wait().await;
            }
            drop(self);
        }
    }
}

/// Hands a connection that the first worker accepted to the least loaded one, or resets it if its client is
/// over budget.
fn dispatch(
    workers: &[(Arc<Worker>, Handle)],
    signals: &Arc<Signals>,
    stream: TcpStream,
    remote: SocketAddr,
) {
    let least = (0..workers.len()).min_by_key(|index| workers[*index].0.connections.len());
    let index = least.unwrap_or(0);
    let (worker, runtime) = &workers[index];
    if worker.proxy.connector.is_forged(remote.ip()) {
        abort(&stream);
        return;
    }
    let holder = Holder::outside(remote.ip());
    let Ok(permit) = worker.proxy.admission.admit(holder, PER_CONNECTION) else {
        worker.proxy.shed.add();
        abort(&stream);
        return;
    };
    let membership = Membership {
        signals: Arc::clone(signals),
        _tokens: [&worker.connections, &signals.open, &worker.proxy.servers.open].map(TaskTracker::token),
    };
    let worker = Arc::clone(worker);
    runtime.spawn(async move {
        let registered_here = match index {
            0 => Ok(stream),
            _ => stream.into_std().and_then(TcpStream::from_std),
        };
        match registered_here {
            Ok(stream) => connection::serve(worker, stream, remote, membership, permit).await,
            Err(error) => debug!(%remote, %error, "cannot move a connection to its thread"),
        }
    });
}
