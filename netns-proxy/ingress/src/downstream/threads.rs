//! The threads that all servers share.
//!
//! Each thread has a single-threaded runtime and its own pool, so a request never crosses threads.

use std::{io, sync::Arc};

use tokio::runtime::Handle;
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

use super::http::{Builders, builders};
use crate::{
    BackendTls, Shared, Timeouts,
    backend::{Call, Group, Pool, StageTimeouts},
    config::MAX_HEADER_BYTES,
};

/// The state of one thread.
pub(crate) struct Worker {
    pub proxy: Arc<Shared>,
    pub pool: Pool,
    pub http: Builders,
    pub connections: TaskTracker,
}

impl Worker {
    pub fn timeouts(&self) -> &Timeouts {
        &self.proxy.config.timeouts
    }

    /// Returns a call to `group` that has no response timeout.
    pub fn call<'a>(&'a self, group: &'a Arc<Group>, tls: Option<&'a BackendTls>, http2: bool) -> Call<'a> {
        Call {
            pool: &self.pool,
            connector: &*self.proxy.connector,
            group,
            tls,
            http2: http2 || group.is_h2c(),
            spares_backend: false,
            connect_timeout: self.timeouts().connect,
            timeouts: StageTimeouts::default(),
            limit: None,
            max_head_bytes: MAX_HEADER_BYTES,
            preferred: None,
            hash: None,
            stats: None,
        }
    }
}

/// The worker threads. Dropping the value ends them, with all their tasks.
pub(super) struct Threads {
    pub workers: Arc<[(Arc<Worker>, Handle)]>,
    _stop: DropGuard,
}

impl Threads {
    pub fn start(proxy: &Arc<Shared>) -> io::Result<Self> {
        let stopped = CancellationToken::new();
        let _stop = stopped.clone().drop_guard();
        let workers = (0..proxy.config.threads.max(1)).map(|number| {
            let worker = Arc::new(Worker {
                proxy: Arc::clone(proxy),
                pool: Pool::new(proxy.config.budget, proxy.config.timeouts.backend_idle),
                http: builders(),
                connections: TaskTracker::new(),
            });
            let runtime = start_thread(number, Arc::clone(&worker), stopped.clone())?;
            Ok((worker, runtime))
        });
        Ok(Self {
            workers: workers.collect::<io::Result<_>>()?,
            _stop,
        })
    }
}

/// Starts a worker's thread, which runs until `stopped`, and returns its runtime.
fn start_thread(number: usize, worker: Arc<Worker>, stopped: CancellationToken) -> io::Result<Handle> {
    let (started, outcome) = std::sync::mpsc::channel();
    // The runtime is built on its thread because the caller, in async code, could not drop it after an error.
    let run = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            let _ = started.send(Ok(runtime.handle().clone()));
            runtime.spawn(async move { worker.pool.sweep().await });
            runtime.block_on(stopped.cancelled());
        }
        Err(error) => {
            let _ = started.send(Err(error));
        }
    };
    std::thread::Builder::new()
        .name(format!("ingress-{number}"))
        .spawn(run)?;
    outcome.recv().map_err(io::Error::other)?
}
