//! The `apiserver_flowcontrol_*` metrics. Exempt requests are not counted.

use std::{fmt, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use prometheus_client::{
    collector::Collector,
    encoding::DescriptorEncoder,
    metrics::{
        MetricType,
        counter::Counter,
        histogram::{Histogram, exponential_buckets},
    },
};

use super::{
    config::{Config, Schema},
    seats::Seats,
};
use crate::{series::LiveFamily, storage::Storage};

type Labels<const N: usize> = [(&'static str, String); N];

pub(super) struct Metrics {
    dispatched: LiveFamily<Labels<2>, Counter>,
    rejected: LiveFamily<Labels<3>, Counter>,
    waited: LiveFamily<Labels<2>, Histogram>,
}

impl Metrics {
    pub fn register(
        storage: &Storage,
        config: &Arc<ArcSwapOption<Config>>,
        seats: Arc<Mutex<Seats>>,
    ) -> Self {
        let histogram = || Histogram::new(exponential_buckets(0.001, 4.0, 8));
        let metrics = Self {
            dispatched: by_schema(config, Counter::default),
            rejected: by_schema(config, Counter::default),
            waited: by_schema(config, histogram),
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
            registry.register_collector(Box::new(Gauges(seats, config.clone())));
        });
        metrics
    }

    pub fn dispatched(&self, schema: &Schema) {
        self.dispatched.with(labels(schema), Counter::inc);
    }

    pub fn rejected(&self, schema: &Schema, reason: &str) {
        let [schema, level] = labels(schema);
        self.rejected
            .with([schema, level, ("reason", reason.into())], Counter::inc);
    }

    pub fn waited(&self, schema: &Schema, time: Duration) {
        self.waited
            .with(labels(schema), |series| series.observe(time.as_secs_f64()));
    }
}

/// Returns a family whose first labels are those of [`labels`], and whose series end with their FlowSchema.
fn by_schema<const N: usize, M>(
    config: &Arc<ArcSwapOption<Config>>,
    new: fn() -> M,
) -> LiveFamily<Labels<N>, M> {
    let config = config.clone();
    LiveFamily::new(new, move |labels: &Labels<N>| {
        let config = config.load();
        config
            .as_ref()
            .is_some_and(|config| config.has(&labels[0].1, &labels[1].1))
    })
}

fn labels(schema: &Schema) -> Labels<2> {
    [
        ("flow_schema", schema.name.clone()),
        ("priority_level", schema.level.clone()),
    ]
}

/// Reads the levels' state when metrics are scraped.
struct Gauges(Arc<Mutex<Seats>>, Arc<ArcSwapOption<Config>>);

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
        // A deleted level that had requests is dropped only by the next change of the configuration.
        let config = self.1.load();
        let exists = |name: &str| {
            config
                .iter()
                .flat_map(|config| &config.levels)
                .any(|level| &*level.name == name)
        };
        let seats = self.0.lock();
        for (at, (name, help)) in gauges.into_iter().enumerate() {
            let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (level, values) in seats.load().filter(|(level, _)| exists(level)) {
                let value = i64::try_from(values[at]).unwrap_or(i64::MAX);
                gauge
                    .encode_family(&[("priority_level", level)])?
                    .encode_gauge(&value)?;
            }
        }
        Ok(())
    }
}
