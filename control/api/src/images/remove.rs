//! Removes names at a user's request, and unused images also for a node whose disk is filling.
//!
//! A prune and a node's garbage collection delete by the same rule. Only a prune also deletes pins without a
//! record, and imports that never had a name. A compromised node can therefore delete the unused replaced
//! images whose pins it knows, and no image that has a tag.

use std::{collections::BTreeSet, time::Duration};

use futures::{StreamExt as _, stream};
use http::Method;
use skiff_protocol::image::{Prune, Pruned, repository};
use skiff_store::Store;

use super::{
    ImageService,
    catalog::{self, Image, Name, Record as _, Trash},
    copies,
    holders::{self, PARALLEL_NODES},
    tombstones, usage,
};
use crate::{keyspace, status::Status};

const PRUNE_TIMEOUT: Duration = Duration::from_secs(240);

pub(super) fn unknown(name: &str) -> Status {
    Status::new(404, "MANIFEST_UNKNOWN", format!("{name}: not found"))
}

/// Removes a tag or, for a name with a digest, the repository's tags of that digest. The image goes too
/// unless something needs it.
pub(super) async fn name(service: &ImageService, name: &str) -> Result<(), Status> {
    let store = service.storage.store();
    let untag = catalog::update(store, |edit| {
        let digest = edit
            .get::<Name>(name)?
            .and_then(|name| name.digest)
            .ok_or_else(|| unknown(name))?;
        let mut image = edit.get::<Image>(&digest)?.ok_or_else(|| unknown(name))?;
        let mut tags = vec![name.to_owned()];
        if name.contains('@') {
            tags = image
                .tags()
                .filter(|tag| repository(tag) == repository(name))
                .cloned()
                .collect();
            image.kept_in.remove(repository(name));
        }
        for tag in tags {
            image.names.remove(&tag);
            edit.put(&tag, &Name::new(None))?;
        }
        edit.put(&digest, &image)?;
        Ok(image)
    });
    let image = untag.await?;
    tracing::info!(name, digest = image.digest, "an image name was removed");
    delete_unused(store, |other| {
        image.blobs.iter().any(|blob| blob.digest == other.digest)
    })
    .await?;
    copies::empty_trash(service).await.map(drop)
}

/// Deletes the images that have lost their tags, from the catalog and from all ready nodes.
pub(super) async fn prune(service: &ImageService, all: bool) -> Result<Pruned, Status> {
    let store = service.storage.store();
    service.storage.fresh(None).await?;
    let mut pruned = Pruned {
        images: delete_unused(store, |_| true).await?,
        bytes: copies::empty_trash(service).await?,
        failures: Vec::new(),
    };
    let request = &Prune {
        all,
        pins: catalog::images(store)?
            .into_iter()
            .map(|image| image.pin)
            .collect(),
    };
    let on_node = |node: String| async move {
        let route = (Method::PUT, "/images/prune");
        holders::ask::<Pruned>(service, &node, route, request, PRUNE_TIMEOUT).await
    };
    let mut results = stream::iter(holders::candidates(service)?)
        .map(on_node)
        .buffer_unordered(PARALLEL_NODES);
    while let Some(result) = results.next().await {
        match result {
            Ok(more) => {
                pruned.images.extend(more.images);
                pruned.failures.extend(more.failures);
                pruned.bytes = pruned.bytes.saturating_add(more.bytes);
            }
            Err(status) => pruned.failures.push(status.message),
        }
    }
    tombstones::expire(service).await?;
    Ok(pruned)
}

/// Deletes the unused images that have one of these pins, like a prune. Returns the pins that the node may
/// remove. The other holders are left to the leader, so that one which hangs cannot cause an eviction here.
pub(super) async fn reclaim(
    service: &ImageService,
    node: &str,
    pins: &BTreeSet<String>,
) -> Result<Vec<String>, Status> {
    let store = service.storage.store();
    service.storage.fresh(None).await?;
    let deleted = delete_unused(store, |image| pins.contains(&image.pin)).await?;
    if !deleted.is_empty() {
        tracing::info!(node, ids = ?deleted, "deleted unused images to free a node's disk");
    }
    // The trash also has the images that an earlier request or another node has had deleted.
    let mut trash = keyspace::names(store, Trash::PREFIX.into())?;
    trash.retain(|pin| pins.contains(pin));
    Ok(trash)
}

/// Deletes the selected images that no tag, index or workload refers to, and returns their IDs.
async fn delete_unused(
    store: &Store,
    is_selected: impl Fn(&Image) -> bool,
) -> Result<BTreeSet<String>, Status> {
    let images = catalog::images(store)?;
    let selected = images.iter().filter(|image| is_selected(image));
    let unused = usage::unused(store, &images, selected).await?;
    let mut deleted = BTreeSet::new();
    for digest in unused {
        let delete = catalog::update(store, |edit| {
            let Some(image) = edit.get::<Image>(digest)?.filter(Image::is_dangling) else {
                return Ok(None);
            };
            for name in &image.names {
                edit.delete::<Name>(name);
            }
            edit.delete::<Image>(digest);
            edit.put(&image.pin, &Trash(image.copies.into_keys().collect()))?;
            Ok(Some(image.id))
        });
        deleted.extend(delete.await?);
    }
    Ok(deleted)
}
