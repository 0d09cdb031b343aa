//! In-process watches: a list followed by changes, with an automatic relist after falling behind.
//!
//! Objects are delivered as their stored JSON, which costs no extra memory: of some 100 000 pods, a consumer
//! holds only the fields that it extracts.

use std::{time::Duration, vec};

use bytes::Bytes;
use skiff_resources::Resource;
use skiff_store::{Entry, Event, Revision, StoredEntry, Watch};

use super::{Storage, prefix, seal::Seal};
use crate::status::Status;

/// One change.
#[derive(Clone, Debug)]
pub enum Change {
    /// A list of all objects follows, up to [`Synced`](Self::Synced). A follower gets this at the start and
    /// after falling behind.
    Listing,
    /// Created or changed, or listed.
    Applied(Bytes),
    /// Deleted, or no longer readable; the last state.
    Deleted(Bytes),
    /// The list is complete: an object that was not in it does not exist.
    Synced,
}

/// Follows the objects of a resource.
pub struct Follower {
    storage: Storage,
    resource: Resource,
    wanted: fn(&str) -> bool,
    /// The rest of the current list.
    listed: vec::IntoIter<StoredEntry>,
    watch: Option<Watch>,
}

/// The delay before a retry when the store cannot be read.
const RETRY: Duration = Duration::from_millis(100);
/// The batch size of a list.
const LIST_BATCH: usize = 256;
/// The batch size of changes, exceeded only to finish the store's last batch.
const EVENT_BATCH: usize = 4096;

impl Storage {
    /// Follows the objects of a resource, in all namespaces, whose JSON satisfies `wanted`. The JSON is
    /// compact and quotes within strings are escaped, so a member can be searched for as `"name":`. An object
    /// that stops matching is delivered once more. Encrypted objects and deletions are always delivered.
    pub fn follow(&self, resource: &Resource, wanted: fn(&str) -> bool) -> Follower {
        Follower {
            storage: self.clone(),
            resource: resource.clone(),
            wanted,
            listed: Vec::new().into_iter(),
            watch: None,
        }
    }
}

impl Follower {
    /// Returns the next available changes in order, which may be none if `wanted` rejects them all; `None`
    /// when the store is closed. Cancel safe.
    pub async fn next(&mut self) -> Option<Vec<Change>> {
        loop {
            let Some(watch) = &mut self.watch else {
                match self.list() {
                    Ok(()) => return Some(self.listing(vec![Change::Listing])),
                    Err(error) => {
                        tracing::debug!(resource = %self.resource.plural, %error, "listing for a follower failed");
                        tokio::time::sleep(RETRY).await;
                        continue;
                    }
                }
            };
            if self.listed.len() > 0 {
                return Some(self.listing(Vec::new()));
            }
            match watch.changed().await {
                Ok(()) => {
                    let mut events = Vec::new();
                    // A read error is ignored here, because it recurs at the next call.
                    while events.len() < EVENT_BATCH
                        && let Ok(more) = watch.read(usize::MAX)
                        && !more.is_empty()
                    {
                        events.extend(more);
                    }
                    return Some(events.iter().filter_map(|event| self.change(event)).collect());
                }
                Err(skiff_store::Error::Closed(_)) => return None,
                Err(_) => self.watch = None,
            }
        }
    }

    /// Lists the objects, and starts a watch at the revision of that list.
    fn list(&mut self) -> Result<(), Status> {
        let store = self.storage.store();
        let prefix = prefix(&self.resource, "");
        let page = self.storage.scan_stored(prefix.clone())?;
        self.watch = Some(store.watch(&prefix, page.revision)?);
        self.listed = page.entries.into_iter();
        Ok(())
    }

    /// Appends the next batch of the list, and its end marker.
    fn listing(&mut self, mut changes: Vec<Change>) -> Vec<Change> {
        let wanted = self.wanted;
        let listed = self
            .listed
            .by_ref()
            .map(StoredEntry::into_entry)
            .filter(|entry| is_delivered(entry, wanted));
        let next: Vec<_> = listed.take(LIST_BATCH).collect();
        let json = next
            .iter()
            .filter_map(|entry| self.json(entry, entry.mod_revision));
        changes.extend(json.map(Change::Applied));
        if self.listed.len() == 0 {
            changes.push(Change::Synced);
        }
        changes
    }

    /// Converts a store event to a change.
    fn change(&self, event: &Event) -> Option<Change> {
        let is_delivered = |entry| is_delivered(entry, self.wanted);
        if !event.deleted && !is_delivered(&event.entry) && !event.previous.as_ref().is_some_and(is_delivered)
        {
            return None;
        }
        let Some(json) = self.json(&event.entry, event.revision) else {
            // It has become unreadable, and no listing would have it.
            let previous = event.previous.as_ref()?;
            return self.json(previous, previous.mod_revision).map(Change::Deleted);
        };
        Some(if event.deleted {
            Change::Deleted(json)
        } else {
            Change::Applied(json)
        })
    }

    /// Returns the object of an entry; `None` if it is unreadable, which must not hide the others.
    fn json(&self, entry: &Entry, revision: Revision) -> Option<Bytes> {
        self.storage.codec().plain(entry, revision).ok()
    }
}

fn is_delivered(entry: &Entry, wanted: fn(&str) -> bool) -> bool {
    Seal::is_sealed(&entry.value) || std::str::from_utf8(&entry.value).is_ok_and(wanted)
}
