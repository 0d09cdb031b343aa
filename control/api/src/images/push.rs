//! The last step of a push: nodes pin the blobs of a manifest, and only then does its name change.
//!
//! 1. The blobs have streamed through the server to the best node of `holders.rs`, which verifies and syncs
//!    them.
//! 2. At the manifest, that node pins the blobs, and a second node copies and pins them.
//! 3. One transaction records the holders and moves the name.
//!
//! A crash before the last step changes no name. Blobs without a pin can be collected after an hour, but pins
//! without a record only by a prune, so the restore of an older backup deletes nothing.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use http::Method;
use serde::Deserialize;
use sha2::{Digest as _, Sha256};
use skiff_protocol::image::{Blob, INDEX_TYPE, MANIFEST_TYPE, Pin, repository};
use skiff_store::Store;

use super::{
    ImageService,
    catalog::{self, Edit, Image, Name},
    copies,
    holders::{self, Link, MAX_TRIED},
    route,
};
use crate::{response::Body, status::Status, storage::meta};

const MAX_BLOBS: usize = 4096;
const MAX_NAMES: usize = 1024;
/// How long a push waits for the second copy. After that, the leader completes the copy.
const COPY_TIMEOUT: Duration = Duration::from_secs(30);
const ATTEMPTS: usize = 3;
const MEDIA_TYPES: [&str; 4] = [
    MANIFEST_TYPE,
    INDEX_TYPE,
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];

/// A manifest or an index.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    media_type: Option<String>,
    config: Option<Blob>,
    layers: Option<Vec<Blob>>,
    manifests: Option<Vec<Blob>>,
}

fn invalid(reason: impl ToString) -> Status {
    Status::new(400, "MANIFEST_INVALID", reason.to_string())
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// Stores a manifest or an index under `name`.
pub(super) async fn put(
    service: &ImageService,
    user: &str,
    name: &str,
    bytes: Bytes,
    media_type: &str,
) -> Result<Image, Status> {
    let store = service.storage.store();
    service.storage.fresh(None).await?;
    let (mut image, parts) = describe(store, name, &bytes, media_type)?;
    let mut link = Link::to_best(service, user).await?;
    let upload = format!("/images/uploads/{}", meta::new_uid());
    link.call::<u64>(Method::POST, &upload, Body::empty()).await?;
    link.call::<u64>(Method::PATCH, &upload, Body::full(bytes))
        .await?;
    link.call::<()>(Method::PUT, &format!("{upload}/{}", image.digest), Body::empty())
        .await?;
    for _ in 0..ATTEMPTS {
        let known = catalog::get::<Image>(store, &image.digest)?.map(|known| known.pin);
        image.pin = known.clone().unwrap_or_else(meta::new_uid);
        pin_first(service, &mut link, &image).await?;
        image.copies = [(link.node.clone(), true)].into();
        // If the second copy fails now, `copies::maintain` makes it later.
        if let Ok(Some(node)) = tokio::time::timeout(COPY_TIMEOUT, copies::add(service, &image)).await {
            image.copies.insert(node, true);
        }
        if let Some(image) =
            catalog::update(store, |edit| record(edit, name, &image, &parts, known.as_ref())).await?
        {
            tracing::info!(name, digest = image.digest, "an image was pushed");
            return Ok(image);
        }
    }
    Err(Status::conflicting(
        "the image was removed during the push; push it again",
    ))
}

/// Parses a manifest. For an index, also returns the digests of the manifests that the repository has:
/// `docker save` leaves out the platforms that it has not pulled.
fn describe(
    store: &Store,
    name: &str,
    bytes: &[u8],
    media_type: &str,
) -> Result<(Image, BTreeSet<String>), Status> {
    let digest = sha256(bytes);
    if name.split_once('@').is_some_and(|(_, given)| given != digest) {
        return Err(Status::new(
            400,
            "DIGEST_INVALID",
            format!("the manifest has the digest {digest}"),
        ));
    }
    let document: Document = skiff_formats::go_json::from_slice(bytes).map_err(invalid)?;
    let implied = if document.manifests.is_some() {
        INDEX_TYPE
    } else {
        MANIFEST_TYPE
    };
    let declared = document.media_type.as_deref().unwrap_or(media_type);
    let mut image = Image {
        media_type: MEDIA_TYPES
            .into_iter()
            .find(|known| *known == declared)
            .unwrap_or(implied)
            .into(),
        blobs: [Blob {
            digest: digest.clone(),
            size: bytes.len() as u64,
        }]
        .into(),
        digest,
        ..Image::default()
    };
    let mut parts = BTreeSet::new();
    match (document.config, document.manifests) {
        (Some(config), None) => {
            image.id.clone_from(&config.digest);
            image
                .blobs
                .extend(document.layers.into_iter().flatten().chain([config]));
        }
        (None, Some(entries)) if entries.len() <= MAX_NAMES => {
            for entry in entries.iter().rev() {
                if let Some((_, Some(part))) =
                    catalog::lookup(store, &format!("{}@{}", repository(name), entry.digest))?
                {
                    image.id = part.id;
                    image.blobs.extend(part.blobs);
                    parts.insert(part.digest);
                }
            }
            if parts.is_empty() {
                return Err(Status::new(
                    400,
                    "MANIFEST_BLOB_UNKNOWN",
                    "push the manifests of an index first",
                ));
            }
        }
        _ => {
            return Err(invalid(format!(
                "neither a manifest of schema 2 nor an index of up to {MAX_NAMES} entries"
            )));
        }
    }
    // An earlier push of this index may have had other platforms.
    if let Some(known) = catalog::get::<Image>(store, &image.digest)? {
        image.blobs.extend(known.blobs);
    }
    if image.blobs.len() > MAX_BLOBS {
        return Err(invalid(format!("an image may have at most {MAX_BLOBS} blobs")));
    }
    for blob in &image.blobs {
        route::digest(&blob.digest)?;
    }
    Ok((image, parts))
}

/// Pins an image on the node that took its uploads. Blobs that the client skipped, or sent while another node
/// was best, are copied.
async fn pin_first(service: &ImageService, link: &mut Link<'_>, image: &Image) -> Result<(), Status> {
    let images = catalog::images(service.storage.store())?;
    let mut sources = copies::holders_of(
        service,
        images
            .iter()
            .filter(|other| !other.blobs.is_disjoint(&image.blobs)),
    );
    let others: Vec<_> = holders::candidates(service)?
        .into_iter()
        .take(MAX_TRIED)
        .filter(|node| !sources.contains(node))
        .collect();
    sources.extend(others);
    let pin = Pin {
        blobs: image.blobs.iter().cloned().collect(),
        sources,
    };
    let body = Body::full(serde_json::to_vec(&pin).map_err(Status::internal)?);
    let pinned = link
        .call(Method::PUT, &format!("/images/pins/{}", image.pin), body)
        .await;
    pinned.map_err(|status| match status.code {
        404 => Status::new(400, "MANIFEST_BLOB_UNKNOWN", status.message),
        _ => status,
    })
}

/// Records a pinned image and moves `name` to it. `None` if the image's pin is no longer `known_pin`.
fn record(
    edit: &mut Edit,
    name: &str,
    pinned: &Image,
    parts: &BTreeSet<String>,
    known_pin: Option<&String>,
) -> Result<Option<Image>, Status> {
    let known = edit.get::<Image>(&pinned.digest)?;
    if known.as_ref().map(|known| &known.pin) != known_pin
        || known
            .as_ref()
            .is_some_and(|known| !known.blobs.is_subset(&pinned.blobs))
    {
        return Ok(None);
    }
    let mut image = known.unwrap_or_else(|| pinned.clone());
    if image.blobs != pinned.blobs {
        image.copies.values_mut().for_each(|is_whole| *is_whole = false);
        image.blobs.clone_from(&pinned.blobs);
    }
    image.copies.extend(pinned.copies.clone());
    if name.contains('@') {
        image.kept_in.insert(repository(name).into());
    }
    let previous = edit.get::<Name>(name)?.and_then(|name| name.digest);
    let others: BTreeSet<_> = parts
        .iter()
        .chain(&previous)
        .filter(|digest| **digest != image.digest)
        .collect();
    for digest in others {
        if let Some(mut other) = edit.get::<Image>(digest)? {
            other.names.remove(name);
            if parts.contains(digest) {
                other.kept_in.remove(repository(name));
            }
            edit.put(digest, &other)?;
        }
    }
    for name in BTreeSet::from([name.to_owned(), format!("{}@{}", repository(name), image.digest)]) {
        edit.put(&name, &Name::new(Some(image.digest.clone())))?;
        image.names.insert(name);
    }
    if image.names.len() > MAX_NAMES {
        return Err(invalid(format!("an image may have at most {MAX_NAMES} names")));
    }
    edit.put(&image.digest, &image)?;
    Ok(Some(image))
}
