//! The cache of parsed objects. An object is shared while any reader holds it, and the cache itself holds the
//! most recent ones.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_store::Revision;

/// The reason why an object was parsed. Each origin has its own queue of recent objects.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    Read,
    Written,
}

impl Origin {
    /// The size limit of the queue, as JSON. Parsed objects take about fifteen times as much.
    fn limit(self) -> usize {
        match self {
            Self::Read => 1 << 20,
            // Once an object has left the CPU caches, copying and freeing it costs more than parsing it
            // again.
            Self::Written => 64 << 10,
        }
    }
}

/// One revision for each key.
#[derive(Default)]
pub(crate) struct ParsedCache(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    known: HashMap<Bytes, CacheEntry>,
    /// The recent objects, indexed by [`Origin`].
    recent: [RecentQueue; 2],
    sweep_at: usize,
}

#[derive(Default)]
struct RecentQueue {
    /// The insertions with their lengths as JSON, oldest first.
    queue: VecDeque<(Bytes, Revision, usize)>,
    bytes: usize,
}

struct CacheEntry {
    revision: Revision,
    value: Weak<Value>,
    /// Keeps the object alive while it is recent. The next revision of its key drops it, while it is still in
    /// the CPU caches.
    held: Option<Arc<Value>>,
}

impl CacheEntry {
    fn is_alive(&self) -> bool {
        self.value.strong_count() > 0
    }
}

impl ParsedCache {
    pub fn get(&self, key: &Bytes, revision: Revision) -> Option<Arc<Value>> {
        let inner = self.0.lock();
        let known = inner.known.get(key)?;
        if known.revision != revision {
            return None;
        }
        known.value.upgrade()
    }

    /// Caches an object of `size` bytes of JSON, unless a newer revision is cached.
    pub fn put(&self, key: Bytes, revision: Revision, value: &Arc<Value>, size: usize, origin: Origin) {
        let mut inner = self.0.lock();
        let is_newer = |known: &CacheEntry| known.revision > revision && known.is_alive();
        if inner.known.get(&key).is_some_and(is_newer) {
            return;
        }
        let known = CacheEntry {
            revision,
            value: Arc::downgrade(value),
            held: Some(value.clone()),
        };
        let replaced = inner.known.insert(key.clone(), known);
        let recent = &mut inner.recent[origin as usize];
        recent.queue.push_back((key, revision, size));
        recent.bytes += size;
        let oldest = inner.make_room(origin);
        // The evicted objects are dropped after the lock is released.
        drop(inner);
        drop((replaced, oldest));
    }

    /// Drops every object, outside the lock.
    pub fn clear(&self) {
        let _all = std::mem::take(&mut *self.0.lock());
    }
}

impl Inner {
    /// Evicts the oldest objects until the queue of `origin` fits its limit, and returns them.
    fn make_room(&mut self, origin: Origin) -> Vec<Arc<Value>> {
        let mut oldest = Vec::new();
        let recent = &mut self.recent[origin as usize];
        while recent.bytes > origin.limit()
            && let Some((key, revision, size)) = recent.queue.pop_front()
        {
            recent.bytes -= size;
            if let Some(known) = self.known.get_mut(&key)
                && known.revision == revision
            {
                oldest.extend(known.held.take());
            }
        }
        if self.known.len() >= self.sweep_at.max(256) {
            self.known.retain(|_, known| known.is_alive());
            self.sweep_at = self.known.len() * 2;
        }
        oldest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_held_until_its_next_revision_or_until_others_need_the_room() {
        let parsed = ParsedCache::default();
        let put = |key: &'static str, revision| {
            let value = Arc::new(Value::from(revision));
            parsed.put(
                key.into(),
                revision,
                &value,
                Origin::Read.limit() / 2,
                Origin::Read,
            );
            Arc::downgrade(&value)
        };
        let first = put("a", 1);
        let second = put("a", 2);
        assert_eq!((first.strong_count(), second.strong_count()), (0, 1));
        // Neither a late older revision nor the eviction of the first insertion removes the second revision.
        put("a", 1);
        put("b", 3);
        let used = parsed.get(&"a".into(), 2).unwrap();
        assert_eq!(parsed.get(&"a".into(), 1), None);
        put("c", 4);
        assert_eq!(parsed.get(&"a".into(), 2), Some(used));
        assert_eq!(second.strong_count(), 0);
    }
}
