//! The threads that serve listeners.
//!
//! Each thread has a single-threaded runtime and its own pool, so a request never crosses threads. The first thread
//! also accepts, and gives each connection to the thread that has the fewest.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use hyper_util::{rt::TokioExecutor, server::conn::auto::Builder};
use skiff_netns_proxy::{
    accept::{SpareDescriptor, accept_all},
    budget::Holder,
    relay::abort,
};
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Handle,
};
use tokio_rustls::TlsAcceptor;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};
use tracing::debug;

use crate::{Shared, Timeouts, admission::PER_CONNECTION, client, pool::Pool, socket, tls};

/// A bound, listening socket.
#[derive(Debug)]
pub struct Listener {
    /// The socket.
    pub socket: std::net::TcpListener,
    /// Whether clients speak TLS.
    pub tls: bool,
}

/// The state of one thread.
pub(crate) struct Worker {
    pub proxy: Arc<Shared>,
    pub pool: Pool,
    pub http: Builder<TokioExecutor>,
    pub draining: CancellationToken,
    connections: TaskTracker,
}

impl Worker {
    pub fn timeouts(&self) -> &Timeouts {
        &self.proxy.config.timeouts
    }
}

/// Running listeners. Dropping it closes them and all connections without a drain.
#[must_use = "dropping a Server stops it"]
pub struct Server {
    workers: Arc<[(Arc<Worker>, Handle)]>,
    draining: CancellationToken,
    acceptors: TaskTracker,
    threads: TaskTracker,
    stop_threads: DropGuard,
}

impl Server {
    pub(crate) fn start(proxy: &Arc<Shared>, listeners: Vec<Listener>) -> io::Result<Self> {
        let (draining, stopped) = (CancellationToken::new(), CancellationToken::new());
        let stop_threads = stopped.clone().drop_guard();
        let threads = TaskTracker::new();
        let count = if listeners.is_empty() {
            0
        } else {
            proxy.config.threads.max(1)
        };
        let workers = (0..count).map(|number| {
            let worker = Arc::new(Worker {
                proxy: Arc::clone(proxy),
                pool: Pool::new(proxy.config.budget),
                http: client::http_builder(),
                // Connections poll this often; a child token has a lock of its own.
                draining: draining.child_token(),
                connections: TaskTracker::new(),
            });
            let runtime = start_thread(number, Arc::clone(&worker), stopped.clone(), &threads)?;
            Ok((worker, runtime))
        });
        let server = Self {
            workers: workers.collect::<io::Result<_>>()?,
            draining,
            acceptors: TaskTracker::new(),
            threads,
            stop_threads,
        };
        let needs_tls = listeners.iter().any(|listener| listener.tls);
        let acceptor = needs_tls
            .then(|| tls::acceptor(Arc::clone(&proxy.router)))
            .transpose()?;
        for Listener { socket, tls } in listeners {
            server.accept(socket, acceptor.clone().filter(|_| tls))?;
        }
        Ok(server)
    }

    fn accept(&self, listener: std::net::TcpListener, tls: Option<TlsAcceptor>) -> io::Result<()> {
        let (first, runtime) = &self.workers[0];
        let _entered = runtime.enter();
        listener.set_nonblocking(true)?;
        socket::configure(&listener)?;
        let listener = TcpListener::from_std(listener)?;
        let (first, workers) = (Arc::clone(first), Arc::clone(&self.workers));
        self.acceptors.spawn(async move {
            let reserve = SpareDescriptor::default();
            let serve = |stream, remote| dispatch(&workers, stream, remote, tls.clone());
            let accepting = accept_all(listener, &reserve, || first.proxy.shed.add(), serve);
            first.draining.run_until_cancelled(accepting).await;
        });
        Ok(())
    }

    /// Closes the listeners and idle connections, gives open requests up to `grace` to finish, and ends the threads.
    /// Accepting stops at the call; the listeners are closed but not shut down, since others may hold them too.
    pub fn stop(self, grace: Duration) -> impl Future<Output = ()> {
        self.draining.cancel();
        self.drain(grace)
    }

    async fn drain(self, grace: Duration) {
        self.acceptors.close();
        self.acceptors.wait().await;
        let drained = async {
            for (worker, _) in &*self.workers {
                worker.connections.close();
                worker.connections.wait().await;
            }
        };
        if tokio::time::timeout(grace, drained).await.is_err() {
            debug!("closing connections that outlasted the drain");
        }
        drop(self.stop_threads);
        self.threads.close();
        self.threads.wait().await;
    }
}

/// Starts a worker's thread, which runs until `stopped`, and returns its runtime.
fn start_thread(
    number: usize,
    worker: Arc<Worker>,
    stopped: CancellationToken,
    threads: &TaskTracker,
) -> io::Result<Handle> {
    let (started, outcome) = std::sync::mpsc::channel();
    let running = threads.token();
    // The runtime is built on its thread because the caller, in async code, could not drop it after an error.
    let run = move || {
        let _running = running;
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let _ = started.send(Ok(runtime.handle().clone()));
                runtime.spawn(async move { worker.pool.sweep(worker.timeouts().backend_idle).await });
                runtime.block_on(stopped.cancelled());
            }
            Err(error) => drop(started.send(Err(error))),
        }
    };
    std::thread::Builder::new()
        .name(format!("ingress-{number}"))
        .spawn(run)?;
    outcome.recv().map_err(io::Error::other)?
}

/// Hands a connection that the first worker accepted to the least loaded one, or resets it if its client is over budget.
fn dispatch(
    workers: &[(Arc<Worker>, Handle)],
    stream: TcpStream,
    remote: SocketAddr,
    tls: Option<TlsAcceptor>,
) {
    let least = (0..workers.len()).min_by_key(|index| workers[*index].0.connections.len());
    let index = least.unwrap_or(0);
    let (worker, runtime) = &workers[index];
    let Ok(permit) = worker
        .proxy
        .admission
        .admit(Holder::outside(remote.ip()), PER_CONNECTION)
    else {
        worker.proxy.shed.add();
        return abort(&stream);
    };
    let (worker, tracked) = (Arc::clone(worker), worker.connections.token());
    runtime.spawn(async move {
        let registered_here = match index {
            0 => Ok(stream),
            _ => stream.into_std().and_then(TcpStream::from_std),
        };
        match registered_here {
            Ok(stream) => client::serve(worker, stream, remote, tls, tracked, permit).await,
            Err(error) => debug!(%remote, %error, "cannot move a connection to its thread"),
        }
    });
}
