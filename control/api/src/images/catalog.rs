//! The records of cluster images in the store.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use skiff_protocol::image::Blob;
use skiff_store::{Entry, Error, Op, Store, Txn};

use crate::{
    keyspace::{entries, unchanged_or_absent},
    status::Status,
};

const PREFIX: &str = "/skiff-images/";
const MAX_CONFLICTS: usize = 64;

/// A kind of record.
pub(super) trait Record: Serialize + DeserializeOwned {
    /// The prefix of this kind's store keys.
    const PREFIX: &'static str;
}

/// The record of a tag or of a name with a digest, stored under that name.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Name {
    /// The image's digest; `None` for a removed tag. Nodes forget only removed tags, because a name is also
    /// unknown after a restore.
    pub digest: Option<String>,
    pub set: Timestamp,
}

impl Record for Name {
    const PREFIX: &'static str = "/skiff-images/names/";
}

impl Name {
    pub fn new(digest: Option<String>) -> Self {
        Self {
            digest,
            set: Timestamp::now(),
        }
    }

    pub fn age(&self) -> Duration {
        Timestamp::now()
            .duration_since(self.set)
            .try_into()
            .unwrap_or_default()
    }
}

/// The record of a manifest or an index, stored under its digest.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Image {
    pub digest: String,
    pub media_type: String,
    /// The digest of the image's config; for an index, that of the first platform.
    pub id: String,
    /// The manifest itself, and every blob that it refers to at any depth.
    pub blobs: BTreeSet<Blob>,
    /// The [`Name`]s that lead to this image.
    pub names: BTreeSet<String>,
    /// The repositories that keep the image without a tag: it was pushed there by digest, and not for an
    /// index.
    pub kept_in: BTreeSet<String>,
    /// The ID of the image's pin on the nodes. Each record has a new one, so a late unpin cannot hit an image
    /// that was pushed again.
    pub pin: String,
    /// The nodes that have pinned the image, and whether each still had all blobs when last asked.
    pub copies: BTreeMap<String, bool>,
}

impl Record for Image {
    const PREFIX: &'static str = "/skiff-images/images/";
}

impl Image {
    pub fn tags(&self) -> impl Iterator<Item = &String> {
        self.names.iter().filter(|name| !name.contains('@'))
    }

    pub fn is_dangling(&self) -> bool {
        self.kept_in.is_empty() && self.tags().next().is_none()
    }

    /// Whether a node has all blobs, given its pins with the number of blobs of each.
    pub fn is_whole_in(&self, pins: &BTreeMap<String, usize>) -> bool {
        pins.get(&self.pin)
            .is_some_and(|blobs| *blobs >= self.blobs.len())
    }
}

/// The nodes that have yet to unpin a deleted image, stored under the image's pin.
#[derive(Serialize, Deserialize)]
pub(super) struct Trash(pub BTreeSet<String>);

impl Record for Trash {
    const PREFIX: &'static str = "/skiff-images/trash/";
}

fn key<R: Record>(name: &str) -> Bytes {
    [R::PREFIX, name].concat().into()
}

fn parse<R: Record>(entry: &Entry) -> Result<R, Status> {
    let corrupt = |error| Status::internal(format!("{:?} is corrupt: {error}", entry.key));
    serde_json::from_slice(&entry.value).map_err(corrupt)
}

/// Waits for a change of the catalog if there is no record below any of these prefixes.
pub(super) async fn wait_for_any(store: &Store, prefixes: &[&str]) {
    // A failed watch costs the caller only a pass that finds nothing to do.
    if let Ok(mut changes) = store.watch(PREFIX.as_bytes(), store.revision())
        && prefixes.iter().all(|prefix| store.count(prefix.as_bytes()) == 0)
    {
        let _ = changes.next().await;
    }
}

pub(super) fn get<R: Record>(store: &Store, name: &str) -> Result<Option<R>, Status> {
    store.get(&key::<R>(name)).as_ref().map(parse).transpose()
}

/// Returns the records whose names start with `prefix`.
pub(super) fn list<R: Record>(store: &Store, prefix: &str) -> Result<Vec<(String, R)>, Status> {
    let name = |entry: &Entry| String::from_utf8_lossy(&entry.key[R::PREFIX.len()..]).into_owned();
    let entries = entries(store, key::<R>(prefix))?;
    entries
        .iter()
        .map(|entry| Ok((name(entry), parse(entry)?)))
        .collect()
}

pub(super) fn images(store: &Store) -> Result<Vec<Image>, Status> {
    entries(store, Image::PREFIX)?.iter().map(parse).collect()
}

/// Returns a name's record, and its image unless it was removed.
pub(super) fn lookup(store: &Store, name: &str) -> Result<Option<(Name, Option<Image>)>, Status> {
    let Some(name) = get::<Name>(store, name)? else {
        return Ok(None);
    };
    let image = match &name.digest {
        Some(digest) => get(store, digest)?,
        None => None,
    };
    Ok(Some((name, image)))
}

/// Returns a name that ends with `suffix`.
pub(super) fn with_suffix(store: &Store, suffix: &str) -> Result<Option<String>, Status> {
    let mut names = list::<Name>(store, "")?.into_iter();
    Ok(names.find_map(|(name, record)| (record.digest.is_some() && name.ends_with(suffix)).then_some(name)))
}

/// Returns the digests that these images refer to.
pub(super) fn parts<'a>(images: impl Iterator<Item = &'a Image>) -> BTreeSet<&'a str> {
    let inner = |image: &'a Image| image.blobs.iter().filter(|blob| blob.digest != image.digest);
    images.flat_map(inner).map(|blob| blob.digest.as_str()).collect()
}

/// A transaction that fails if a record that it has read changes. It does not read its own writes.
pub(super) struct Edit<'a> {
    store: &'a Store,
    txn: Txn,
}

impl Edit<'_> {
    pub fn get<R: Record>(&mut self, name: &str) -> Result<Option<R>, Status> {
        let key = key::<R>(name);
        let entry = self.store.get(&key);
        self.txn.compare.push(unchanged_or_absent(key, entry.as_ref()));
        entry.as_ref().map(parse).transpose()
    }

    pub fn put<R: Record>(&mut self, name: &str, record: &R) -> Result<(), Status> {
        let value = crate::storage::plain(serde_json::to_vec(record).map_err(Status::internal)?);
        self.txn.ops.push(Op::Put(key::<R>(name), value));
        Ok(())
    }

    pub fn delete<R: Record>(&mut self, name: &str) {
        self.txn.ops.push(Op::Delete(key::<R>(name), None));
    }
}

/// Runs `change` on the current records and commits its writes. After a conflict, `change` runs again.
pub(super) async fn update<T>(
    store: &Store,
    mut change: impl FnMut(&mut Edit) -> Result<T, Status>,
) -> Result<T, Status> {
    for _ in 0..MAX_CONFLICTS {
        store.read_barrier().await?;
        let mut edit = Edit {
            store,
            txn: Txn::default(),
        };
        let result = change(&mut edit)?;
        if edit.txn.ops.is_empty() {
            return Ok(result);
        }
        match store.commit(edit.txn).await {
            Ok(_) => return Ok(result),
            Err(Error::Conflict { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(Status::conflicting(
        "the image is being changed by others; try again",
    ))
}
