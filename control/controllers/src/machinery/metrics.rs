//! Work queue metrics, under the names that kube-controller-manager uses.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, EncodeMetric as _},
    metrics::{
        MetricType,
        counter::{ConstCounter, Counter},
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::Registry,
};
use skiff_protocol::events::DROPPED_HELP;
use skiff_tasks::shares::Losses;

type Name = [(&'static str, &'static str); 1];
type Durations = Family<Name, Histogram, fn() -> Histogram>;

/// The metrics of all controllers. They outlive a leadership term; clones share their values.
#[derive(Clone, Debug)]
pub struct Metrics {
    depth: Family<Name, Gauge>,
    adds: Family<Name, Counter>,
    retries: Family<Name, Counter>,
    waited: Durations,
    worked: Durations,
    panics: Family<Name, Counter>,
    dropped_events: DroppedEvents,
    exported: MetricsExporter,
}

/// The collector of the Events that the controllers and the scheduler have dropped.
#[derive(Clone, Debug, Default)]
struct DroppedEvents(Arc<Losses>);

impl Collector for DroppedEvents {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let help = format!("{DROPPED_HELP}.");
        let mut family =
            encoder.encode_descriptor("skiff_events_dropped", &help, None, MetricType::Counter)?;
        for (reason, count) in self.0.counts() {
            ConstCounter::new(count).encode(family.encode_family(&[("reason", reason)])?)?;
        }
        Ok(())
    }
}

/// The collector of [`Metrics::export`].
#[derive(Clone, Debug, Default)]
struct MetricsExporter(Arc<Mutex<Option<Weak<dyn Collector>>>>);

impl Collector for MetricsExporter {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let collector = self.0.lock().as_ref().and_then(Weak::upgrade);
        collector.map_or(Ok(()), |collector| collector.encode(encoder))
    }
}

/// The metrics of one controller.
#[derive(Clone)]
pub struct QueueMetrics {
    pub(super) depth: Gauge,
    pub(super) adds: Counter,
    pub(super) retries: Counter,
    pub(super) waited: Histogram,
    pub(super) worked: Histogram,
    pub(super) panics: Counter,
}

impl Default for Metrics {
    fn default() -> Self {
        let durations =
            || Durations::new_with_constructor(|| Histogram::new(exponential_buckets(1e-4, 10.0, 7)));
        Self {
            depth: Family::default(),
            adds: Family::default(),
            retries: Family::default(),
            waited: durations(),
            worked: durations(),
            panics: Family::default(),
            dropped_events: DroppedEvents::default(),
            exported: MetricsExporter::default(),
        }
    }
}

impl Metrics {
    /// Adds them to a Prometheus registry.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "workqueue_depth",
            "Keys that wait for a reconcile",
            self.depth.clone(),
        );
        registry.register("workqueue_adds", "Keys that were queued", self.adds.clone());
        registry.register(
            "workqueue_retries",
            "Reconciles that failed and will be retried",
            self.retries.clone(),
        );
        registry.register(
            "workqueue_queue_duration_seconds",
            "Time from queueing a key to its reconcile",
            self.waited.clone(),
        );
        registry.register(
            "workqueue_work_duration_seconds",
            "Duration of a reconcile",
            self.worked.clone(),
        );
        registry.register(
            "skiff_controller_panics",
            "Panics that a controller recovered from",
            self.panics.clone(),
        );
        registry.register_collector(Box::new(self.dropped_events.clone()));
        registry.register_collector(Box::new(self.exported.clone()));
    }

    /// Returns the counts of dropped Events, for the recorder of a leadership term.
    pub(crate) fn dropped_events(&self) -> Arc<Losses> {
        self.dropped_events.0.clone()
    }

    /// Serves a collector, in place of any other, until the result is dropped. A former leader thus reports
    /// no stale values.
    pub(crate) fn export(&self, collector: Arc<dyn Collector>) -> Arc<dyn Collector> {
        *self.exported.0.lock() = Some(Arc::downgrade(&collector));
        collector
    }

    pub(super) fn for_controller(&self, controller: &'static str) -> QueueMetrics {
        let name = [("name", controller)];
        QueueMetrics {
            depth: self.depth.get_or_create_owned(&name),
            adds: self.adds.get_or_create_owned(&name),
            retries: self.retries.get_or_create_owned(&name),
            waited: self.waited.get_or_create_owned(&name),
            worked: self.worked.get_or_create_owned(&name),
            panics: self.panics.get_or_create_owned(&name),
        }
    }
}
