//! The lists of Nodes and of Services that every node reads, redacted and compressed once for all of them.
//!
//! No two lists have the same revision, but most of their items are the same. So a list is cut into *runs* of
//! items, and each run is cached as one part of a gzip stream. The keys decide where a run ends, so a new or
//! changed object leaves the other runs as they are.

use std::hash::{DefaultHasher, Hasher as _};

use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use skiff_resources::Resource;

use crate::{
    recent::RecentCache,
    response::gzip::{self, Compressor, Part},
    storage::{List, Object, Storage, api_version_of},
};

/// The size of the cache. The runs of 5,000 Nodes and 15,000 Services fill about a third of it.
const CACHE_BYTES: usize = 4 << 20;
/// The average number of items in a run. Longer runs compress slightly better, but are outdated sooner.
const RUN_ITEMS: usize = 64;

/// The compressed runs, by their [`fingerprint`].
pub(crate) struct SharedLists(Mutex<RecentCache<[u8; 32], Part>>);

impl Default for SharedLists {
    fn default() -> Self {
        Self(Mutex::new(RecentCache::new(CACHE_BYTES)))
    }
}

impl SharedLists {
    /// Whether a redacted list is one that all nodes read, and is long enough to gain from compression.
    pub(crate) fn is_worth_sharing(resource: &Resource, list: &List) -> bool {
        (resource.is("", "nodes") || resource.is("", "services")) && list.items.len() >= RUN_ITEMS / 2
    }

    /// Returns the chunks of a gzip stream with the redacted list as JSON.
    pub(crate) fn compress(&self, storage: &Storage, resource: &Resource, list: &List) -> Vec<Bytes> {
        self.assemble(
            &list.head(&api_version_of(resource), &resource.list_kind),
            &list.items,
            |run| {
                let mut items = run.to_vec();
                super::items(storage, resource, &mut items);
                List::join_items(resource, items)
            },
        )
    }

    /// Builds the stream, and calls `encode` for each run that is not in the cache.
    fn assemble(
        &self,
        head: &str,
        items: &[Object],
        mut encode: impl FnMut(&[Object]) -> Bytes,
    ) -> Vec<Bytes> {
        let mut compressor: Option<Compressor> = None;
        let mut stream = gzip::Stream::default();
        let mut chunks = vec![stream.add_plain(head.as_bytes())];
        for (index, run) in items.split_inclusive(ends_run).enumerate() {
            let key = fingerprint(run);
            let cached = self.0.lock().get(&key);
            let part = cached.unwrap_or_else(|| {
                let part = compressor.get_or_insert_default().compress(&encode(run));
                self.0.lock().put(key, part.clone(), part.bytes.len());
                part
            });
            if index > 0 {
                chunks.push(stream.add_plain(b","));
            }
            chunks.push(stream.add(&part));
        }
        chunks.push(stream.add_plain(List::TAIL));
        chunks.push(stream.end());
        chunks
    }
}

fn ends_run(item: &Object) -> bool {
    let mut hasher = DefaultHasher::new();
    hasher.write(&item.entry.key);
    hasher.finish().is_multiple_of(RUN_ITEMS as u64)
}

/// Identifies the content of a run. Tenants choose the keys, so the hash must resist collisions.
fn fingerprint(run: &[Object]) -> [u8; 32] {
    let mut hash = Sha256::new();
    for Object { entry, .. } in run {
        hash.update(entry.mod_revision.to_le_bytes());
        hash.update(entry.key.len().to_le_bytes());
        hash.update(&entry.key);
    }
    hash.finalize().into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use flate2::read::GzDecoder;
    use skiff_store::Entry;

    use super::*;

    fn item(name: u64, revision: u64) -> Object {
        Object {
            bytes: format!("[{name},{revision}]").into(),
            entry: Entry {
                key: name.to_string().into(),
                value: Bytes::new(),
                create_revision: 1,
                mod_revision: revision,
            },
        }
    }

    #[test]
    fn a_list_is_current_after_any_change_which_costs_at_most_two_runs() {
        let lists = SharedLists::default();
        let mut objects: BTreeMap<u64, u64> = (0..600).step_by(2).map(|name| (name, 1)).collect();
        for revision in 2..200 {
            let name = revision * revision * 7 % 601;
            match revision % 3 {
                0 => objects.remove(&name),
                _ => objects.insert(name, revision),
            };
            let expected = Vec::from_iter(objects.clone());
            let items = Vec::from_iter(expected.iter().map(|&(name, revision)| item(name, revision)));
            assert!(items.split_inclusive(ends_run).count() > 2);
            let mut encoded = 0;
            let chunks = lists.assemble(r#"{"items":["#, &items, |run| {
                encoded += 1;
                Vec::from_iter(run.iter().map(|item| &item.bytes[..]))
                    .join(&b',')
                    .into()
            });
            let json = std::io::read_to_string(GzDecoder::new(&chunks.concat()[..])).unwrap();
            assert_eq!(json, serde_json::json!({"items": expected}).to_string());
            assert!(revision == 2 || encoded <= 2, "{encoded} runs at {revision}");
        }
    }
}
