//! Runs a reconcile function over a queue.

use std::{fmt::Display, hash::Hash, panic::AssertUnwindSafe, time::Duration};

use futures::{FutureExt as _, StreamExt, stream::FuturesUnordered};
use skiff_error_chain::chain;
use tokio::time::{Instant, MissedTickBehavior};
use tracing::Instrument as _;

use super::{Error, Metrics, Queue, metrics::QueueMetrics};

/// The result of a reconcile: the delay after which to run again without a change, or the error.
pub type Outcome = Result<Option<Duration>, Error>;

/// The interval at which all keys are reconciled, even if no event was missed.
const RESYNC: Duration = Duration::from_secs(10 * 60);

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
            metrics: metrics.of(name),
        }
    }

    /// Reconciles the keys of `queue`, up to `parallel` at a time and never one key twice at once. The keys that `all` returns are
    /// added at the start and on a slow timer.
    pub async fn process<K, Fut>(
        &self,
        queue: &Queue<K>,
        parallel: usize,
        all: impl Fn() -> Vec<K>,
        reconcile: impl Fn(K) -> Fut,
    ) where
        K: Clone + Eq + Hash + Display,
        Fut: Future<Output = Outcome>,
    {
        queue.attach(&self.metrics);
        let mut running = FuturesUnordered::new();
        let mut resync = tokio::time::interval(RESYNC);
        resync.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(()) = running.next(), if !running.is_empty() => {}
                key = queue.next(), if running.len() < parallel => {
                    let span = tracing::info_span!("reconcile", controller = self.name, %key);
                    let run = reconcile(key.clone());
                    running.push(self.reconcile(queue, key, run).instrument(span));
                }
                _ = resync.tick() => all().into_iter().for_each(|key| queue.add(key)),
            }
        }
    }

    /// Reconciles one key, and returns it to the queue. A panic counts as a failure of this key alone.
    async fn reconcile<K: Clone + Eq + Hash>(
        &self,
        queue: &Queue<K>,
        key: K,
        run: impl Future<Output = Outcome>,
    ) {
        let started = Instant::now();
        let outcome = AssertUnwindSafe(run).catch_unwind().await;
        let elapsed = started.elapsed();
        self.metrics.worked.observe(elapsed.as_secs_f64());
        let error = match outcome {
            Ok(Ok(again)) => {
                tracing::trace!(?elapsed, depth = queue.depth(), "reconciled");
                return queue.done(key, again);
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
