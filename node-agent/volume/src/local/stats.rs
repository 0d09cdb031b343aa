//! The latest usage of each provisioned volume, as metrics with the kubelet's names.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;

use super::{StoreError, Usage, Volume};

/// One measurement.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The metrics' labels, which name the claim.
    labels: String,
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

fn labels(namespace: &str, claim: &str) -> String {
    format!("namespace={namespace:?},persistentvolumeclaim={claim:?}")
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

    /// Renders the samples in Prometheus text format.
    pub fn metrics(&self) -> String {
        let samples = self.samples.lock();
        let gauge = |name: &str, value: fn(&Sample) -> u64| {
            let line = |sample: &Sample| {
                format!(
                    "kubelet_volume_stats_{name}{{{}}} {}\n",
                    sample.labels,
                    value(sample)
                )
            };
            let lines: String = samples.values().map(line).collect();
            format!("# TYPE kubelet_volume_stats_{name} gauge\n{lines}")
        };
        [
            gauge("used_bytes", |sample| sample.usage.bytes),
            gauge("capacity_bytes", |sample| sample.capacity),
            gauge("available_bytes", |sample| sample.available),
            gauge("inodes_used", |sample| sample.usage.inodes),
        ]
        .concat()
    }
}
