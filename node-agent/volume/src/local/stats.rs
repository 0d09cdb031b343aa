//! The latest usage of each provisioned volume, as metrics with the kubelet's names.

use std::{collections::BTreeMap, fmt};

use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, metrics::MetricType};

use super::{StoreError, Usage, Volume};

type Labels = [(&'static str, String); 2];

/// One measurement.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The metrics' labels, which name the claim.
    labels: Labels,
    /// The space that the files take.
    pub usage: Usage,
    /// The claim's size in bytes.
    pub capacity: u64,
    /// Bytes left of the capacity, or on the disk if that is less.
    pub available: u64,
}

impl Sample {
    /// Measures a volume. Blocks.
    pub(crate) fn take(volume: &Volume, claim: &ObjectReference, capacity: u64) -> Result<Self, StoreError> {
        let (usage, path) = (volume.usage()?, volume.path());
        let disk =
            rustix::fs::statvfs(&path).map_err(|errno| StoreError::io("measure", &path)(errno.into()))?;
        let [namespace, name] =
            [&claim.namespace, &claim.name].map(|text| text.as_deref().unwrap_or_default());
        Ok(Self {
            labels: labels(namespace, name),
            usage,
            capacity,
            available: capacity
                .saturating_sub(usage.bytes)
                .min(disk.f_bavail * disk.f_frsize),
        })
    }

    pub(crate) fn is_over_capacity(&self) -> bool {
        self.usage.bytes > self.capacity
    }
}

fn labels(namespace: &str, claim: &str) -> Labels {
    [
        ("namespace", namespace.to_owned()),
        ("persistentvolumeclaim", claim.to_owned()),
    ]
}

/// The samples by volume name.
#[derive(Debug, Default)]
pub struct Stats {
    samples: Mutex<BTreeMap<String, Sample>>,
    measuring: tokio::sync::Mutex<()>,
}

impl Stats {
    /// Waits until no other volume is being measured, so that measurements occupy one blocking thread at most.
    pub(crate) async fn turn(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.measuring.lock().await
    }

    pub(crate) fn set(&self, volume: &str, sample: Option<Sample>) {
        let mut samples = self.samples.lock();
        samples.remove(volume);
        samples.extend(sample.map(|sample| (volume.to_owned(), sample)));
    }

    /// Returns the latest sample of the volume that is bound to a claim.
    pub fn of_claim(&self, namespace: &str, name: &str) -> Option<Sample> {
        let labels = labels(namespace, name);
        self.samples
            .lock()
            .values()
            .find(|sample| sample.labels == labels)
            .cloned()
    }

    /// Returns a copy of the samples, for one scrape.
    pub fn metrics(&self) -> impl Collector + use<> {
        Gauges(self.samples.lock().values().cloned().collect())
    }
}

#[derive(Debug)]
struct Gauges(Vec<Sample>);

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut gauge = |name: &str, help: &str, value: fn(&Sample) -> u64| {
            let name = format!("kubelet_volume_stats_{name}");
            let mut metric = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
            self.0
                .iter()
                .try_for_each(|sample| metric.encode_family(&sample.labels)?.encode_gauge(&value(sample)))
        };
        gauge("used_bytes", "Bytes in use.", |sample| sample.usage.bytes)?;
        gauge("capacity_bytes", "Size of the claim.", |sample| sample.capacity)?;
        gauge("available_bytes", "Bytes left.", |sample| sample.available)?;
        gauge("inodes_used", "Inodes in use.", |sample| sample.usage.inodes)
    }
}
