//! CPU and memory history. The metrics API has only current values, so the dashboard samples them.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use serde_json::Value;

use super::{Cache, Feed};
use crate::object::Object as _;

pub const SAMPLE_SECONDS: i64 = 5;
pub const HISTORY_SECONDS: i64 = 15 * 60;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// Unix seconds.
    pub time: i64,
    pub cores: f64,
    pub bytes: f64,
}

#[derive(Clone, Default)]
struct Series {
    labels: Value,
    samples: VecDeque<Sample>,
}

/// The history of nodes or pods by `namespace/name`. Deleted ones stay until their samples expire.
#[derive(Clone, Default)]
pub struct Usage {
    series: HashMap<String, Series>,
    latest: i64,
}

impl Usage {
    fn record(&mut self, time: i64, metrics: &[Value]) {
        self.latest = time;
        for item in metrics {
            // A node has one usage, a pod has one per container.
            let parts = || item.items("containers").iter().chain([item]);
            let series = self.series.entry(item.key()).or_default();
            series.labels = item.at("metadata.labels").clone();
            series.samples.retain(|sample| sample.time < time);
            series.samples.push_back(Sample {
                time,
                cores: parts().map(|part| part.quantity("usage.cpu")).sum(),
                bytes: parts().map(|part| part.quantity("usage.memory")).sum(),
            });
        }
        self.series.retain(|_, series| {
            series
                .samples
                .retain(|sample| sample.time >= time - HISTORY_SECONDS);
            !series.samples.is_empty()
        });
    }

    /// Returns the object's sample from the latest poll.
    pub fn current(&self, object: &Value) -> Option<Sample> {
        let last = self.series.get(&object.key())?.samples.back()?;
        Some(*last).filter(|sample| sample.time == self.latest)
    }

    /// Returns the time of the latest poll, in Unix seconds.
    pub fn latest(&self) -> i64 {
        self.latest
    }

    /// Sums the series that `wanted` accepts by key and labels, oldest sample first.
    pub fn total(&self, wanted: impl Fn(&str, &Value) -> bool) -> Vec<Sample> {
        let mut sums = BTreeMap::<i64, Sample>::new();
        let series = self
            .series
            .iter()
            .filter(|(key, series)| wanted(key, &series.labels));
        for sample in series.flat_map(|(_, series)| &series.samples) {
            let sum = sums.entry(sample.time).or_default();
            sum.time = sample.time;
            sum.cores += sample.cores;
            sum.bytes += sample.bytes;
        }
        sums.into_values().collect()
    }
}

pub(super) async fn run(cache: Cache, path: String, feed: Arc<Feed<Usage>>) {
    loop {
        let list = cache.cluster.api.get(&path).await;
        let now = Timestamp::now().as_second();
        {
            let mut history = cache.history.lock();
            history.retain(|_, usage| usage.latest >= now - HISTORY_SECONDS);
            let usage = history.entry(path.clone()).or_default();
            // After a failed poll, no sample is current.
            usage.record(now, list.as_ref().map_or(&[], |list| list.items("items")));
            if list.is_ok() || !usage.series.is_empty() {
                feed.update(|data| data.clone_from(usage));
            }
        }
        if let Err(failure) = list {
            feed.fail(failure);
        }
        tokio::time::sleep(Duration::from_secs(SAMPLE_SECONDS.unsigned_abs())).await;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_deleted_pod_counts_in_the_history_until_it_expires() {
        let container = json!({"usage": {"cpu": "250000000n", "memory": "1Ki"}});
        let pods =
            ["a", "b"].map(|name| json!({"metadata": {"name": name}, "containers": [container, container]}));
        let totals = |usage: &Usage| -> Vec<_> {
            usage
                .total(|_, _| true)
                .iter()
                .map(|s| (s.cores, s.bytes))
                .collect()
        };
        let mut usage = Usage::default();
        usage.record(0, &pods);
        usage.record(5, &pods[..1]);
        assert_eq!(totals(&usage), [(1.0, 4096.0), (0.5, 2048.0)]);
        assert_eq!(usage.current(&pods[1]), None);
        usage.record(HISTORY_SECONDS + 1, &pods[..1]);
        assert_eq!(usage.series.len(), 1);
    }
}
