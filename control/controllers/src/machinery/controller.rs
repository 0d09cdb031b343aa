//! The [`Controller`] trait, and the supervision that keeps one controller's panic from the others.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt as _;

use super::Worker;

/// Pause before a controller that panicked outside a reconcile runs again.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// A control loop on the leader. Its constructor registers its cache listeners; `registration.rs` lists all of them.
pub trait Controller: Send + Sync + 'static {
    /// Works until the future is dropped. Starts once the shared caches are synced, and again after a panic, so it must not
    /// rely on having seen earlier events. Most controllers only call [`Worker::process`].
    fn run(&self, worker: &Worker) -> impl Future<Output = ()> + Send;
}

/// Runs a controller, and restarts it alone when it panics.
pub async fn supervise(controller: impl Controller, worker: Worker) {
    while AssertUnwindSafe(controller.run(&worker))
        .catch_unwind()
        .await
        .is_err()
    {
        tracing::error!(controller = worker.name(), "controller panicked; restarting it");
        tokio::time::sleep(RESTART_DELAY).await;
    }
}
