//! The metrics of standby copies and backups, computed at each scrape of the leader.

use std::fmt;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolume;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder, metrics::MetricType};
use skiff_protocol::volume::Task;
use skiff_volume_plan::inventory::{Inventory, Sight, State};

use super::{namespace_of, volume::Volume};
use crate::{machinery::Client, storage::record};

type GaugeReader = fn(&Volume, Timestamp) -> Option<i64>;

const GAUGES: [(&str, &str, GaugeReader); 8] = [
    (
        "skiff_volume_lost",
        "Whether the files or the node of a volume are gone",
        |volume, _| {
            Some((Inventory::new(&volume.status, Sight::Records).verdict().state == State::Lost).into())
        },
    ),
    (
        "skiff_volume_disputed",
        "Whether pods and backups wait for a choice among the copies of a volume",
        |volume, _| Some(volume.status.is_disputed().into()),
    ),
    (
        "skiff_volume_backup_last_verified_timestamp_seconds",
        "Time at which a backup was last restored to scratch space and checked",
        |volume, _| Some(volume.status.placement.verified.as_ref()?.time.as_second()),
    ),
    (
        "skiff_volume_standby_complete",
        "Whether a volume that is to have a standby copy has a complete one",
        |volume, _| {
            volume.status.placement.settings.standby_millis?;
            Some(volume.status.newest_standby().is_some().into())
        },
    ),
    (
        "skiff_volume_standby_age_seconds",
        "Age of the data in the standby copy",
        |volume, now| {
            Some(
                now.duration_since(volume.status.newest_standby()?.1.time)
                    .as_secs()
                    .max(0),
            )
        },
    ),
    (
        "skiff_volume_backup_last_success_timestamp_seconds",
        "Time of the data in the latest backup",
        |volume, _| Some(volume.notes.backed_up.as_ref()?.time.as_second()),
    ),
    (
        "skiff_volume_backup_failed",
        "Whether the latest attempt at a backup failed",
        |volume, _| {
            let order = volume.status.placement.order(Task::Backup)?;
            Some(volume.failure(Task::Backup, order).is_some().into())
        },
    ),
    (
        "skiff_volume_backup_late",
        "Whether a scheduled backup has missed its deadline",
        |volume, now| Some((volume.status.placement.backup_deadline? <= now).into()),
    ),
];

/// Collects the gauges from the caches.
pub struct Gauges(pub Client);

impl fmt::Debug for Gauges {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Gauges")
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let caches = &self.0.caches;
        let now = self.0.now();
        let has_node = |volume: &PersistentVolume| caches.nodes.get("", record::owner(volume)).is_some();
        let placed = caches
            .volumes
            .all()
            .into_iter()
            .filter(|volume| record::is_placed(volume) || (record::is_ours(volume) && !has_node(volume)));
        // A volume with invalid records has no gauges. Each pass over its namespace logs it.
        let volumes: Vec<_> = placed
            .filter_map(|volume| Volume::read(volume, caches).ok())
            .filter(|volume| volume.claim.is_some())
            .collect();
        if volumes.is_empty() {
            return Ok(());
        }
        for (name, help, read) in GAUGES {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for volume in &volumes {
                if let Some(value) = read(volume, now) {
                    let labels = [
                        ("namespace", namespace_of(&volume.stored)),
                        ("persistentvolumeclaim", volume.claim_name()),
                    ];
                    family.encode_family(&labels)?.encode_gauge(&value)?;
                }
            }
        }
        Ok(())
    }
}
