//! Keeps each cluster image on two nodes. This module only adds copies: the surplus copy of a node that
//! returns stays.
//!
//! The audit of the holders checks only sizes. A reader that fails turns to the other holder, and has the
//! first hash its blob and delete it if it is corrupt.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use http::Method;
use prometheus_client::metrics::gauge::Gauge;
use skiff_protocol::image::Pin;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::{
    ImageService,
    catalog::{self, Image, Record as _, Trash},
    holders::{self, MAX_TRIED, ask},
};
use crate::status::Status;

const PINS: &str = "/images/pins";
const WANTED: usize = 2;
const INTERVAL: Duration = Duration::from_secs(5);
/// How often holders are asked whether they still have their blobs, and a failed copy is tried again.
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Returns the ready nodes with a whole copy.
pub(super) fn available(service: &ImageService, image: &Image) -> Vec<String> {
    let copies = image
        .copies
        .iter()
        .filter(|(node, is_whole)| **is_whole && holders::is_ready(service, node));
    copies.map(|(node, _)| node.clone()).collect()
}

/// Returns the nodes where any of these images is available, best first.
pub(super) fn holders_of<'a>(
    service: &ImageService,
    images: impl IntoIterator<Item = &'a Image>,
) -> Vec<String> {
    let mut nodes: Vec<_> = images
        .into_iter()
        .flat_map(|image| available(service, image))
        .collect();
    nodes.sort_by_cached_key(|node| (service.unreachable.contains(node), node.clone()));
    nodes.dedup();
    nodes
}

pub(super) fn is_at_risk(service: &ImageService, image: &Image) -> bool {
    !image.is_dangling() && available(service, image).len() < holders::node_count(service).clamp(1, WANTED)
}

/// Pins an image on one more node, and returns that node. Tries even without a source, because a renamed node
/// still has the blobs.
pub(super) async fn add(service: &ImageService, image: &Image) -> Option<String> {
    let sources = available(service, image);
    let mut targets = holders::candidates(service)
        .inspect_err(|error| warn!(%error, "cannot list the nodes for a copy of an image"))
        .ok()?;
    targets.retain(|node| !sources.contains(node));
    let pin = Pin {
        blobs: image.blobs.iter().cloned().collect(),
        sources,
    };
    let path = format!("{PINS}/{}", image.pin);
    for node in targets.into_iter().take(MAX_TRIED) {
        match ask(service, &node, (Method::PUT, &path), &pin, COPY_TIMEOUT).await {
            Ok(()) => return Some(node),
            Err(error) => warn!(%error, node, digest = image.digest, "cannot copy an image"),
        }
    }
    None
}

/// Repairs the copies while this member leads. Runs no timer in a cluster without images.
#[tracing::instrument(name = "image_copies", skip_all)]
pub(super) async fn maintain(service: &ImageService) {
    let store = service.storage.store();
    let at_risk = Gauge::<i64>::default();
    service.storage.register_metrics(|metrics| {
        let help = "Cluster images with too few copies on ready nodes; 0 on followers";
        metrics.register("skiff_images_at_risk", help, at_risk.clone());
    });
    let mut audited = Instant::now();
    let mut failed = BTreeSet::new();
    loop {
        if store.count(Image::PREFIX.as_bytes()) == 0 {
            at_risk.set(0);
        }
        catalog::wait_for_any(store, &[Image::PREFIX, Trash::PREFIX]).await;
        sleep(INTERVAL).await;
        if !store.leadership().borrow().is_leader {
            at_risk.set(0);
            continue;
        }
        let pass = async {
            if audited.elapsed() >= AUDIT_INTERVAL {
                audited = Instant::now();
                failed.clear();
                audit(service).await?;
                empty_trash(service).await?;
            }
            repair(service, &at_risk, &mut failed).await
        };
        if let Err(error) = pass.await {
            warn!(%error, "cannot check the copies of cluster images");
        }
    }
}

/// Copies the images at risk. `failed` has the attempts not to repeat, each with the number of nodes that
/// were ready.
async fn repair(
    service: &ImageService,
    at_risk: &Gauge,
    failed: &mut BTreeSet<(String, usize)>,
) -> Result<(), Status> {
    let mut images = catalog::images(service.storage.store())?;
    images.retain(|image| is_at_risk(service, image));
    at_risk.set(images.len() as i64);
    if images.is_empty() {
        return Ok(());
    }
    let ready = holders::candidates(service)?.len();
    for image in images {
        let attempt = (image.pin.clone(), ready);
        if failed.contains(&attempt) {
            continue;
        }
        if let Some(node) = add(service, &image).await {
            let is_whole = true;
            record_copy(service, &image, &node, is_whole).await?;
            info!(node, digest = image.digest, "copied an image");
        } else {
            failed.insert(attempt);
        }
    }
    Ok(())
}

/// Records the state of a copy, unless the image has changed.
async fn record_copy(service: &ImageService, seen: &Image, node: &str, is_whole: bool) -> Result<(), Status> {
    catalog::update(service.storage.store(), |edit| {
        let current = edit.get::<Image>(&seen.digest)?;
        let Some(mut image) = current.filter(|image| image.pin == seen.pin && image.blobs == seen.blobs)
        else {
            return Ok(());
        };
        image.copies.insert(node.into(), is_whole);
        // The copies of deleted Nodes are forgotten only when enough others exist, because a deleted Node may
        // come back with the last copy.
        if available(service, &image).len() >= WANTED {
            image.copies.retain(|node, _| holders::exists(service, node));
        }
        edit.put(&image.digest, &image)
    })
    .await
}

/// Asks a node for its whole pins, each with its number of blobs.
pub(super) async fn pins_on(service: &ImageService, node: &str) -> Result<BTreeMap<String, usize>, Status> {
    ask(service, node, (Method::GET, PINS), &(), REQUEST_TIMEOUT).await
}

/// Compares the records with the holders' pins: a machine may have been replaced under its name.
async fn audit(service: &ImageService) -> Result<(), Status> {
    let images = catalog::images(service.storage.store())?;
    let nodes: BTreeSet<_> = images.iter().flat_map(|image| image.copies.keys()).collect();
    for node in nodes {
        if !holders::is_ready(service, node) {
            continue;
        }
        let pins = match pins_on(service, node).await {
            Ok(pins) => pins,
            Err(error) => {
                debug!(%error, node, "cannot list a node's pinned images");
                continue;
            }
        };
        for image in &images {
            let is_whole = image.is_whole_in(&pins);
            if image.copies.get(node) == Some(&!is_whole) {
                warn!(
                    node,
                    digest = image.digest,
                    is_whole,
                    "a node's copy of an image has changed"
                );
                record_copy(service, image, node, is_whole).await?;
            }
        }
    }
    Ok(())
}

/// Unpins deleted images on the nodes that answer, and returns the bytes freed.
pub(super) async fn empty_trash(service: &ImageService) -> Result<u64, Status> {
    let store = service.storage.store();
    let mut freed = 0;
    let trash = catalog::list::<Trash>(store, "")?;
    let mut pins = BTreeMap::<_, Vec<_>>::new();
    for (pin, Trash(nodes)) in &trash {
        for node in nodes {
            pins.entry(node).or_default().push(pin);
        }
    }
    let mut pending = BTreeSet::new();
    for (node, pins) in pins {
        if holders::is_ready(service, node) {
            let unpinned = ask::<u64>(service, node, (Method::DELETE, PINS), &pins, REQUEST_TIMEOUT).await;
            match unpinned {
                Ok(bytes) => {
                    freed = bytes.saturating_add(freed);
                    continue;
                }
                Err(error) => debug!(%error, node, "cannot unpin deleted images; they stay in the trash"),
            }
        }
        if holders::exists(service, node) {
            pending.insert(node.clone());
        }
    }
    for (pin, Trash(nodes)) in trash {
        let left = &nodes & &pending;
        let update = catalog::update(store, |edit| {
            if left.is_empty() {
                edit.delete::<Trash>(&pin);
            } else if left != nodes {
                edit.put(&pin, &Trash(left.clone()))?;
            }
            Ok(())
        });
        update.await?;
    }
    Ok(freed)
}
