//! Watches for parts of this process: first what exists, then changes; lists again by itself when left behind.
//!
//! Objects are told as the JSON that is stored, which costs no memory of its own: of some 100 000 pods, those who follow them hold
//! only what they have read out.

use std::{time::Duration, vec};

use bytes::Bytes;
use skiff_resources::Resource;
use skiff_store::{Entry, Event, Range, Revision, Watch};

use super::{Storage, prefix, seal::Seal};
use crate::status::Status;

/// One change.
#[derive(Clone, Debug)]
pub enum Change {
    /// Everything that exists follows, up to [`Synced`](Self::Synced): at the start, and after having been left behind.
    Listing,
    /// Created or changed, or listed.
    Applied(Bytes),
    /// Deleted, or no longer readable; the last state.
    Deleted(Bytes),
    /// What was not listed does not exist.
    Synced,
}

/// Follows the objects of a resource.
pub struct Follower {
    storage: Storage,
    resource: Resource,
    wanted: fn(&str) -> bool,
    /// What is still to be listed.
    listed: vec::IntoIter<Entry>,
    watch: Option<Watch>,
}

/// Pause before the next try when the store can't be read.
const RETRY: Duration = Duration::from_millis(100);
/// Objects listed at once.
const LISTED_AT_ONCE: usize = 256;
/// Changes looked at in one go, but for the rest of the store's last batch.
const SEEN_AT_ONCE: usize = 4096;

impl Storage {
    /// Follows the objects of a resource, in all namespaces, whose JSON is `wanted`: it has no spaces between its parts, and quotes
    /// within text are escaped, so that a member can be looked for as `"name":`. An object that is wanted no more is told once again. Those
    /// that are stored encrypted, and deletions, are always told.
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
    /// The next changes, in order, as many as there are, or none if nothing wanted is among them; `None` when the store is closed. Cancel
    /// safe.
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
                    // What goes wrong here does so again at the next call.
                    while events.len() < SEEN_AT_ONCE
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

    /// Begins to list.
    fn list(&mut self) -> Result<(), Status> {
        let (store, prefix) = (self.storage.store(), prefix(&self.resource, ""));
        let page = store.range(&Range {
            prefix: prefix.clone(),
            ..Range::default()
        })?;
        self.watch = Some(store.watch(&prefix, page.revision)?);
        self.listed = page.entries.into_iter();
        Ok(())
    }

    /// Adds the next ones of the listing, and its end.
    fn listing(&mut self, mut changes: Vec<Change>) -> Vec<Change> {
        let wanted = self.wanted;
        let listed = self.listed.by_ref().filter(|entry| is_told(entry, wanted));
        let next: Vec<_> = listed.take(LISTED_AT_ONCE).collect();
        let json = next
            .iter()
            .filter_map(|entry| self.json(entry, entry.mod_revision));
        changes.extend(json.map(Change::Applied));
        if self.listed.len() == 0 {
            changes.push(Change::Synced);
        }
        changes
    }

    /// What an event is to whoever follows.
    fn change(&self, event: &Event) -> Option<Change> {
        let is_told = |entry| is_told(entry, self.wanted);
        if !event.deleted && !is_told(&event.entry) && !event.previous.as_ref().is_some_and(is_told) {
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

    /// The object of an entry; none if it can't be read, which is no reason to miss the others.
    fn json(&self, entry: &Entry, revision: Revision) -> Option<Bytes> {
        self.storage.codec().plain(entry, revision).ok()
    }
}

fn is_told(entry: &Entry, wanted: fn(&str) -> bool) -> bool {
    Seal::is_sealed(&entry.value) || std::str::from_utf8(&entry.value).is_ok_and(wanted)
}
