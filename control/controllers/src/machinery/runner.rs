//! Runs a reconcile function over a queue.

use std::{fmt::Display, panic::AssertUnwindSafe, time::Duration};

use futures::{FutureExt as _, StreamExt, stream::FuturesUnordered};
use skiff_support::chain;
use tokio::time::{Instant, MissedTickBehavior};
use tracing::Instrument as _;

use super::{Error, Metrics, Queue, metrics::QueueMetrics, queue::QueueKey};

/// The result of a reconcile: the delay after which to run again without a change, or the error.
pub type Outcome = Result<Option<Duration>, Error>;

/// The interval at which all keys are reconciled, even if no event was missed.
pub(super) const RESYNC: Duration = Duration::from_secs(10 * 60);

/// Runs the reconciles of one controller.
pub struct Worker {
    name: &'static str,
    metrics: QueueMetrics,
}

impl Worker {
    /// The worker of the controller with this name.
    pub fn new(name: &'static str, metrics: &Metrics) -> Self {
        Self {
            name,
            metrics: metrics.for_controller(name),
        }
    }

    /// Reconciles the keys of `queue`, never one key twice at once. The keys that `all` returns are added at
    /// the start and on a slow timer.
    ///
    /// Up to `parallel` keys run at a time. Unless that is 1, namespaces with no running key get
    /// [further workers](skiff_tasks::shares::Limits).
    pub async fn process<K, Fut>(
        &self,
        queue: &Queue<K>,
        parallel: usize,
        all: impl Fn() -> Vec<K>,
        reconcile: impl Fn(K) -> Fut,
    ) where
        K: QueueKey + Display,
        Fut: Future<Output = Outcome>,
    {
        queue.attach(parallel, &self.metrics);
        let mut running = FuturesUnordered::new();
        let mut resync = tokio::time::interval(RESYNC);
        resync.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(()) = running.next(), if !running.is_empty() => {}
                key = queue.next() => {
                    let span = tracing::info_span!("reconcile", controller = self.name, %key);
                    let run = reconcile(key.clone());
                    running.push(self.reconcile(queue, key, run).instrument(span));
                }
                _ = resync.tick() => all().into_iter().for_each(|key| queue.add(key)),
            }
        }
    }

    /// Reconciles one key, and returns it to the queue. A panic counts as a failure of this key alone.
    async fn reconcile<K: QueueKey>(&self, queue: &Queue<K>, key: K, run: impl Future<Output = Outcome>) {
        let started = Instant::now();
        let outcome = AssertUnwindSafe(run).catch_unwind().await;
        let elapsed = started.elapsed();
        self.metrics.worked.observe(elapsed.as_secs_f64());
        let error = match outcome {
            Ok(Ok(again)) => {
                tracing::trace!(?elapsed, depth = queue.depth(), "reconciled");
                queue.done(key, again);
                return;
            }
            Ok(Err(error)) => Some(error),
            Err(_) => None,
        };
        self.metrics.retries.inc();
        let failures = queue.failed(key);
        match error {
            None => self.report_panic(),
            // Conflicts are normal among concurrent writers; only a series of them is worth a warning.
            Some(error) if (error.is_conflict() || matches!(error, Error::Wait(_))) && failures < 5 => {
                tracing::debug!(error = chain(&error), "will retry");
            }
            // The object is about to be deleted with its namespace, which ends the retries.
            Some(error) if error.is_namespace_terminating() => {
                tracing::debug!(error = chain(&error), "namespace is terminating");
            }
            Some(error) => tracing::warn!(error = chain(&error), failures, "reconcile failed"),
        }
    }

    pub(super) fn report_panic(&self) {
        self.metrics.panics.inc();
        tracing::error!(controller = self.name, "controller panicked and will retry");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;
    use crate::machinery::Key;

    #[tokio::test(start_paused = true)]
    async fn no_flood_of_hanging_reconciles_delays_the_keys_of_another_namespace() {
        for seed in 0..20 {
            let mut random = StdRng::seed_from_u64(seed);
            let parallel = random.random_range(2..40);
            let red = random.random_range(40..2000);
            let blue = random.random_range(1..50);
            let keys = |namespace, count| {
                (0..count).map(move |number: usize| Key::new(namespace, number.to_string()))
            };
            let all = || keys("red", red).chain(keys("blue", blue)).collect();
            let hanging = &AtomicUsize::new(0);
            let done = &AtomicUsize::new(0);
            let reconcile = |key: Key| async move {
                if key.namespace == "red" {
                    hanging.fetch_add(1, Ordering::Relaxed);
                    std::future::pending::<()>().await;
                }
                done.fetch_add(1, Ordering::Relaxed);
                Ok(None)
            };
            let worker = Worker::new("test", &Metrics::default());
            let queue = Queue::default();
            let process = worker.process(&queue, parallel, all, reconcile);
            let _ = tokio::time::timeout(Duration::from_millis(1), process).await;
            let counts = [hanging, done].map(|count| count.load(Ordering::Relaxed));
            assert_eq!(counts, [parallel, blue], "seed {seed}");
        }
    }
}
