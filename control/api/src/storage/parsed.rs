//! Parsed objects: as long as somebody holds one, everybody gets the same; the youngest are held here.

use std::{
    collections::{HashMap, VecDeque},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use skiff_store::Revision;

/// How much JSON (not memory: that is several times more) the youngest may stand for.
const RECENT_BYTES: usize = 1 << 20;

/// One revision for each key.
#[derive(Default)]
pub(crate) struct Parsed(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    known: HashMap<Bytes, Known>,
    /// What was put, and its length as JSON, oldest first.
    recent: VecDeque<(Bytes, Revision, usize)>,
    recent_bytes: usize,
    sweep_at: usize,
}

struct Known {
    revision: Revision,
    value: Weak<Value>,
    /// While it is among the youngest. It goes with the next revision of its key, when it is still in the processor's caches.
    held: Option<Arc<Value>>,
}

impl Known {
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

    /// Notes an object of `size` bytes of JSON, unless a newer revision of it is known.
    pub fn put(&self, key: Bytes, revision: Revision, value: &Arc<Value>, size: usize) {
        let mut inner = self.0.lock();
        let is_newer = |known: &Known| known.revision > revision && known.is_alive();
        if inner.known.get(&key).is_some_and(is_newer) {
            return;
        }
        let known = Known {
            revision,
            value: Arc::downgrade(value),
            held: Some(value.clone()),
        };
        let replaced = inner.known.insert(key.clone(), known);
        inner.recent.push_back((key, revision, size));
        inner.recent_bytes += size;
        let oldest = inner.make_room();
        // They are taken apart when others may go on.
        drop(inner);
        drop((replaced, oldest));
    }
}

impl Inner {
    /// Returns the objects that are held no longer.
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
        // Neither an older one that comes late takes it away, nor the end of the first one's turn.
        put("a", 1);
        put("b", 3);
        let used = parsed.get(&"a".into(), 2).unwrap();
        assert_eq!(parsed.get(&"a".into(), 1), None);
        put("c", 4);
        assert_eq!(parsed.get(&"a".into(), 2), Some(used));
        assert_eq!(second.strong_count(), 0);
    }
}
