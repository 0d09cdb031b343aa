//! Removes names and images, which happens only at a user's request.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::Method;
use skiff_protocol::image::{Prune, Pruned, repository};
use skiff_store::{Store, key};

use super::{
    ImageService,
    catalog::{self, Image, Name, Trash},
    copies, holders,
};
use crate::status::Status;

/// How long a removed tag is remembered, for the nodes that have cached it.
const TOMBSTONE_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
const PRUNE_TIMEOUT: Duration = Duration::from_secs(240);
const PARALLEL_NODES: usize = 16;
/// The built-in kinds whose objects keep an image by naming its digest. Old revisions count, for rollbacks.
const USERS: [(&str, &str); 10] = [
    ("", "pods"),
    ("", "podtemplates"),
    ("", "replicationcontrollers"),
    ("apps", "deployments"),
    ("apps", "replicasets"),
    ("apps", "statefulsets"),
    ("apps", "daemonsets"),
    ("apps", "controllerrevisions"),
    ("batch", "jobs"),
    ("batch", "cronjobs"),
];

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
                pruned.bytes = pruned.bytes.saturating_add(more.bytes);
            }
            Err(status) => pruned.failures.push(status.message),
        }
    }
    expire_tombstones(store).await?;
    Ok(pruned)
}

async fn expire_tombstones(store: &Store) -> Result<(), Status> {
    let is_expired = |name: &Name| name.digest.is_none() && name.age() > TOMBSTONE_LIFETIME;
    let mut names = catalog::list::<Name>(store, "")?;
    names.retain(|(_, record)| is_expired(record));
    for (name, _) in names {
        let delete = catalog::update(store, |edit| {
            if edit.get(&name)?.as_ref().is_some_and(is_expired) {
                edit.delete::<Name>(&name);
            }
            Ok(())
        });
        delete.await?;
    }
    Ok(())
}

/// Returns the key prefixes of [`USERS`] and of all custom resources, from any of which an operator may
/// create pods later.
fn user_prefixes(store: &Store) -> Result<Vec<Bytes>, Status> {
    let definitions = key::prefix("apiextensions.k8s.io", "customresourcedefinitions", Some(""));
    let stored = catalog::entries(store, definitions.clone())?;
    // The name of a definition is `PLURAL.GROUP`.
    let names = stored.iter().filter_map(|entry| {
        str::from_utf8(&entry.key[definitions.len()..])
            .ok()?
            .split_once('.')
    });
    let kinds = USERS
        .into_iter()
        .chain(names.map(|(plural, group)| (group, plural)));
    Ok(kinds
        .map(|(group, plural)| key::prefix(group, plural, None))
        .collect())
}

/// Deletes the selected images that no tag, index or workload refers to, and returns their IDs.
async fn delete_unused(
    store: &Store,
    is_selected: impl Fn(&Image) -> bool,
) -> Result<BTreeSet<String>, Status> {
    let images = catalog::images(store)?;
    let mut unused: BTreeSet<_> = images
        .iter()
        .filter(|image| image.is_dangling() && is_selected(image))
        .map(|image| image.digest.as_str())
        .collect();
    let prefix = memchr::memmem::Finder::new("sha256:");
    // The stored bytes are searched, so an object that does not parse keeps its images too.
    for kind in user_prefixes(store)? {
        for entry in catalog::entries(store, kind)? {
            for start in prefix.find_iter(&entry.value) {
                let digest = entry
                    .value
                    .get(start..start + prefix.needle().len() + 64)
                    .unwrap_or_default();
                unused.remove(str::from_utf8(digest).unwrap_or_default());
            }
            tokio::task::coop::consume_budget().await;
        }
    }
    let parts = catalog::parts(images.iter().filter(|image| !unused.contains(&*image.digest)));
    let mut deleted = BTreeSet::new();
    for digest in &unused - &parts {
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
