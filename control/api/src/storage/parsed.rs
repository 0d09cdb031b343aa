//! The cache of parsed objects. An object is shared while any reader holds it, and the cache itself holds the most recent
//! ones.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_store::Revision;

/// The size limit of the recent objects, as JSON. Their memory is several times more.
const RECENT_BYTES: usize = 1 << 20;

/// One revision for each key.
#[derive(Default)]
pub(crate) struct Parsed(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    known: HashMap<Bytes, CacheEntry>,
    /// The recent insertions with their lengths as JSON, oldest first.
    recent: VecDeque<(Bytes, Revision, usize)>,
    recent_bytes: usize,
    sweep_at: usize,
}

struct CacheEntry {
    revision: Revision,
    value: Weak<Value>,
    /// Set while the object is recent. The next revision of its key drops it, while it is still in the CPU caches.
    held: Option<Arc<Value>>,
}

impl CacheEntry {
    fn is_alive(&self) -> bool {
        self.value.strong_count() > 0
    }
}

impl Parsed {
    pub fn get(&self, key: &Bytes, revision: Revision) -> Option<Arc<Value>> {
        let inner = self.0.lock();
        let known = inner.known.get(key)?;
        (known.revision == revision).then(|| known.value.upgrade())?
    }

    /// Caches an object of `size` bytes of JSON, unless a newer revision is cached.
    pub fn put(&self, key: Bytes, revision: Revision, value: &Arc<Value>, size: usize) {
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
        inner.recent.push_back((key, revision, size));
        inner.recent_bytes += size;
        let oldest = inner.make_room();
        // Drop the evicted objects after releasing the lock.
        drop(inner);
        drop((replaced, oldest));
    }
}

impl Inner {
    /// Returns the evicted objects.
    fn make_room(&mut self) -> Vec<Arc<Value>> {
        let mut oldest = Vec::new();
        while self.recent_bytes > RECENT_BYTES
            && let Some((key, revision, size)) = self.recent.pop_front()
        {
            self.recent_bytes -= size;
            let known = self
                .known
                .get_mut(&key)
                .filter(|known| known.revision == revision);
            oldest.extend(known.and_then(|known| known.held.take()));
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
        let parsed = Parsed::default();
        let put = |key: &'static str, revision| {
            let value = Arc::new(Value::from(revision));
            parsed.put(key.into(), revision, &value, RECENT_BYTES / 2);
            Arc::downgrade(&value)
        };
        let (first, second) = (put("a", 1), put("a", 2));
        assert_eq!((first.strong_count(), second.strong_count()), (0, 1));
        // Neither a late older revision nor the eviction of the first insertion removes it.
        put("a", 1);
        put("b", 3);
        let used = parsed.get(&"a".into(), 2).unwrap();
        assert_eq!(parsed.get(&"a".into(), 1), None);
        put("c", 4);
        assert_eq!(parsed.get(&"a".into(), 2), Some(used));
        assert_eq!(second.strong_count(), 0);
    }
}
