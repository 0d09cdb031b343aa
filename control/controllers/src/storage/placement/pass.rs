//! The plan for the volumes of one namespace. It reads the caches, and changes only its own copies.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use skiff_objects::PodFacts as _;
use skiff_protocol::volume::{SCAN, Task};
use skiff_support::chain;
use skiff_volume_plan::controller::{self, Step};

use super::{copies::Inventories, namespace_of, relatives::RelativeIndex, timers::Timers, volume::Volume};
use crate::{
    machinery::{Caches, Object, Severity},
    storage::record,
};

/// The interval at which a lasting problem is reported again, so that its event does not expire.
pub const WARNING_PERIOD: Duration = Duration::from_secs(30 * 60);

/// One planning pass over a namespace. Its methods name volumes by their index.
pub struct Pass<'a> {
    pub caches: &'a Caches,
    pub namespace: &'a str,
    pub now: Timestamp,
    pub timers: Timers,
    pub volumes: Vec<Volume>,
    pub inventories: Inventories,
    pub relatives: RelativeIndex,
    /// The index of each claim's volume, by claim name.
    pub by_claim: HashMap<String, usize>,
}

impl<'a> Pass<'a> {
    /// Reads the volumes of a namespace, whose pods are `pods`.
    pub fn new(
        caches: &'a Caches,
        namespace: &'a str,
        pods: &[Arc<Pod>],
        timers: Timers,
        now: Timestamp,
    ) -> Self {
        let mut volumes = Vec::new();
        let mut by_claim = HashMap::new();
        for stored in caches
            .volumes
            .all()
            .iter()
            .filter(|volume| record::is_ours(volume) && namespace_of(volume) == namespace)
        {
            match Volume::read(stored.clone(), caches) {
                Ok(volume) => {
                    by_claim.insert(volume.claim_name().to_owned(), volumes.len());
                    volumes.push(volume);
                }
                Err(error) => tracing::warn!(
                    volume = stored.name(),
                    error = chain(&error),
                    "volume is left alone"
                ),
            }
        }
        for pod in pods {
            for &index in pod.claim_names().filter_map(|name| by_claim.get(&*name)) {
                volumes[index].pods.push(pod.clone());
            }
        }
        let names: HashSet<_> = volumes.iter().map(|volume| volume.stored.name()).collect();
        Self {
            inventories: Inventories::read(caches, namespace, |name| names.contains(name)),
            relatives: RelativeIndex::read(&volumes),
            caches,
            namespace,
            now,
            timers: timers.next(now),
            volumes,
            by_claim,
        }
    }

    /// Runs each planning step for all volumes before the next step, because volumes that share a pod depend
    /// on each other.
    pub fn plan(&mut self) {
        let steps = [
            Self::read_settings,
            Self::forget_deleted_nodes,
            Self::read_reports,
            Self::survey,
            Self::handle_request,
            Self::recover_unused,
            Self::fail_over_if_out_of_service,
            Self::drive_handover,
            Self::place_clone,
            Self::follow_pod,
            Self::keep_standby,
            Self::order_backup,
            Self::order_verification,
            Self::clean_up,
            Self::note_spare_node,
            Self::find_relatives,
            Self::warn_of_copies,
            Self::warn_of_spared_pods,
        ];
        for step in steps {
            (0..self.volumes.len()).for_each(|index| step(self, index));
        }
    }

    fn read_settings(&mut self, index: usize) {
        let volume = &mut self.volumes[index];
        let Some(claim) = &volume.claim else { return };
        let settings = match record::settings(claim, &volume.stored, &volume.status.placement) {
            Ok(settings) => settings,
            Err(error) => {
                let message = format!("{error}; the previous settings stay");
                self.warn(index, "InvalidVolumeSetting", message);
                return;
            }
        };
        if settings.backup_schedule != volume.status.placement.settings.backup_schedule {
            volume.notes.scheduled = None;
        }
        if settings.verify_schedule != volume.status.placement.settings.verify_schedule {
            volume.notes.verify_scheduled = None;
        }
        volume.status.placement.settings = settings;
        volume.status.placement.is_retention_paused = record::is_retention_paused(claim, &volume.stored);
        // An invalid value asks for nothing.
        if let Some(Ok(scan)) = claim.annotations().get(SCAN).map(|text| text.parse()) {
            volume.status.placement.scan = Some(scan);
        }
    }

    fn read_reports(&mut self, index: usize) {
        self.note_backup(index);
        let volume = &mut self.volumes[index];
        volume.notes.limit_times(self.now);
        volume.apply_transition(self.now, |status| controller::advance(status, Step::Copy));
        let owner = volume.status.owner.clone();
        let target = volume.handover().map(|handover| handover.to.clone());
        for (node, report) in volume.status.reports.clone() {
            for (task, failure) in report.failures {
                let reason = match task {
                    Task::Fill | Task::Backup | Task::Verify if node != owner => continue,
                    Task::Handover if node != owner && Some(&node) != target.as_ref() => continue,
                    Task::Handover => "VolumeTransferFailed",
                    Task::Fill => "VolumeFillFailed",
                    Task::Standby => "StandbyFailed",
                    Task::Backup => "BackupFailed",
                    Task::Verify => "BackupVerifyFailed",
                    Task::Cleanup => "VolumeCleanupFailed",
                };
                self.warn(index, reason, format!("On node {node}: {}", failure.message));
            }
        }
    }

    /// Reports a problem when it begins, and every [`WARNING_PERIOD`] while it lasts.
    pub fn warn(&mut self, index: usize, reason: &'static str, message: String) {
        let volume = &mut self.volumes[index];
        if self.timers.is_reminder_due(
            format!("{} {reason} {message}", volume.stored.name()),
            WARNING_PERIOD,
        ) {
            volume.warnings.push((Severity::Warning, reason, message));
        }
    }

    /// Returns a volume, followed by its peers: the volumes that share a pod with it, directly or through
    /// other peers.
    pub fn with_peers(&self, index: usize) -> Vec<usize> {
        let mut found = vec![index];
        let mut next = 0;
        while let Some(&index) = found.get(next) {
            let users = self.volumes[index].pods.iter().filter(|pod| !pod.has_ended());
            for peer in users
                .flat_map(|pod| pod.claim_names())
                .filter_map(|name| self.by_claim.get(&*name))
            {
                if !found.contains(peer) && !self.volumes[*peer].is_ephemeral() {
                    found.push(*peer);
                }
            }
            next += 1;
        }
        found
    }

    /// Returns the pods of these volumes, each once.
    pub fn pods_of(&self, group: &[usize]) -> Vec<Arc<Pod>> {
        let all = group.iter().flat_map(|&index| &self.volumes[index].pods);
        all.map(|pod| (pod.name(), pod.clone()))
            .collect::<BTreeMap<_, _>>()
            .into_values()
            .collect()
    }

    /// Like [`Self::pods_of`], without the pods that have ended or are being deleted.
    pub fn live_pods(&self, group: &[usize]) -> Vec<Arc<Pod>> {
        let mut found = self.pods_of(group);
        found.retain(|pod| !pod.has_ended() && !self.caches.pods.is_deleting(pod));
        found
    }

    /// Like [`Self::live_pods`], but only the pods that are on the owner of one of the volumes.
    pub fn running_pods(&self, group: &[usize]) -> Vec<Arc<Pod>> {
        let mut found = self.live_pods(group);
        found.retain(|pod| {
            group
                .iter()
                .any(|&index| self.volumes[index].status.owner == pod.node_name())
        });
        found
    }
}
