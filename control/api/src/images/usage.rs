//! Finds out which images the cluster still needs, for its own removals and for those of nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use skiff_protocol::image::{Usage, UsageQuery};
use skiff_store::{Store, key};

use super::{
    ImageService,
    catalog::{self, Image, Name},
    copies,
};
use crate::{keyspace, status::Status};

/// How long a holder may take to confirm its copies. The node that asks may be waiting to evict a pod.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(4);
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

/// Returns the key prefixes of [`USERS`] and of all custom resources, from any of which an operator may
/// create pods later.
fn user_prefixes(store: &Store) -> Result<Vec<Bytes>, Status> {
    let definitions = key::prefix("apiextensions.k8s.io", "customresourcedefinitions", Some(""));
    let stored = keyspace::names(store, definitions)?;
    // The name of a definition is `PLURAL.GROUP`.
    let names = stored.iter().filter_map(|name| name.split_once('.'));
    let kinds = USERS
        .into_iter()
        .chain(names.map(|(plural, group)| (group, plural)));
    Ok(kinds
        .map(|(group, plural)| key::prefix(group, plural, None))
        .collect())
}

/// Returns those of `wanted` that an object names.
async fn named<'a>(store: &Store, mut wanted: BTreeSet<&'a str>) -> Result<BTreeSet<&'a str>, Status> {
    let mut named = BTreeSet::new();
    let prefix = memchr::memmem::Finder::new("sha256:");
    for kind in user_prefixes(store)? {
        if wanted.is_empty() {
            break;
        }
        // The stored bytes are searched, so an object that does not parse keeps its images too.
        for entry in keyspace::entries(store, kind)? {
            for start in prefix.find_iter(&entry.value) {
                let digest = entry
                    .value
                    .get(start..start + prefix.needle().len() + 64)
                    .unwrap_or_default();
                named.extend(wanted.take(str::from_utf8(digest).unwrap_or_default()));
            }
            tokio::task::coop::consume_budget().await;
        }
    }
    Ok(named)
}

/// Returns the digests of the `selected` images that no tag, object or index among `all` refers to.
pub(super) async fn unused<'a>(
    store: &Store,
    all: &'a [Image],
    selected: impl Iterator<Item = &'a Image>,
) -> Result<BTreeSet<&'a str>, Status> {
    let dangling = selected.filter(|image| image.is_dangling());
    let dangling: BTreeSet<_> = dangling.map(|image| image.digest.as_str()).collect();
    let unnamed = &dangling - &named(store, dangling.clone()).await?;
    let parts = catalog::parts(all.iter().filter(|image| !unnamed.contains(&*image.digest)));
    Ok(&unnamed - &parts)
}

/// Tells a node what the cluster knows about the images in its store.
pub(super) async fn answer(service: &ImageService, query: &UsageQuery) -> Result<Usage, Status> {
    let store = service.storage.store();
    service.storage.fresh(None).await?;
    let mut usage = Usage::default();
    for tag in &query.tags {
        if let Some(name) = catalog::get::<Name>(store, tag)? {
            usage.tags.insert(tag.clone(), name.digest);
        }
    }
    let targets: BTreeSet<_> = usage.tags.values().flatten().collect();
    let images = catalog::images(store)?;
    let is_asked = |image: &&Image| {
        query.digests.contains(&image.digest)
            || query.digests.contains(&image.id)
            || targets.contains(&image.digest)
    };
    let asked: Vec<_> = images.iter().filter(is_asked).collect();
    let (held, unconfirmed) = confirm(service, asked).await;
    let unused = unused(store, &images, unconfirmed.iter().copied()).await?;
    usage.held = held.iter().map(|image| image.digest.clone()).collect();
    for image in unconfirmed {
        if !unused.contains(&*image.digest) {
            usage.lost.extend([image.digest.clone(), image.id.clone()]);
        }
    }
    usage
        .tags
        .retain(|_, digest| digest.as_ref().is_none_or(|digest| usage.held.contains(digest)));
    let named = named(store, query.searched.iter().map(String::as_str).collect()).await?;
    usage.named = named.into_iter().map(str::to_owned).collect();
    Ok(usage)
}

/// Splits images into those that a holder has at this moment, and the others. The records do not suffice:
/// after a restore, they list copies that have been deleted.
async fn confirm<'a>(service: &ImageService, images: Vec<&'a Image>) -> (Vec<&'a Image>, Vec<&'a Image>) {
    let nodes = copies::holders_of(service, images.iter().copied());
    let mut requests = Vec::new();
    for node in &nodes {
        requests.push(tokio::time::timeout(
            CONFIRM_TIMEOUT,
            copies::pins_on(service, node),
        ));
    }
    // A holder that does not answer confirms nothing.
    let answers = join_all(requests).await.into_iter().flatten().flatten();
    let answers: Vec<BTreeMap<_, _>> = answers.collect();
    images
        .into_iter()
        .partition(|image| answers.iter().any(|pins| image.is_whole_in(pins)))
}
