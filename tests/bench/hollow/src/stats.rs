//! Counters over all nodes, and the latency of their single-object calls.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde_json::{Value, json};

/// Errors that are printed; later ones are only counted.
const PRINTED_ERRORS: i64 = 10;

/// A counter or gauge.
#[derive(Default)]
pub struct Counter(AtomicI64);

impl Counter {
    /// Adds `amount`, and returns the previous value.
    pub fn add(&self, amount: i64) -> i64 {
        self.0.fetch_add(amount, Ordering::Relaxed)
    }

    fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The numbers that a benchmark reads.
#[derive(Default)]
pub struct Stats {
    pub registered_nodes: Counter,
    /// Nodes that have also listed everything they watch.
    pub ready_nodes: Counter,
    /// Pods that are bound to a node, and not deleted yet.
    pub pods: Counter,
    /// Those whose status was reported as Running.
    pub running_pods: Counter,
    /// Lists that were repeated because a watch had expired.
    pub relists: Counter,
    errors: Counter,
    /// Bytes of lists and events on the wire, by the name of the watch.
    watch_bytes: Mutex<BTreeMap<&'static str, Arc<AtomicUsize>>>,
    latencies_us: Mutex<Vec<u32>>,
}

impl Stats {
    /// Counts a failed request.
    pub fn error(&self, path: &str, error: &anyhow::Error) {
        if self.errors.add(1) < PRINTED_ERRORS {
            eprintln!("skiff-hollow: {path}: {error:#}");
        }
    }

    /// Returns the counter of the bytes that a watch receives.
    pub fn received(&self, watch: &'static str) -> Arc<AtomicUsize> {
        Arc::clone(self.watch_bytes.lock().entry(watch).or_default())
    }

    /// Records the duration of a single-object call.
    pub fn called(&self, latency: Duration) {
        self.latencies_us
            .lock()
            .push(latency.as_micros().try_into().unwrap_or(u32::MAX));
    }

    /// Returns the 99th percentile of the latencies since the last call, in milliseconds.
    pub fn take_p99_ms(&self) -> Option<f64> {
        let mut latencies = std::mem::take(&mut *self.latencies_us.lock());
        let calls = latencies.len();
        (calls > 0).then(|| f64::from(*latencies.select_nth_unstable(calls * 99 / 100).1) / 1e3)
    }

    /// Returns the counters.
    pub fn report(&self) -> Value {
        let counters = self.watch_bytes.lock();
        let watch_bytes: BTreeMap<_, _> = counters
            .iter()
            .map(|(name, bytes)| (name, bytes.load(Ordering::Relaxed)))
            .collect();
        json!({
            "registered_nodes": self.registered_nodes.get(),
            "ready_nodes": self.ready_nodes.get(),
            "pods": self.pods.get(),
            "running_pods": self.running_pods.get(),
            "relists": self.relists.get(),
            "errors": self.errors.get(),
            "watch_bytes": watch_bytes,
        })
    }
}
