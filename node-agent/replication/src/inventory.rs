//! Tells the controller about the volumes for which this node has something to report, although no placement
//! makes it their member: it has a directory of another node's volume, or its own volume is missing or has a
//! second directory.
//!
//! The controller makes the node a member of each, and its worker then reports what the directories hold. The
//! node takes its inventory at each start, when a restore asks for it, when it joins or leaves a volume, and
//! when its directories change. An unchanged inventory is not written.
//!
//! A poll misses a directory that comes and goes between two listings. So the agent also asks for an
//! inventory whenever it reports a new directory, and that inventory wakes the volume's worker.
//!
//! A node that cannot list its directories withdraws no word of its earlier inventory, and tries again. After
//! a restore, its inventory therefore stays pending.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use kube::{
    Api, ResourceExt as _,
    api::{ListParams, Patch, PatchParams},
    core::PartialObjectMeta,
};
use serde_json::json;
use skiff_protocol::names::local_volume::{CREATED, NODE_LABEL};
use skiff_protocol::volume::{INVENTORY, MEMBER_PREFIX, NODE_LINEAGE};
use skiff_support::Backoff;
use skiff_support::chain;
use skiff_volume::{
    local::{Presence, StoreError},
    unblock,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    context::{API_TIMEOUT, Context},
    error::Error,
};

/// The longest inventory, which leaves room for a Node's other annotations.
const MAX_BYTES: usize = 48 << 10;
/// The shortest time between two polls of the directories. Only a node that has volumes polls them.
const POLL_PERIOD: Duration = Duration::from_secs(5);
/// A node with many volumes polls less often: the period is at least this multiple of the last poll's
/// duration.
const POLL_BACKOFF: u32 = 200;
/// The minimum time between two inventories, so that many changes share one.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(30);

/// Runs until the agent ends.
pub(crate) async fn maintain(context: Arc<Context>) {
    let mut node = context.node.object.subscribe();
    let mut backoff = Backoff::new(MIN_INTERVAL / 4, LONGEST_RETRY);
    node.wait_for(Option::is_some).await.ok();
    let mut seen = BTreeMap::new();
    let mut has_warned = false;
    loop {
        let (published, has_volumes) = match publish(&context, &mut seen).await {
            Ok(outcome) => outcome,
            Err(error) => {
                let is_disk_error = matches!(error, Error::Store(_));
                if is_disk_error && !has_warned {
                    tracing::warn!(error = chain(&error), "cannot list this node's volumes");
                    has_warned = true;
                } else {
                    tracing::debug!(error = chain(&error), "cannot take the inventory of volumes");
                }
                sleep(backoff.next_delay()).await;
                continue;
            }
        };
        backoff.reset();
        has_warned = false;
        sleep(MIN_INTERVAL).await;
        tokio::select! {
            _ = node.wait_for(|node| annotation(node.as_deref()) != published.as_ref()) => {}
            () = context.volumes.inventory_wanted().notified() => {}
            () = await_directory_change(&context, &seen), if has_volumes => {}
        }
    }
}

/// Resolves when the node's directories differ from `seen`, or cannot be listed.
async fn await_directory_change(context: &Context, seen: &BTreeMap<String, Presence>) {
    let mut pause = POLL_PERIOD;
    loop {
        sleep(pause).await;
        let began = Instant::now();
        let store = context.store.clone();
        match unblock(move || store.presence()).await {
            Ok(present) if present == *seen => {}
            // The next inventory logs an error, and wakes the workers of the volumes.
            Ok(_) | Err(_) => return,
        }
        pause = POLL_PERIOD.max(began.elapsed() * POLL_BACKOFF);
    }
}

fn annotation(node: Option<&Node>) -> Option<&String> {
    node?.annotations().get(INVENTORY)
}

/// Takes the inventory, writes it to the Node if it has changed, and wakes the workers of the volumes whose
/// directories differ from `seen`, which it updates. Returns the annotation's value, and whether the node has
/// a part in any volume, or a disk that is not mounted.
///
/// # Errors
/// A failure to list the directories is returned after the inventory has been written.
async fn publish(
    context: &Context,
    seen: &mut BTreeMap<String, Presence>,
) -> Result<(Option<String>, bool), Error> {
    // The Node is read before the lists, so that no restore falls between them and the write.
    let node = &context.node.name;
    let known = context.node.object.borrow().clone();
    // A directory is created after its PersistentVolume, and before that gets the annotation `CREATED`. So
    // the orphans are read before the objects, and the missing directories after them.
    let store = context.store.clone();
    let listed =
        unblock(move || Ok::<_, StoreError>((!store.unavailable()?.is_empty(), store.own_volumes()?)));
    let mut failure = None;
    let (lacks_disk, mut orphans) = listed.await.unwrap_or_else(|error| {
        failure = Some(error);
        (true, BTreeMap::new())
    });
    // The memberships are listed even without any directory: the cluster may still count on a copy that a
    // reinstallation has removed.
    let memberships = list(context, &format!("{MEMBER_PREFIX}{node}")).await?;
    let owned = list(context, &format!("{NODE_LABEL}={node}")).await?;
    let rescanned = std::mem::take(&mut *context.rescanned.lock());
    let store = context.store.clone();
    // A node that cannot list its directories names all its volumes, whose workers then report the error.
    let present = unblock(move || store.presence()).await.unwrap_or_else(|error| {
        failure = Some(error);
        BTreeMap::new()
    });
    for name in seen.keys().chain(present.keys()) {
        if seen.get(name) != present.get(name) {
            context.wake(name);
        }
    }
    rescanned.iter().for_each(|name| context.wake(name));
    *seen = present;

    orphans.retain(|name, _| !memberships.contains_key(name) && !owned.contains_key(name));
    let is_in_doubt = |(name, volume): &(&String, &PartialObjectMeta<PersistentVolume>)| {
        let directories = seen.get(*name).into_iter().flatten();
        let is_plain = match Vec::from_iter(directories)[..] {
            [] => !volume.annotations().contains_key(CREATED),
            [(dir, has_files)] => *has_files && dir.ends_with(name),
            _ => false,
        };
        !is_plain && !memberships.contains_key(*name) && volume.metadata.deletion_timestamp.is_none()
    };
    let in_doubt = BTreeSet::from_iter(owned.iter().filter(is_in_doubt).map(|(name, _)| name.clone()));
    if !memberships.is_empty() || !orphans.is_empty() || !in_doubt.is_empty() {
        context.volumes.has_placement().cancel();
    }
    // If there is no room for all orphans, the latest come first.
    let mut orphans = Vec::from_iter(orphans);
    orphans.sort_by_key(|(_, orphan)| {
        let succession = orphan.as_ref().and_then(|orphan| orphan.predecessor.succession);
        Reverse(succession.map(|succession| succession.revision))
    });
    let described = orphans
        .iter()
        .filter_map(|(_, orphan)| Some(orphan.as_ref()?.to_string()));
    let names = in_doubt
        .into_iter()
        .chain(orphans.iter().map(|(name, _)| name.clone()));
    let kept = match annotation(known.as_deref()) {
        Some(earlier) if failure.is_some() => earlier.as_str(),
        _ => "",
    };
    let value = join_words(kept, names.chain(described));
    if annotation(known.as_deref()) != value.as_ref() {
        // A leader of release 0.5.0 needs `NODE_LINEAGE`, which a Node from an old backup lacks.
        // Remove in the release after 0.6.0.
        let version = known.and_then(|node| node.resource_version());
        let patch = Patch::Merge(
            json!({"metadata": {"resourceVersion": version, "annotations": {INVENTORY: value, NODE_LINEAGE: "1"}}}),
        );
        let nodes: Api<Node> = Api::all(context.node.client.clone());
        timeout(API_TIMEOUT, nodes.patch(node, &PatchParams::default(), &patch)).await??;
    }
    if let Some(error) = failure {
        return Err(error.into());
    }
    let has_volumes = !seen.is_empty() || !memberships.is_empty() || !owned.is_empty();
    Ok((value, has_volumes || lacks_disk))
}

/// Returns the annotation's value: the words of `kept`, and then as many further words as fit.
fn join_words(kept: &str, found: impl Iterator<Item = String>) -> Option<String> {
    let earlier = BTreeSet::from_iter(kept.split_whitespace());
    let further = found.filter(|word| !earlier.contains(word.as_str()));
    let mut bytes = 0;
    let words = kept.split_whitespace().map(String::from).chain(further);
    let words = Vec::from_iter(words.take_while(|word| {
        bytes += word.len() + 1;
        bytes <= MAX_BYTES
    }));
    (!words.is_empty()).then(|| words.join(" "))
}

async fn list(
    context: &Context,
    selector: &str,
) -> Result<BTreeMap<String, PartialObjectMeta<PersistentVolume>>, Error> {
    let params = ListParams::default().labels(selector);
    let listed = timeout(API_TIMEOUT, context.api().list_metadata(&params)).await??;
    Ok(listed
        .into_iter()
        .map(|volume| (volume.name_any(), volume))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_words_that_a_failed_listing_keeps_are_neither_lost_nor_repeated() {
        let join = |kept: &str, found: &[&str]| join_words(kept, found.iter().copied().map(String::from));
        assert_eq!(join("", &[]), None);
        assert_eq!(join("pending", &[]).unwrap(), "pending");
        let first = join("pending pvc-2", &["pvc-1", "pvc-2"]).unwrap();
        assert_eq!(first, "pending pvc-2 pvc-1");
        assert_eq!(join(&first, &["pvc-1", "pvc-2"]).unwrap(), first);
    }
}
