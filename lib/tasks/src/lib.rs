//! The supervised tasks and threads of the agent and the server.
//!
//! Each part of a process spawns its long-running tasks into a [`Tasks`], and the process waits in
//! [`Tasks::essential_ended`] or [`Tasks::failure`]. Calls that can block go through [`offload`]. [`shares`]
//! divides slots, queues and caches among tenants. [`retention`] lets a benchmark shorten what is kept of the
//! past.

mod locks;
pub mod offload;
pub mod retention;
pub mod shares;
mod token_bucket;

use std::{future::poll_fn, io, os::fd::OwnedFd, sync::Arc, thread};

use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    io::{Interest, unix::AsyncFd},
    sync::{Notify, oneshot},
    task::{AbortHandle, JoinError, JoinSet},
};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument as _, Span};

pub use self::{locks::Locks, token_bucket::TokenBucket};

/// Registers a descriptor with the runtime, so that a task can wait until it is readable.
///
/// # Errors
/// As epoll_ctl(2).
#[expect(
    deprecated,
    reason = "its successor is unsafe for types that may close early; OwnedFd does not"
)]
pub fn watch_readable(fd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, Interest::READABLE)
}

/// The reason why a process must not go on with its tasks.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// An essential task returned, or an essential thread returned or panicked.
    #[error("the essential task {0:?} has ended")]
    Ended(&'static str),
    /// A task panicked, whether it is essential or not.
    #[error(transparent)]
    Panicked(JoinError),
}

/// The tasks that last as long as the process. Cheap to clone.
///
/// A task of one pod, volume or connection belongs to that pod, volume or connection instead.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    /// The running tasks. An essential task returns its name, and any other returns `None`.
    set: Arc<Mutex<JoinSet<Option<&'static str>>>>,
    spawned: Arc<Notify>,
    stop: CancellationToken,
}

/// Returns the span of an essential task. It has no parent, because the task outlives its caller's work.
fn span(name: &'static str) -> Span {
    tracing::info_span!(parent: None, "task", name)
}

impl Tasks {
    /// Spawns a task that may return.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.add(task.boxed(), None, None)
    }

    /// Spawns a task that may return, and that [`Self::stop`] cancels.
    pub fn spawn_until_stop(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.add(task.boxed(), None, Some(self.stop.clone()));
    }

    /// Spawns a task that the process cannot work without. The task goes on after [`Self::stop`]: pods may
    /// need it to terminate, or it cleans up by itself.
    pub fn spawn_essential(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.add(task.boxed(), Some(name), None);
    }

    /// Spawns a task that the process cannot work without, and that [`Self::stop`] cancels.
    pub fn spawn_essential_until_stop(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.add(task.boxed(), Some(name), Some(self.stop.clone()));
    }

    /// Starts a thread that the process cannot work without. [`Self::stop`] stops watching it, and nothing
    /// waits for it.
    ///
    /// # Errors
    /// The thread cannot be created.
    #[expect(clippy::disallowed_methods, reason = "this is the wrapper")]
    pub fn spawn_essential_thread(
        &self,
        name: &'static str,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let (alive, ended) = oneshot::channel::<()>();
        thread::Builder::new().name(name.into()).spawn(move || {
            let _alive = alive;
            span(name).in_scope(work);
        })?;
        self.spawn_essential_until_stop(name, async {
            // The thread has ended, whether it returned or panicked.
            let _ = ended.await;
        });
        Ok(())
    }

    /// Spawns a task, which is essential if it has a name. It comes in a box, because tokio compiles about
    /// 160 functions for each type of future that it spawns.
    fn add(
        &self,
        task: BoxFuture<'static, ()>,
        name: Option<&'static str>,
        stop: Option<CancellationToken>,
    ) -> AbortHandle {
        let task = task.instrument(name.map_or_else(Span::none, span));
        let handle = self.set.lock().spawn(async move {
            match stop {
                Some(stop) => stop.run_until_cancelled_owned(task).await?,
                None => task.await,
            }
            name
        });
        self.spawned.notify_one();
        handle
    }

    /// Cancels the tasks that run until the stop. In the agent, these tasks publish the node's lease, status,
    /// endpoints and announcements.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Returns the token that [`Self::stop`] cancels, for a task that has to clean up.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.child_token()
    }

    /// Waits until an essential task returns, and gives its name. Cancel-safe; only one caller may wait at a
    /// time.
    ///
    /// # Panics
    /// Resumes the panic of any task.
    pub async fn essential_ended(&self) -> &'static str {
        match self.failure().await {
            Failure::Ended(name) => name,
            Failure::Panicked(error) => std::panic::resume_unwind(error.into_panic()),
        }
    }

    /// Waits until an essential task returns or any task panics. Cancel-safe; only one caller may wait at a
    /// time.
    pub async fn failure(&self) -> Failure {
        loop {
            match self.join_next().await {
                Some(Ok(Some(name))) => return Failure::Ended(name),
                Some(Err(error)) if error.is_panic() => return Failure::Panicked(error),
                Some(_) => {}
                None => self.spawned.notified().await,
            }
        }
    }

    /// Waits until all tasks have ended, after [`Self::stop`]. No caller may wait for a [`Self::failure`]
    /// meanwhile.
    pub async fn join(&self) {
        while self.join_next().await.is_some() {}
    }

    async fn join_next(&self) -> Option<Result<Option<&'static str>, JoinError>> {
        poll_fn(|cx| self.set.lock().poll_join_next(cx)).await
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, time::Duration};

    use tokio::time::timeout;

    use super::*;

    async fn ended(tasks: &Tasks) -> Option<&'static str> {
        timeout(Duration::from_secs(60), tasks.essential_ended())
            .await
            .ok()
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_return_of_an_essential_task_is_reported() {
        let tasks = Tasks::default();
        tasks.spawn(async {});
        tasks.spawn(pending()).abort();
        tasks.spawn_until_stop(async {});
        tasks.spawn_essential_until_stop("cancelled", pending());
        let (finish, finished) = oneshot::channel::<()>();
        tasks.spawn_essential("essential", async { drop(finished.await) });
        tasks.stop();
        assert_eq!(ended(&tasks).await, None);

        finish.send(()).expect("the task outlives the stop");
        assert_eq!(ended(&tasks).await, Some("essential"));
    }

    #[tokio::test]
    async fn a_panic_of_any_task_and_the_end_of_a_thread_are_failures() {
        let tasks = Tasks::default();
        tasks.spawn_until_stop(async { panic!("on purpose") });
        assert!(tasks.failure().await.to_string().contains("on purpose"));
        for work in [|| (), || panic!("on purpose")] {
            tasks.spawn_essential_thread("thread", work).unwrap();
            assert!(matches!(tasks.failure().await, Failure::Ended("thread")));
        }

        let (_release, released) = std::sync::mpsc::channel::<()>();
        let hang = move || released.recv().unwrap_or_default();
        tasks.spawn_essential_thread("hung", hang).unwrap();
        tasks.stop();
        tasks.join().await;
    }

    #[tokio::test(start_paused = true)]
    #[expect(
        clippy::disallowed_methods,
        reason = "a test needs no supervision of its tasks"
    )]
    async fn a_task_that_is_spawned_during_the_wait_is_seen() {
        for is_empty in [true, false] {
            let tasks = Tasks::default();
            if !is_empty {
                tasks.spawn(pending());
            }
            let late = tasks.clone();
            tokio::spawn(async move { late.spawn_essential_until_stop("late", async {}) });
            let began = tokio::time::Instant::now();
            assert_eq!(ended(&tasks).await, Some("late"));
            assert_eq!(began.elapsed(), Duration::ZERO);
        }
    }
}
