//! Keeps the placement of provisioned volumes: moves, standby copies, failover, recovery and backup orders.
//!
//! A key is a namespace, because pods and clones tie its volumes together. [`Pass::plan`] decides; this file
//! writes. Each volume gets at most one write in a pass, conditional on the version that was read, and its
//! pods are stopped only after that.
//!
//! `skiff-volume-plan` has the rules for a single volume. This module's own terms:
//! - A *pass* is one reconcile of a namespace.
//! - *Peers* are volumes that share a pod, and a *group* is the set of volumes that move together.
//! - A *setback* is a handover that failed, and a *survey* is the wait for the nodes' reports after a
//!   restore.

mod backups;
mod cleanup;
mod copies;
mod follow;
mod gauges;
mod moves;
mod nodes;
mod obstacle;
mod pass;
mod recovery;
mod relatives;
mod requests;
mod standby;
#[cfg(test)]
mod tests;
mod timers;
mod users;
mod volume;

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;
use k8s_openapi::api::{
    core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, PodStatus},
    policy::v1::PodDisruptionBudget,
};
use parking_lot::Mutex;
use skiff_objects::PodFacts as _;
use skiff_protocol::volume::{
    Orphan, REQUEST, RETENTION_PAUSED, Relative, SCAN, SETTING_KEYS, STATUS, SURVEY, awaits_confirmation,
    encode,
};
use skiff_resources::local_volume::{DRAIN_FINALIZER, NODE_LABEL};

use self::{
    pass::Pass,
    timers::Timers,
    users::Removal,
    volume::{Event, Volume},
};
use super::{record, volume::matching};
use crate::{
    DeleteOptions,
    machinery::{
        self, Caches, Client, Error, Key, Metrics, Object, Outcome, Queue, Worker, client::api_error, listen,
        pods, resource_of,
    },
};

/// The pause after an eviction that a budget has refused.
const EVICTION_RETRY: Duration = Duration::from_secs(1);

pub struct Controller {
    client: Client,
    queue: Arc<Queue<Key>>,
    timers: Mutex<HashMap<Key, Timers>>,
    metrics: Metrics,
}

impl machinery::Controller for Controller {
    async fn run(&self, worker: &Worker) {
        let _exported = self.metrics.export(Arc::new(gauges::Gauges(self.client.clone())));
        worker
            .process(
                &self.queue,
                8,
                || all_keys(&self.client.caches),
                |key| self.reconcile(key),
            )
            .await;
    }
}

/// Returns the namespace of a volume's claim; empty if it has none.
fn namespace_of(volume: &PersistentVolume) -> &str {
    matching::claim_ref(volume)
        .and_then(|claim| claim.namespace.as_deref())
        .unwrap_or_default()
}

fn volume_key(volume: &PersistentVolume) -> Option<Key> {
    let is_retained = record::is_ours(volume) && matching::is_released(volume) && !record::is_due(volume);
    (record::is_placed(volume) || volume.annotations().contains_key(SURVEY) || is_retained)
        .then(|| Key::new("", namespace_of(volume)))
}

/// Returns the key of a volume without a placement whose claim shows, or should show, that its node is not
/// ready.
fn stranded_key(caches: &Caches, volume: &PersistentVolume) -> Option<Key> {
    if nodes::readiness(caches, record::owner(volume)) != Some(true) {
        return Some(Key::new("", namespace_of(volume)));
    }
    claim_key(&*caches.claims.get_key(&matching::claim_key(volume)?)?)
}

/// Whether another volume, or a directory that the cluster does not know, has had the claim's name of this
/// volume.
fn has_predecessors(caches: &Caches, volume: &PersistentVolume) -> bool {
    let Some(key) = matching::claim_key(volume) else {
        return false;
    };
    let claim = key.to_string();
    let has_orphan = |node: &Arc<Node>| {
        record::inventory(node)
            .filter_map(Orphan::parse)
            .any(|it| it.claim == claim)
    };
    let volumes = caches.volumes.all();
    let mut released = volumes.iter().filter(|other| matching::is_released(other));
    released.any(|other| matching::claim_key(other).as_ref() == Some(&key))
        || caches.nodes.all().iter().any(has_orphan)
}

fn claim_key(claim: &PersistentVolumeClaim) -> Option<Key> {
    let is_concerned = SETTING_KEYS
        .iter()
        .chain(&[REQUEST, STATUS, SCAN, RETENTION_PAUSED])
        .any(|key| claim.annotations().contains_key(*key));
    is_concerned.then(|| Key::new("", claim.namespace()))
}

fn pod_key(caches: &Caches, pod: &Pod) -> Option<Key> {
    let by_claim = matching::claim_keys(pod)
        .iter()
        .find_map(|key| claim_key(&*caches.claims.get_key(key)?));
    by_claim.or_else(|| {
        pod.has_finalizer(DRAIN_FINALIZER)
            .then(|| Key::new("", pod.namespace()))
    })
}

fn all_keys(caches: &Caches) -> Vec<Key> {
    keys_with_inventories(caches, caches.nodes.all().iter().map(Arc::as_ref))
}

/// Returns the keys of all placed volumes, of those whose node is not ready, and of those that the
/// inventories of `nodes` name.
fn keys_with_inventories<'a>(caches: &Caches, nodes: impl Iterator<Item = &'a Node>) -> Vec<Key> {
    let provisioned = caches
        .volumes
        .labelled("", |labels| labels.contains_key(NODE_LABEL));
    let mut keys: Vec<_> = provisioned
        .iter()
        .filter_map(|volume| volume_key(volume).or_else(|| stranded_key(caches, volume)))
        .collect();
    for node in nodes {
        let orphans = record::inventory(node).filter_map(Orphan::parse);
        keys.extend(orphans.filter_map(|orphan| Some(Key::new("", orphan.claim.split_once('/')?.0))));
        let named = record::inventory(node).filter_map(|name| caches.volumes.get("", name));
        keys.extend(named.map(|volume| Key::new("", namespace_of(&volume))));
    }
    keys
}

impl Controller {
    /// Registers the listeners, which queue nothing for volumes that use no placement feature.
    pub fn new(client: Client, metrics: Metrics) -> Self {
        let queue = Arc::new(Queue::default());
        let caches = &client.caches;
        listen::related::<PersistentVolume>(caches, &queue, |caches, old, new| {
            // A new volume may have earlier ones of its claim's name.
            let created =
                new.filter(|new| old.is_none() && record::is_ours(new) && has_predecessors(caches, new));
            let created = created.map(|new| Key::new("", namespace_of(new)));
            old.into_iter()
                .chain(new)
                .filter_map(volume_key)
                .chain(created)
                .collect()
        });
        listen::related::<PersistentVolumeClaim>(caches, &queue, |_, old, new| {
            old.into_iter().chain(new).filter_map(claim_key).collect()
        });
        listen::related::<Pod>(caches, &queue, |caches, old, new| {
            Vec::from_iter(new.or(old).and_then(|pod| pod_key(caches, pod)))
        });
        listen::related::<Node>(caches, &queue, |caches, old, new| match old.zip(new) {
            Some((old, new)) if !nodes::differs(old, new) => Vec::new(),
            // Reading the inventories of the other nodes too would take quadratic time when many nodes join
            // or fail.
            _ => keys_with_inventories(caches, old.into_iter().chain(new)),
        });
        listen::related::<Namespace>(caches, &queue, |caches, old, new| {
            let is_unconfirmed = |namespace: &Namespace| {
                namespace.name() == "kube-system" && awaits_confirmation(namespace.annotations())
            };
            if old.is_some_and(is_unconfirmed) && !new.is_some_and(is_unconfirmed) {
                return all_keys(caches);
            }
            Vec::new()
        });
        listen::related::<PodDisruptionBudget>(caches, &queue, |caches, old, new| {
            let claims = caches
                .claims
                .in_namespace(new.or(old).map_or("", Object::namespace));
            Vec::from_iter(claims.iter().find_map(|claim| claim_key(claim)))
        });
        Self {
            client,
            queue,
            timers: Mutex::default(),
            metrics,
        }
    }

    async fn reconcile(&self, key: Key) -> Outcome {
        let caches = &self.client.caches;
        let pods = caches.pods.in_namespace(&key.name);
        let timers = self.timers.lock().remove(&key).unwrap_or_default();
        let mut pass = Pass::new(caches, &key.name, &pods, timers, self.client.now());
        self.queue.pace(&key, pods.len() + pass.volumes.len());
        pass.plan();
        let mut wake = pass.timers.wake;
        if !pass.timers.is_empty() {
            self.timers
                .lock()
                .insert(key.clone(), std::mem::take(&mut pass.timers));
        }

        // A write that fails must not hold up the other volumes.
        let mut results = join_all(pass.volumes.iter().map(|volume| self.write(volume))).await;
        let (written, failed): (Vec<_>, Vec<_>) =
            (0..results.len()).partition(|&index| results[index].is_ok());
        let drained = pass.drained_pods();
        let undecided = pass.pods_of(&failed);
        for pod in pods
            .iter()
            .filter(|pod| undecided.iter().all(|other| other.uid() != pod.uid()))
        {
            results.push(self.hold(pod, drained.contains(pod.uid())).await);
        }
        let removals: BTreeMap<_, _> = written
            .iter()
            .flat_map(|&index| pass.removals(index))
            .map(|removal| (removal.0.key(), removal))
            .collect();
        for (pod, removal) in removals.values() {
            match self.remove(pod, *removal).await {
                Err(error) if error.api().is_some_and(|error| error.code == 429) => {
                    wake = Some(EVICTION_RETRY)
                }
                result => results.push(result),
            }
        }
        results.extend(join_all(written.iter().map(|&index| self.show(&pass.volumes[index]))).await);
        let mut errors = results.into_iter().filter_map(Result::err);
        match errors.find(|error| !error.is_not_found()) {
            Some(error) => Err(error),
            None => Ok(wake),
        }
    }

    async fn write(&self, volume: &Volume) -> Result<(), Error> {
        self.record(volume, &volume.warnings);
        let new = volume
            .updated(&self.client.caches)
            .ok_or(Error::Wait("the volume's next node is gone"))?;
        if new != *volume.stored {
            self.client.patch(&*volume.stored, &new, "").await?;
        }
        self.record(volume, &volume.events);
        Ok(())
    }

    fn record(&self, volume: &Volume, events: &[Event]) {
        for (kind, reason, message) in events.iter().cloned() {
            match &volume.claim {
                Some(claim) => self.client.event(&**claim, kind, reason, message),
                None => self.client.event(&*volume.stored, kind, reason, message),
            }
        }
    }

    /// Copies the status to the claim, or removes one that came with a copied manifest. A claim whose volume
    /// has no placement has a status only while there is something to tell.
    async fn show(&self, volume: &Volume) -> Result<(), Error> {
        let Some(claim) = volume.claim.as_deref() else {
            return Ok(());
        };
        let status = &volume.status;
        let is_placed = record::is_placed(&volume.stored) || status.placement != Default::default();
        let has_earlier = status
            .relatives
            .iter()
            .any(|it| matches!(it, Relative::Volume { .. }));
        let status = (is_placed || has_earlier || !status.down.is_empty()).then(|| encode(status));
        // A user who changes the retention has confirmed it.
        let is_pause_over = claim.annotations().contains_key(RETENTION_PAUSED)
            && !record::is_retention_paused(claim, &volume.stored);
        if claim.annotations().get(STATUS) != status.as_ref() || is_pause_over {
            let mut new = claim.clone();
            let annotations = new.metadata.annotations.get_or_insert_default();
            annotations.retain(|key, _| key != STATUS && !(is_pause_over && key == RETENTION_PAUSED));
            annotations.extend(status.map(|status| (STATUS.into(), status)));
            self.client.patch(claim, &new, "").await?;
        }
        Ok(())
    }

    async fn hold(&self, pod: &Pod, is_held: bool) -> Result<(), Error> {
        if pod.has_finalizer(DRAIN_FINALIZER) != is_held && !(is_held && pod.is_terminating()) {
            let mut new = pod.clone();
            new.set_finalizer(DRAIN_FINALIZER, is_held);
            self.client.patch(pod, &new, "").await?;
        }
        Ok(())
    }

    async fn remove(&self, pod: &Pod, removal: Removal) -> Result<(), Error> {
        let client = &self.client;
        let namespace = pod.namespace();
        let name = pod.name();
        if removal == Removal::Evict {
            client
                .api
                .evict(namespace, name, pod.uid())
                .await
                .map_err(api_error("evict", resource_of::<Pod>(), namespace, name))?;
            client.caches.pods.mark_deleting(pod.uid());
            return Ok(());
        }
        let mut new = pod.clone();
        if !pod.is_terminating() {
            let (reason, message) = match removal {
                Removal::Outdated => (
                    "VolumeOutdated",
                    "Another copy of a volume of the pod is newer, or was chosen",
                ),
                _ => ("VolumeMoved", "A volume of the pod is on another node now"),
            };
            pods::set_disruption_target(&mut new, reason, message, client.time());
        } else if !pod.has_ended() {
            // The pod's node will not report a terminal phase, which a Job waits for.
            let status = new.status.take().unwrap_or_default();
            new.status = Some(PodStatus {
                phase: Some("Failed".into()),
                ..status
            });
        }
        client.patch(pod, &new, "status").await?;
        // A forced deletion takes two passes, so that a crash leaves no failed pod that is not being deleted.
        let grace_seconds = (removal == Removal::Force && pod.is_terminating()).then_some(0);
        let options = DeleteOptions {
            grace_seconds,
            ..DeleteOptions::default()
        };
        client.delete(pod, options).await
    }
}
