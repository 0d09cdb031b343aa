//! The latest usage of each provisioned or CSI volume, as metrics with the kubelet's names.

use std::{collections::BTreeMap, fmt};

use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, metrics::MetricType};
use skiff_tasks::shares::{Limiter, Limits, Permit};

use super::{StoreError, Usage, Volume};

/// The limits on concurrent measurements. Each occupies a blocking thread until it has walked all files.
const MEASUREMENTS: Limits = Limits {
    total: 2,
    per_tenant: 1,
};

type Labels = [(&'static str, String); 2];

/// One measurement.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The metrics' labels, which name the claim; `None` for an inline volume.
    labels: Option<Labels>,
    /// The space that the files take.
    pub usage: Usage,
    /// The claim's size in bytes.
    pub capacity: u64,
    /// Bytes left of the capacity, or on the disk if that is less.
    pub available: u64,
    /// The total and the free inodes. Only CSI volumes have inodes of their own.
    pub inodes: Option<(u64, u64)>,
}

impl Sample {
    /// Measures a volume. Blocks.
    pub(crate) fn take(volume: &Volume, claim: &ObjectReference, capacity: u64) -> Result<Self, StoreError> {
        let usage = volume.usage()?;
        let path = volume.path();
        let disk =
            rustix::fs::statvfs(&path).map_err(|errno| StoreError::io("measure", &path)(errno.into()))?;
        let [namespace, name] =
            [&claim.namespace, &claim.name].map(|text| text.as_deref().unwrap_or_default());
        Ok(Self {
            labels: Some(labels(namespace, name)),
            inodes: None,
            usage,
            capacity,
            available: capacity
                .saturating_sub(usage.bytes)
                .min(disk.f_bavail * disk.f_frsize),
        })
    }

    /// Converts the measurement of a CSI driver.
    pub(crate) fn reported(
        namespace: &str,
        claim: Option<&str>,
        bytes: skiff_csi::Usage,
        inodes: skiff_csi::Usage,
    ) -> Self {
        let amount = |value: i64| u64::try_from(value).unwrap_or_default();
        Self {
            labels: claim.map(|claim| labels(namespace, claim)),
            usage: Usage {
                bytes: amount(bytes.used),
                inodes: amount(inodes.used),
            },
            capacity: amount(bytes.total),
            available: amount(bytes.available),
            inodes: Some((amount(inodes.total), amount(inodes.available))),
        }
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

/// The samples by the name of a provisioned volume, or for CSI by `<pod UID>/<name in the pod>`.
#[derive(Debug)]
pub struct Stats {
    samples: Mutex<BTreeMap<String, Sample>>,
    measuring: Limiter,
}

impl Default for Stats {
    fn default() -> Self {
        Self {
            samples: Mutex::default(),
            measuring: Limiter::new(MEASUREMENTS),
        }
    }
}

impl Stats {
    /// Waits until a volume of this namespace may be measured.
    pub(crate) async fn permit(&self, namespace: &str) -> Permit {
        self.measuring.acquire(namespace).await
    }

    pub(crate) fn set(&self, volume: &str, sample: Option<Sample>) {
        let mut samples = self.samples.lock();
        match sample {
            Some(sample) => samples.insert(volume.to_owned(), sample),
            None => samples.remove(volume),
        };
    }

    pub(crate) fn set_for_pod(&self, pod_uid: &str, volume: &str, sample: Sample) {
        let mut samples = self.samples.lock();
        // The new sample also replaces the older ones of other pods with the same claim.
        let shared = samples
            .values_mut()
            .filter(|old| old.labels.is_some() && old.labels == sample.labels);
        shared.for_each(|old| old.clone_from(&sample));
        samples.insert(format!("{pod_uid}/{volume}"), sample);
    }

    pub(crate) fn forget_pod(&self, pod_uid: &str) {
        let prefix = format!("{pod_uid}/");
        self.samples.lock().retain(|key, _| !key.starts_with(&prefix));
    }

    /// Returns the latest sample of a pod's inline CSI volume.
    pub fn for_inline(&self, pod_uid: &str, volume: &str) -> Option<Sample> {
        self.samples.lock().get(&format!("{pod_uid}/{volume}")).cloned()
    }

    /// Returns the latest sample of the volume that is bound to a claim.
    pub fn for_claim(&self, namespace: &str, name: &str) -> Option<Sample> {
        let labels = Some(labels(namespace, name));
        self.samples
            .lock()
            .values()
            .find(|sample| sample.labels == labels)
            .cloned()
    }

    /// Returns a copy of the samples, for one scrape.
    pub fn metrics(&self) -> impl Collector + use<> {
        let by_claim = |sample: &Sample| Some((sample.labels.clone()?, sample.clone()));
        Gauges(self.samples.lock().values().filter_map(by_claim).collect())
    }
}

#[derive(Debug)]
struct Gauges(BTreeMap<Labels, Sample>);

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut gauge = |name: &str, help: &str, value: fn(&Sample) -> Option<u64>| {
            let name = format!("kubelet_volume_stats_{name}");
            let mut metric = encoder.encode_descriptor(&name, help, None, MetricType::Gauge)?;
            let mut values = self
                .0
                .iter()
                .filter_map(|(labels, sample)| Some((labels, value(sample)?)));
            values.try_for_each(|(labels, value)| metric.encode_family(labels)?.encode_gauge(&value))
        };
        gauge("used_bytes", "Bytes in use.", |one| Some(one.usage.bytes))?;
        gauge("capacity_bytes", "Size of the claim.", |one| Some(one.capacity))?;
        gauge("available_bytes", "Bytes left.", |one| Some(one.available))?;
        gauge("inodes", "Inodes in total.", |one| Some(one.inodes?.0))?;
        gauge("inodes_free", "Inodes left.", |one| Some(one.inodes?.1))?;
        gauge("inodes_used", "Inodes in use.", |one| Some(one.usage.inodes))
    }
}
