//! Keeps calls that can block off the runtime's two threads, which run pod workers, probes and DNS.
//!
//! A call on a hung filesystem cannot be cancelled, and keeps its thread. So a caller either awaits
//! [`blocking`] to its end, or, if it gives up and comes back, uses a [`Lane`] or [`on_path`]: later calls
//! then wait as tasks, not as threads.

use std::{
    any::Any,
    io,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock},
    time::Duration,
};

use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
    task::{JoinError, spawn_blocking},
    time::timeout,
};

use crate::{
    Locks,
    shares::{Limiter, Limits},
};

/// The size of the blocking pool, whose threads exist only while they are used. It leaves room for several
/// hung calls of every pod.
pub const MAX_THREADS: usize = 4096;

/// Limits the calls that run at once, and so the threads and memory of a burst of pod starts.
static SLOTS: Semaphore = Semaphore::const_new(32);
/// The time after which a call gives its slot up, so that hung calls do not keep others from running.
const SLOT_TIMEOUT: Duration = Duration::from_millis(500);

/// Limits the threads of [`on_host_path`], which can outlast their pods.
static HOST_PATH_THREADS: LazyLock<Limiter> = LazyLock::new(|| Limiter::new(Limits::new(512)));
const HOST_PATH_TIMEOUT: Duration = Duration::from_secs(10);

/// The lanes of [`on_path`].
static LANES: Locks<PathBuf> = Locks::new();

/// Runs `work` on a blocking thread.
///
/// During shutdown the runtime cancels such work, and this function then never returns: an error would be
/// recorded as a failure, which the next agent would trust.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    run(work).await
}

/// Runs `work` as [`blocking`] does, whatever the type of its result.
async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    output(run_in_slot(boxed(work)).await).await
}

/// Runs `work` as [`blocking`] does, but at once. It is for long work whose caller limits how much runs.
pub async fn unlimited<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    output(spawn_blocking(boxed(work)).await).await
}

/// Work of any type. Tokio compiles about eighty functions for each type that it spawns.
type Work = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;
type Joined = Result<Box<dyn Any + Send>, JoinError>;

fn boxed<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Work {
    Box::new(|| Box::new(work()))
}

async fn run_in_slot(work: Work) -> Joined {
    let slot = SLOTS.acquire().await;
    let mut task = spawn_blocking(work);
    let quick = timeout(SLOT_TIMEOUT, &mut task).await;
    drop(slot);
    match quick {
        Ok(joined) => joined,
        Err(_) => task.await,
    }
}

async fn output<T: 'static>(joined: Joined) -> T {
    match joined {
        Ok(done) => *done.downcast().expect("the work returns a T"),
        Err(error) if error.is_cancelled() => std::future::pending().await,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Runs blocking calls one at a time, in the order of their arrival.
#[derive(Clone, Debug, Default)]
pub struct Lane(Arc<tokio::sync::Mutex<()>>);

impl Lane {
    /// Runs `work` on a blocking thread once all earlier work has ended, including work whose caller was
    /// cancelled.
    pub async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let turn = Arc::clone(&self.0).lock_owned().await;
        run(move || {
            let _turn = turn;
            work()
        })
        .await
    }

    fn for_path(path: &Path) -> Self {
        Self(LANES.mutex(path.to_owned()))
    }
}

/// Runs `work` in the [`Lane`] of `path`.
pub async fn on_path<T: Send + 'static>(path: &Path, work: impl FnOnce() -> T + Send + 'static) -> T {
    Lane::for_path(path).run(work).await
}

/// The error for a filesystem that has not responded in time.
#[derive(Debug, thiserror::Error)]
#[error("the filesystem of {0:?} has not responded for {HOST_PATH_TIMEOUT:?}")]
pub struct Unresponsive(PathBuf);

/// Runs `work` like [`on_path`] but with a timeout, for a path that a user has named. `work` may go on after
/// its pod is gone, so it must not touch the pod's directories. Its thread counts against `namespace`, which
/// is empty for the node's own work.
pub async fn on_host_path<T: Send + 'static>(
    namespace: &str,
    path: &Path,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Unresponsive> {
    let done = timeout(HOST_PATH_TIMEOUT, async {
        let turn = Lane::for_path(path).0.lock_owned().await;
        let thread = HOST_PATH_THREADS.acquire(namespace).await;
        run(move || {
            let _held = (turn, thread);
            work()
        })
        .await
    });
    done.await.map_err(|_| Unresponsive(path.to_owned()))
}

/// Runs `work` in synchronous code, after handing this thread's other tasks to another thread. The calling
/// task does block.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        atomic::{AtomicUsize, Ordering},
        mpsc,
    };

    use futures::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    /// Starts work that hangs until the result is dropped.
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn hang(path: PathBuf) -> (mpsc::Sender<()>, tokio::task::JoinHandle<()>) {
        let (release, released) = mpsc::channel();
        let (started, has_started) = oneshot::channel();
        let work = move || {
            started.send(()).unwrap();
            let _ = released.recv();
        };
        let caller = tokio::spawn(async move { on_path(&path, work).await });
        has_started.await.unwrap();
        (release, caller)
    }

    #[tokio::test]
    async fn work_waits_for_earlier_work_on_its_path_although_that_was_cancelled() {
        static RUNS: AtomicUsize = AtomicUsize::new(0);
        let path = Path::new("/cancelled");
        let (release, caller) = hang(path.into()).await;
        caller.abort();
        assert!(caller.await.is_err());
        let count = || RUNS.fetch_add(1, Ordering::Relaxed);
        for _ in 0..100 {
            assert!(on_path(path, count).now_or_never().is_none());
        }
        drop(release);
        assert_eq!(on_path(path, count).await, 0, "no retry has had a thread");
    }

    #[tokio::test]
    async fn more_hung_calls_than_slots_do_not_stop_other_work() {
        let hung = (0..40).map(|number| hang(format!("/hung/{number}").into()));
        let _hung = futures::future::join_all(hung).await;
        assert_eq!(blocking(|| Ok(7)).await.unwrap(), 7);
    }
}
