//! The [`Controller`] trait, and the supervision that keeps one controller's panic from the others.

use std::{panic::AssertUnwindSafe, time::Duration};

use futures::FutureExt as _;

use super::{Metrics, Worker};

/// Pause before a controller that panicked outside a reconcile runs again.
const RESTART_DELAY: Duration = Duration::from_secs(5);

/// A control loop on the leader. Its constructor registers its cache listeners; `registration.rs` lists all
/// of them.
pub trait Controller: Send + Sync + 'static {
    /// Works until the future is dropped. Starts once the shared caches are synced, and again after a panic,
    /// so it must not rely on having seen earlier events. Most controllers only call [`Worker::process`].
    fn run(&self, worker: &Worker) -> impl Future<Output = ()> + Send;
}

/// Runs a controller, and restarts it alone when it panics.
pub async fn supervise(controller: impl Controller, worker: Worker) {
    run_again_after_panic(&worker, || controller.run(&worker)).await;
}

/// Runs a loop that is not a registered controller, and restarts, logs and counts it as one when it panics.
/// Such a loop reads what tenants write, so its panic must not end the API server, without which nobody could
/// delete the object that causes it.
pub async fn supervise_loop<F: Future<Output = ()>>(
    name: &'static str,
    metrics: Metrics,
    run: impl Fn() -> F,
) {
    run_again_after_panic(&Worker::new(name, &metrics), run).await;
}

async fn run_again_after_panic<F: Future<Output = ()>>(worker: &Worker, run: impl Fn() -> F) {
    while AssertUnwindSafe(run()).catch_unwind().await.is_err() {
        worker.report_panic();
        tokio::time::sleep(RESTART_DELAY).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use parking_lot::Mutex;
    use prometheus_client::registry::Registry;

    use super::*;
    use crate::machinery::{Metrics, Queue};

    /// Panics in its first listing of keys, and in the first reconcile of the key `bad`.
    #[derive(Default)]
    struct Faulty {
        queue: Queue<&'static str>,
        listings: AtomicUsize,
        bad_runs: AtomicUsize,
        done: Arc<Mutex<Vec<&'static str>>>,
    }

    impl Controller for Faulty {
        async fn run(&self, worker: &Worker) {
            let all = || {
                assert!(self.listings.fetch_add(1, Ordering::Relaxed) > 0);
                vec!["bad", "good"]
            };
            let reconcile = |key| async move {
                assert!(key != "bad" || self.bad_runs.fetch_add(1, Ordering::Relaxed) > 0);
                self.done.lock().push(key);
                Ok(None)
            };
            worker.process(&self.queue, 1, all, reconcile).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_delays_only_its_own_key_or_controller_and_is_counted() {
        let controller = Faulty::default();
        let metrics = Metrics::default();
        let done = controller.done.clone();
        let running = supervise(controller, Worker::new("faulty", &metrics));
        tokio::time::timeout(2 * RESTART_DELAY, running)
            .await
            .unwrap_err();
        assert_eq!(*done.lock(), ["good", "bad"]);
        let mut registry = Registry::default();
        let mut text = String::new();
        metrics.register(&mut registry);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in [
            r#"skiff_controller_panics_total{name="faulty"} 2"#,
            r#"workqueue_adds_total{name="faulty"} 3"#,
            r#"workqueue_retries_total{name="faulty"} 1"#,
            r#"workqueue_work_duration_seconds_count{name="faulty"} 3"#,
            r#"workqueue_depth{name="faulty"} 0"#,
        ] {
            assert!(
                text.lines().any(|found| found == line),
                "{line} is missing in\n{text}"
            );
        }
    }
}
