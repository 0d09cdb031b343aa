//! The part that this process plays in a graceful restart, and the runtime that carries its traffic.
//!
//! ```text
//! old process:  Serving ──► Retired ───────────────────► Draining ──► exit
//!                              │ sockets        ▲ loaded    │ stopped
//! new process:                 └──► Loading ────┘           └──► Serving
//! ```
//! Both processes have the same [`sockets`], and one at a time reads them. The phase is global, like the
//! signal that changes it. A process that never changes it is [`Phase::Serving`], and uses the caller's
//! runtime.

pub mod sockets;

use std::sync::{LazyLock, OnceLock};

use futures::FutureExt as _;
use tokio::{runtime::Handle, sync::watch, task::JoinHandle};

/// A stage in the life of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The process's predecessor still serves.
    Loading,
    /// The process serves, and follows the cluster.
    Serving,
    /// The process serves with its last configuration until a successor has loaded.
    Retired,
    /// The process only carries the connections that it has.
    Draining,
}

static PHASE: LazyLock<watch::Sender<Phase>> = LazyLock::new(|| watch::Sender::new(Phase::Serving));
static LOADING: LazyLock<watch::Sender<Vec<&'static str>>> = LazyLock::new(watch::Sender::default);
static RUNTIME: OnceLock<Handle> = OnceLock::new();

/// Returns the current phase.
pub fn phase() -> Phase {
    *PHASE.borrow()
}

/// Enters a phase.
pub fn enter(phase: Phase) {
    PHASE.send_replace(phase);
}

/// Waits until the process is in this phase or a later one.
pub async fn reached(phase: Phase) {
    let _ = PHASE.subscribe().wait_for(|now| *now >= phase).await;
}

/// Sets the result of [`runtime`]. Only the first call counts.
pub fn set_runtime(runtime: Handle) {
    let _ = RUNTIME.set(runtime);
}

/// Returns the runtime for the tasks and sockets that carry traffic. The other runtime of a process ends when
/// it retires.
pub fn runtime() -> Handle {
    RUNTIME.get().cloned().unwrap_or_else(Handle::current)
}

/// Calls `register`, whose tokio sockets then belong to [`runtime`].
pub fn in_runtime<T>(register: impl FnOnce() -> T) -> T {
    let runtime = runtime();
    let _entered = runtime.enter();
    register()
}

/// A guard that keeps the predecessor serving until the guard is dropped.
#[derive(Debug)]
#[must_use = "dropping it reports that the part has loaded"]
pub struct Loading(&'static str);

/// Records that `part` cannot serve its clients until the returned guard is dropped.
pub fn loading(part: &'static str) -> Loading {
    LOADING.send_modify(|parts| parts.push(part));
    Loading(part)
}

impl Drop for Loading {
    fn drop(&mut self) {
        LOADING.send_modify(|parts| {
            if let Some(index) = parts.iter().position(|part| *part == self.0) {
                parts.swap_remove(index);
            }
        });
    }
}

/// Subscribes to the names of the parts that are [`loading`].
pub fn loading_parts() -> watch::Receiver<Vec<&'static str>> {
    LOADING.subscribe()
}

/// A task on [`runtime`]. Dropping it cancels the task, unless the process has retired, which drops the
/// owners of most tasks.
#[derive(Debug)]
#[must_use = "dropping a Task cancels it"]
pub struct Task(JoinHandle<()>);

impl Task {
    /// Starts `work` at once.
    pub fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(runtime().spawn(work.boxed()))
    }

    /// Runs `work`, which reads one of the shared [`sockets`], while it is this process's turn.
    pub fn serve(work: impl Future<Output = ()> + Send + 'static) -> Self {
        Self::spawn(async {
            reached(Phase::Serving).await;
            tokio::select! {
                biased;
                () = reached(Phase::Draining) => {}
                () = work => {}
            }
        })
    }

    /// Cancels the task, and waits until it has dropped what it holds.
    pub async fn cancel(mut self) {
        self.0.abort();
        let _ = (&mut self.0).await;
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        if phase() < Phase::Retired {
            self.0.abort();
        }
    }
}

/// Wraps a task of the caller's runtime. The task ends with that runtime.
impl From<JoinHandle<()>> for Task {
    fn from(task: JoinHandle<()>) -> Self {
        Self(task)
    }
}
