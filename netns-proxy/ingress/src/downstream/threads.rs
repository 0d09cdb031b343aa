//! The threads that all servers share.
//!
//! Each thread has its own runtime and pool, so a request never crosses threads. The runtime is tokio's
//! multi-threaded one with a single worker, because only that runs a woken task next. A message then passes
//! between the tasks of the client and the backend while it is still in the CPU's cache.

use std::{io, panic::resume_unwind, sync::Arc, thread};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::task::TaskTracker;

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
    runtimes: Vec<Runtime>,
}

impl Threads {
    pub fn start(proxy: &Arc<Shared>) -> io::Result<Self> {
        // The value exists from the start, so that it ends the earlier runtimes after an error.
        let mut threads = Self {
            workers: Arc::new([]),
            runtimes: Vec::new(),
        };
        for number in 0..proxy.config.threads.max(1) {
            threads.runtimes.push(start_runtime(number)?);
        }
        let start_worker = |runtime: &Runtime| {
            let worker = Arc::new(Worker {
                proxy: Arc::clone(proxy),
                pool: Pool::new(proxy.config.budget, proxy.config.timeouts.backend_idle),
                http: builders(),
                connections: TaskTracker::new(),
            });
            let swept = Arc::clone(&worker);
            runtime.spawn(async move { swept.pool.sweep().await });
            (worker, runtime.handle().clone())
        };
        threads.workers = threads.runtimes.iter().map(start_worker).collect();
        Ok(threads)
    }
}

fn start_runtime(number: usize) -> io::Result<Runtime> {
    let build = || {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(1).thread_name(format!("ingress-{number}"));
        builder.enable_all().build()
    };
    // If tokio cannot start the worker, it drops the runtime, which would panic in the caller's async code.
    thread::scope(|scope| {
        let building = thread::Builder::new().spawn_scoped(scope, build)?;
        building.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

impl Drop for Threads {
    fn drop(&mut self) {
        // Dropping a runtime would wait for its thread, which async code may not do.
        for runtime in self.runtimes.drain(..) {
            runtime.shutdown_background();
        }
    }
}
