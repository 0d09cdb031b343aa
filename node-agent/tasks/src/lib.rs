//! The node agent's tasks and threads.
//!
//! Each part of the agent spawns its long-running tasks into the one [`Tasks`], and the agent waits in
//! [`Tasks::essential_ended`]. Calls that can block go through [`offload`].

pub mod offload;

use std::{future::poll_fn, sync::Arc};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    task::{AbortHandle, JoinSet},
};
use tokio_util::sync::CancellationToken;

/// The tasks that last as long as the agent. Cheap to clone.
///
/// A task of one pod, volume or connection belongs to that pod, volume or connection instead.
#[derive(Clone, Debug, Default)]
pub struct Tasks {
    /// An essential task returns its name.
    set: Arc<Mutex<JoinSet<Option<&'static str>>>>,
    spawned: Arc<Notify>,
    stop: CancellationToken,
}

impl Tasks {
    /// Spawns a task that may return.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        self.add(async {
            task.await;
            None
        })
    }

    /// Spawns a task that may return, and that [`Self::stop`] cancels.
    pub fn spawn_until_stop(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.stop.clone().run_until_cancelled_owned(task);
        self.add(async { task.await.and(None) });
    }

    /// Spawns a task that the agent cannot work without. It goes on after [`Self::stop`], because pods need it to terminate.
    pub fn spawn_essential(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.add(async move {
            task.await;
            Some(name)
        });
    }

    /// Spawns a task that the agent cannot work without, and that [`Self::stop`] cancels.
    pub fn spawn_essential_until_stop(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let task = self.stop.clone().run_until_cancelled_owned(task);
        self.add(async move { task.await.map(|()| name) });
    }

    fn add(&self, task: impl Future<Output = Option<&'static str>> + Send + 'static) -> AbortHandle {
        let handle = self.set.lock().spawn(task);
        self.spawned.notify_one();
        handle
    }

    /// Cancels the tasks that publish this node's state: its lease, status, endpoints and announcements.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Returns the token that [`Self::stop`] cancels, for a task that has to clean up.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.child_token()
    }

    /// Waits until an essential task returns, and gives its name. Cancel-safe; only one caller may wait at a time.
    ///
    /// # Panics
    /// With the panic of any task.
    pub async fn essential_ended(&self) -> &'static str {
        loop {
            match poll_fn(|cx| self.set.lock().poll_join_next(cx)).await {
                Some(Ok(Some(name))) => return name,
                Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Some(_) => {}
                None => self.spawned.notified().await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, time::Duration};

    use tokio::{sync::oneshot, time::timeout};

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

    #[tokio::test(start_paused = true)]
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
