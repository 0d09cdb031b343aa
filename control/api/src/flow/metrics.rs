//! The `apiserver_flowcontrol_*` metrics. Exempt requests are not counted.

use std::{fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::DescriptorEncoder,
    metrics::{
        MetricType,
        counter::Counter,
        family::Family,
        histogram::{Histogram, exponential_buckets},
    },
};

use super::{config::Schema, seats::Seats};
use crate::storage::Storage;

type Labels<const N: usize> = [(&'static str, String); N];

pub(super) struct Metrics {
    dispatched: Family<Labels<2>, Counter>,
    rejected: Family<Labels<3>, Counter>,
    waited: Family<Labels<2>, Histogram, fn() -> Histogram>,
}

impl Metrics {
    pub fn register(storage: &Storage, seats: Arc<Mutex<Seats>>) -> Self {
        let histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.001, 4.0, 8));
        let metrics = Self {
            dispatched: Family::default(),
            rejected: Family::default(),
            waited: Family::new_with_constructor(histogram),
        };
        storage.register_metrics(|registry| {
            let registry = registry.sub_registry_with_prefix("apiserver_flowcontrol");
            registry.register(
                "dispatched_requests",
                "Requests that got their seats",
                metrics.dispatched.clone(),
            );
            registry.register(
                "rejected_requests",
                "Requests refused with 429",
                metrics.rejected.clone(),
            );
            registry.register(
                "request_wait_duration_seconds",
                "Time in a queue, of the requests that had to wait",
                metrics.waited.clone(),
            );
            registry.register_collector(Box::new(Gauges(seats)));
        });
        metrics
    }

    pub fn dispatched(&self, schema: &Schema) {
        self.dispatched.get_or_create(&labels(schema)).inc();
    }

    pub fn rejected(&self, schema: &Schema, reason: &str) {
        let [schema, level] = labels(schema);
        self.rejected
            .get_or_create(&[schema, level, ("reason", reason.into())])
            .inc();
    }

    pub fn waited(&self, schema: &Schema, time: Duration) {
        self.waited
            .get_or_create(&labels(schema))
            .observe(time.as_secs_f64());
    }
}

fn labels(schema: &Schema) -> Labels<2> {
    [
        ("flow_schema", schema.name.clone()),
        ("priority_level", schema.level.clone()),
    ]
}

/// Reads the levels' state when metrics are scraped.
struct Gauges(Arc<Mutex<Seats>>);

impl fmt::Debug for Gauges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gauges")
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let gauges = [
            (
                "nominal_limit_seats",
                "Seats that a priority level can always use",
            ),
            ("current_executing_seats", "Seats in use"),
            ("current_inqueue_requests", "Requests that are waiting for seats"),
        ];
        let seats = self.0.lock();
        for (at, (name, help)) in gauges.into_iter().enumerate() {
            let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (level, values) in seats.load() {
                let value = i64::try_from(values[at]).unwrap_or(i64::MAX);
                gauge
                    .encode_family(&[("priority_level", level)])?
                    .encode_gauge(&value)?;
            }
        }
        Ok(())
    }
}
