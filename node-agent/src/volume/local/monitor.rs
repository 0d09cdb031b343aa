//! Watches the PersistentVolumes of this node, with one task per volume: it reports the volume's usage while the volume lives, and
//! deletes the data when the reclaim policy says so.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use futures::StreamExt as _;
use k8s_openapi::{api::core::v1::PersistentVolume, apimachinery::pkg::api::resource::Quantity};
use kube::{
    Api, Resource as _, ResourceExt as _,
    runtime::watcher::{self, Event},
};
use serde_json::json;
use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::{FINALIZER, NODE_LABEL, Store, StoreError, home, info, patch_volume, stats::Sample};
use crate::{
    agent::Agent,
    causes::chain,
    quantity,
    volume::{Error, unblock},
};

/// The shortest time between two measurements of a volume that is in use.
const MEASURE_PERIOD: Duration = Duration::from_secs(30);
/// A volume with many files is measured less often: the period is at least this multiple of the last measurement's duration.
const MEASURE_BACKOFF: u32 = 100;
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LONGEST_RETRY: Duration = Duration::from_secs(30);

/// Runs until the agent ends.
pub(crate) async fn run(agent: Arc<Agent>) {
    let api: Api<PersistentVolume> = Api::all(agent.client.clone());
    let config = watcher::Config::default().labels(&format!("{NODE_LABEL}={}", agent.config.node_name));
    let mut events = crate::retry::watch(api, config);
    // By UID. Dropping a sender ends its task.
    let mut tasks: BTreeMap<Option<String>, watch::Sender<PersistentVolume>> = BTreeMap::new();
    let mut listed = BTreeSet::new();
    while let Some(event) = events.next().await {
        match event {
            Event::Init => listed.clear(),
            Event::InitDone => tasks.retain(|uid, _| listed.contains(uid)),
            Event::Delete(volume) => {
                listed.remove(&volume.uid());
                tasks.remove(&volume.uid());
            }
            Event::InitApply(volume) | Event::Apply(volume) => {
                listed.insert(volume.uid());
                if let Some(task) = tasks.get(&volume.uid()) {
                    task.send_replace(volume);
                } else {
                    let (uid, (sender, receiver)) = (volume.uid(), watch::channel(volume));
                    tasks.insert(uid, sender);
                    tokio::spawn(follow(Arc::clone(&agent), receiver));
                }
            }
        }
    }
}

async fn follow(agent: Arc<Agent>, mut updates: watch::Receiver<PersistentVolume>) {
    let store = Store::new(&agent.config);
    let name = updates.borrow().name_any();
    let mut retry = FIRST_RETRY;
    // Whether the last measurement may be out of date.
    let mut is_stale = true;
    loop {
        let volume = updates.borrow_and_update().clone();
        let mut pause = MEASURE_PERIOD;
        if is_to_be_deleted(&volume) {
            if let Err(error) = reclaim(&agent, &volume).await {
                report_failed_delete(&agent, &volume, &error);
                pause = retry;
                retry = (retry * 2).min(LONGEST_RETRY);
            }
        } else {
            let is_in_use = store.is_in_use(&name);
            if is_stale || is_in_use {
                pause = pause.max(measure(&agent, &volume).await * MEASURE_BACKOFF);
            }
            is_stale = is_in_use;
        }
        match tokio::time::timeout(pause, updates.changed()).await {
            Ok(Ok(())) => is_stale = true,
            Ok(Err(_)) => return agent.volume_stats.set(&name, None),
            Err(_) => {}
        }
    }
}

/// Whether the object says that its data is to go: it is being deleted, its claim is gone, and its policy is `Delete`.
pub(super) fn is_to_be_deleted(volume: &PersistentVolume) -> bool {
    let (Some(spec), Some(status)) = (&volume.spec, &volume.status) else {
        return false;
    };
    volume.metadata.deletion_timestamp.is_some()
        && volume.finalizers().iter().any(|name| name == FINALIZER)
        && status.phase.as_deref() == Some("Released")
        && spec.claim_ref.as_ref().is_some_and(|claim| claim.uid.is_some())
        && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete")
}

/// Deletes the data and then the finalizer. A volume that the provisioner did not create only loses the finalizer.
async fn reclaim(agent: &Agent, volume: &PersistentVolume) -> Result<(), Error> {
    // The watch may be behind, and a retry may come after an administrator has changed the policy.
    let api: Api<PersistentVolume> = Api::all(agent.client.clone());
    let live = api.get(&volume.name_any()).await?;
    if live.uid() != volume.uid() || !is_to_be_deleted(&live) {
        return Ok(());
    }
    if let Some(home) = home(&live) {
        let (store, name) = (Store::new(&agent.config), live.name_any());
        unblock(move || store.delete(&name, &home)).await?;
        info!(volume = live.name_any(), "deleted the data of a released volume");
    }
    let others: Vec<_> = live
        .finalizers()
        .iter()
        .filter(|name| *name != FINALIZER)
        .collect();
    let patch = json!({"metadata": {"resourceVersion": live.resource_version(), "finalizers": others}});
    patch_volume(agent, &live, patch).await
}

fn report_failed_delete(agent: &Agent, volume: &PersistentVolume, error: &Error) {
    let (name, message) = (volume.name_any(), chain(error));
    // Conflicts with the controllers and a pod that is still stopping are routine.
    if matches!(error, Error::Api(_) | Error::Store(StoreError::InUse(_))) {
        return debug!(volume = name, error = message, "delete a volume");
    }
    warn!(volume = name, error = message, "failed to delete a volume");
    agent
        .events
        .happened(volume.object_ref(&()), true, "VolumeFailedDelete", message);
}

/// Updates the volume's description and metrics, and warns its claim if it is over its size. Returns how long that took.
async fn measure(agent: &Agent, volume: &PersistentVolume) -> Duration {
    let (store, name, info) = (Store::new(&agent.config), volume.name_any(), info(volume));
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone());
    let is_bound = volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    let Some(claim) = claim.filter(|_| is_bound && home(volume).is_some()) else {
        agent.volume_stats.set(&name, None);
        return Duration::ZERO;
    };
    let size = Quantity(info.capacity.clone());
    let capacity = quantity::value(&size).and_then(|bytes| u64::try_from(bytes).ok());
    let _turn = agent.volume_stats.turn().await;
    let began = Instant::now();
    let (key, reference) = (name.clone(), claim.clone());
    let sample = unblock(move || {
        let Some(found) = store.find(&key)? else {
            return Ok(None);
        };
        // A full disk must not stop the measurement.
        if let Err(error) = found.describe(&info) {
            warn!(
                volume = key,
                error = chain(&error),
                "failed to update a volume's description"
            );
        }
        Sample::take(&found, &reference, capacity.unwrap_or(u64::MAX)).map(Some)
    });
    let sample = sample.await.unwrap_or_else(|error| {
        warn!(volume = name, error = chain(&error), "failed to measure a volume");
        None
    });
    if sample.as_ref().is_some_and(Sample::is_over_capacity) {
        // Without the current usage in the text, repeats are counted as one event.
        let message = format!(
            "Volume {name} uses more than its capacity of {}. The limit is not enforced; expand the claim or delete files",
            size.0
        );
        agent.events.happened(claim, true, "VolumeOverCapacity", message);
    }
    agent.volume_stats.set(&name, sample);
    began.elapsed()
}
