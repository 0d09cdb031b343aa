//! Watches the PersistentVolumes of this node, with one task per volume: it records the volume's binding and
//! reports its usage while it lives, and deletes the data when the reclaim policy says so.

use std::{
    collections::BTreeSet,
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
use skiff_pod_spec::quantity;
use skiff_protocol::{
    events::Severity,
    volume::{OWNERSHIP, PLACEMENT, SUCCESSION},
};
use skiff_support::Backoff;
use skiff_support::chain;
use tokio::sync::watch;
use tracing::{debug, info, warn};

use super::{CREATED, FINALIZER, NODE_LABEL, home, info, patch_volume};
use crate::{
    context::Context,
    error::Error,
    fs::unblock,
    local::{
        Info, Store, StoreError,
        fence::{Binding, BindingCheck},
        stats::Sample,
    },
};

/// The shortest time between two measurements of a volume that is in use.
const MEASURE_PERIOD: Duration = Duration::from_secs(30);
/// A volume with many files is measured less often: the period is at least this multiple of the last
/// measurement's duration.
const MEASURE_BACKOFF: u32 = 100;
const FIRST_RETRY: Duration = Duration::from_millis(100);
const QUICK_RECORD_RETRIES: u32 = 4;
const LONGEST_RETRY: Duration = Duration::from_secs(30);

/// Runs until the agent ends.
pub(crate) async fn run(context: Arc<Context>) {
    tokio::spawn(finish_deletions(context.store()));
    let api: Api<PersistentVolume> = Api::all(context.node.client.clone());
    let config = watcher::Config::default().labels(&format!("{NODE_LABEL}={}", context.node.name));
    let mut events = skiff_node_client::retry::watch(api, config);
    let mut listed = BTreeSet::new();
    while let Some(event) = events.next().await {
        let mut tasks = context.followed.lock();
        match event {
            Event::Init => listed.clear(),
            Event::InitDone => tasks.retain(|uid, _| listed.contains(uid)),
            Event::Delete(volume) => {
                listed.remove(&volume.uid());
                tasks.remove(&volume.uid());
                context.inventory_wanted.notify_one();
            }
            Event::InitApply(volume) | Event::Apply(volume) => {
                listed.insert(volume.uid());
                if volume.annotations().contains_key(PLACEMENT) {
                    context.has_placement.cancel();
                }
                if let Some(task) = tasks.get(&volume.uid()) {
                    let is_created = |volume: &PersistentVolume| volume.annotations().contains_key(CREATED);
                    if is_created(&volume) && !is_created(&task.borrow()) {
                        context.inventory_wanted.notify_one();
                    }
                    // Reports change every second during a copy, and must not cause a measurement each.
                    task.send_if_modified(|known| differs(&std::mem::replace(known, volume), known));
                } else {
                    let uid = volume.uid();
                    let (sender, receiver) = watch::channel(volume);
                    tasks.insert(uid, sender);
                    context.inventory_wanted.notify_one();
                    tokio::spawn(follow(Arc::clone(&context), receiver));
                }
            }
        }
    }
}

async fn finish_deletions(store: Store) {
    if let Err(error) = unblock(move || store.finish_deletions()).await {
        warn!(
            error = chain(&error),
            "failed to remove the files of deleted volumes"
        );
    }
}

/// Returns whether two versions differ in more than the records of moves and copies.
fn differs(old: &PersistentVolume, new: &PersistentVolume) -> bool {
    !new.annotations().contains_key(PLACEMENT)
        || old.annotations().get(SUCCESSION) != new.annotations().get(SUCCESSION)
        || old.annotations().get(OWNERSHIP) != new.annotations().get(OWNERSHIP)
        || new.metadata.deletion_timestamp.is_some()
        || (&old.spec, &old.status, old.annotations().get(CREATED))
            != (&new.spec, &new.status, new.annotations().get(CREATED))
}

#[tracing::instrument(name = "volume_monitor", skip_all, fields(volume = updates.borrow().name_any()))]
async fn follow(context: Arc<Context>, mut updates: watch::Receiver<PersistentVolume>) {
    let store = context.store();
    let name = updates.borrow().name_any();
    let mut backoff = Backoff::new(FIRST_RETRY, LONGEST_RETRY);
    // Whether the last measurement may be out of date.
    let mut is_stale = true;
    let mut is_recorded = false;
    loop {
        let volume = updates.borrow_and_update().clone();
        let mut pause = MEASURE_PERIOD;
        if is_to_be_deleted(&volume) {
            if let Err(error) = reclaim(&context, &volume).await {
                report_failed_delete(&context, &volume, &error);
                pause = backoff.next_delay();
            }
        } else {
            if !is_recorded {
                is_recorded = try_record(&context, &volume).await;
            }
            // The write is retried soon, because no update wakes this task after a conflict with a report.
            if !is_recorded
                && updates.borrow().annotations().contains_key(PLACEMENT)
                && backoff.failures() < QUICK_RECORD_RETRIES
            {
                tokio::time::sleep(backoff.next_delay()).await;
                continue;
            }
            if is_recorded {
                backoff.reset();
            }
            let store = store.clone();
            let key = name.clone();
            let is_in_use = unblock(move || store.is_in_use(&key)).await;
            if is_stale || is_in_use {
                pause = pause.max(measure(&context, &volume).await * MEASURE_BACKOFF);
            }
            is_stale = is_in_use;
        }
        match tokio::time::timeout(pause, updates.changed()).await {
            Ok(Ok(())) => {
                is_stale = true;
                is_recorded = false;
            }
            Ok(Err(_)) => {
                context.stats.set(&name, None);
                return;
            }
            Err(_) => {}
        }
    }
}

/// Runs [`record`] and reports its failure. Returns `false` if it is to be tried again.
async fn try_record(context: &Context, volume: &PersistentVolume) -> bool {
    let error = match record(context, volume).await {
        Ok(is_recorded) => return is_recorded,
        Err(error) => error,
    };
    let message = chain(&error);
    match error {
        // A conflict is followed by a newer object.
        Error::Api(_) => debug!(error = message, "record a volume's binding"),
        Error::Store(StoreError::RolledBack(_)) => {
            warn!("a PersistentVolume is older than its volume; the data is kept");
            context.node.events.record(
                volume.object_ref(&()),
                Severity::Warning,
                "VolumeRetained",
                message,
            );
            return true;
        }
        _ => warn!(error = message, "failed to update a volume's description"),
    }
    false
}

/// Brings the volume's description up to date with the object. Returns `false` if its data should be here and
/// is not.
async fn record(context: &Context, volume: &PersistentVolume) -> Result<bool, Error> {
    if home(volume).is_none() {
        return Ok(true);
    }
    let store = context.store();
    let name = volume.name_any();
    let found = unblock({
        let store = store.clone();
        let name = name.clone();
        move || {
            let Some(found) = store.find_assigned(&name)? else {
                return Ok(None);
            };
            Ok::<_, StoreError>(Some((found.info()?, store.is_borrowed(&found)?)))
        }
    });
    let Some((old, is_borrowed)) = found.await? else {
        return Ok(!volume.annotations().contains_key(CREATED));
    };
    if is_borrowed {
        return Ok(true);
    }
    let binding = match Binding::from_volume(volume).compare(old.binding.as_ref()) {
        BindingCheck::Current => old.binding,
        BindingCheck::RolledBack => return Err(StoreError::RolledBack(name).into()),
        BindingCheck::Changed(binding) => {
            let annotations = json!({CREATED: binding.serial.to_string()});
            let metadata = json!({"resourceVersion": volume.resource_version(), "annotations": annotations});
            patch_volume(context, volume, json!({"metadata": metadata})).await?;
            Some(binding)
        }
    };
    let mut new = Info {
        binding,
        ..info(volume)
    };
    if new.claim.is_empty() {
        new.claim = old.claim;
    }
    // An object that was restored from a backup of an earlier release names no namespace at first.
    new.namespace_uid = new.namespace_uid.or(old.namespace_uid);
    unblock(move || {
        let _lock = store.lock()?;
        new.owner = Some(store.signature()?);
        match store.find_assigned(&name)? {
            Some(found) => found.describe(&new),
            None => Ok(()),
        }
    })
    .await?;
    Ok(true)
}

/// Returns whether the volume's data is to be deleted, and this node has yet to confirm that.
pub(crate) fn is_to_be_deleted(volume: &PersistentVolume) -> bool {
    super::is_discarded(volume) && volume.finalizers().iter().any(|name| name == FINALIZER)
}

/// Deletes the data and then the finalizer. A volume that the provisioner did not create only loses the
/// finalizer.
///
/// The object is read again, and must still have the same UID, be released, have the policy `Delete` and be
/// in deletion. `Store::reclaim` makes the checks on disk.
async fn reclaim(context: &Context, volume: &PersistentVolume) -> Result<(), Error> {
    // The watch may be behind, and a retry may come after an administrator has changed the policy.
    let api: Api<PersistentVolume> = Api::all(context.node.client.clone());
    let live = api.get(&volume.name_any()).await?;
    if live.uid() != volume.uid() || !is_to_be_deleted(&live) {
        return Ok(());
    }
    if let Some(home) = home(&live) {
        let store = context.store();
        let name = live.name_any();
        let binding = Binding::from_volume(&live);
        unblock(move || store.reclaim(&name, &home, binding)).await?;
        info!("deleted the data of a released volume");
    }
    let others: Vec<_> = live
        .finalizers()
        .iter()
        .filter(|name| *name != FINALIZER)
        .collect();
    let patch = json!({"metadata": {"resourceVersion": live.resource_version(), "finalizers": others}});
    patch_volume(context, &live, patch).await
}

fn report_failed_delete(context: &Context, volume: &PersistentVolume, error: &Error) {
    let message = chain(error);
    // Conflicts with the controllers and a pod that is still stopping are routine.
    if matches!(
        error,
        Error::Api(_) | Error::Store(StoreError::InUse(_) | StoreError::Copying(_))
    ) {
        debug!(error = message, "delete a volume");
        return;
    }
    warn!(error = message, "failed to delete a volume");
    context.node.events.record(
        volume.object_ref(&()),
        Severity::Warning,
        "VolumeFailedDelete",
        message,
    );
}

/// Updates the volume's metrics, and warns its claim if it is over its size. Returns how long that took.
async fn measure(context: &Context, volume: &PersistentVolume) -> Duration {
    let store = context.store();
    let name = volume.name_any();
    let info = info(volume);
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone());
    let is_bound = volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound");
    let claim = match claim {
        Some(claim) if is_bound && home(volume).is_some() => claim,
        _ => {
            context.stats.set(&name, None);
            return Duration::ZERO;
        }
    };
    let size = Quantity(info.capacity);
    let capacity = quantity::value(&size).and_then(|bytes| u64::try_from(bytes).ok());
    let namespace = claim.namespace.as_deref().unwrap_or_default();
    let _permit = context.stats.permit(namespace).await;
    let began = Instant::now();
    let key = name.clone();
    let reference = claim.clone();
    let sample = unblock(move || {
        let Some(found) = store.find(&key)? else {
            return Ok(None);
        };
        Sample::take(&found, &reference, capacity.unwrap_or(u64::MAX)).map(Some)
    });
    let sample = sample.await.unwrap_or_else(|error| {
        warn!(error = chain(&error), "failed to measure a volume");
        None
    });
    if sample.as_ref().is_some_and(Sample::is_over_capacity) {
        // Without the current usage in the text, repeats are counted as one event.
        let message = format!(
            "Volume {name} uses more than its capacity of {}. The limit is not enforced; expand the claim or delete files",
            size.0
        );
        context
            .node
            .events
            .record(claim, Severity::Warning, "VolumeOverCapacity", message);
    }
    context.stats.set(&name, sample);
    began.elapsed()
}
