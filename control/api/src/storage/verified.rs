//! Remembers which stored objects have been verified, so that reads can go on copying bytes.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    hash::{BuildHasher as _, RandomState},
};

use parking_lot::Mutex;
use skiff_store::{Revision, Store, Value};
use skiff_tasks::retention;

/// Entries that are kept whatever the size of the store.
const SLACK: usize = 4096;
/// The number of remembered proposals, and the size of the largest.
const MAX_PROPOSED: usize = 256;
const MAX_PROPOSED_BYTES: usize = 8 << 10;

/// Results by a keyed hash of the object's key. Losing one only costs another verification.
#[derive(Default)]
pub(crate) struct VerificationCache {
    hasher: RandomState,
    /// The two newest sound revisions, oldest first: a watch event has the object before and after.
    sound: Mutex<HashMap<u64, [Revision; 2]>>,
    logged: Mutex<HashSet<(u64, Revision)>>,
    /// Sound values without a revision yet. Watchers often read a write before its writer learns the
    /// revision. The value of a failed write stays until others displace it.
    proposed: Mutex<VecDeque<(u64, Value)>>,
}

impl VerificationCache {
    pub(crate) fn contains(&self, key: &[u8], revision: Revision) -> bool {
        let hash = self.hasher.hash_one(key);
        let sound = self.sound.lock();
        sound.get(&hash).is_some_and(|known| known.contains(&revision))
    }

    pub(crate) fn insert(&self, key: &[u8], revision: Revision, store: &Store) {
        let hash = self.hasher.hash_one(key);
        let mut sound = self.sound.lock();
        // Deletions are not tracked: start again when most entries must be of deleted objects.
        if sound.len() == sound.capacity() && sound.len() > 2 * store.stats().keys + SLACK {
            sound.clear();
        }
        let known = sound.entry(hash).or_insert([revision; 2]);
        if revision > known[1] {
            *known = [known[1], revision];
        } else if revision < known[1] && (revision > known[0] || known[0] == known[1]) {
            known[0] = revision;
        }
    }

    /// Remembers a sound value that is about to be written.
    pub(crate) fn propose(&self, key: &[u8], value: &Value) {
        if value.bytes.len() <= MAX_PROPOSED_BYTES {
            let hash = self.hasher.hash_one(key);
            let mut proposed = self.proposed.lock();
            proposed.truncate(retention::capacity(MAX_PROPOSED) - 1);
            proposed.push_front((hash, value.clone()));
        }
    }

    /// Forgets the oldest proposal for a key, once its revision is known.
    pub(crate) fn withdraw(&self, key: &[u8]) {
        let hash = self.hasher.hash_one(key);
        let mut proposed = self.proposed.lock();
        if let Some(at) = proposed.iter().rposition(|(of, _)| *of == hash) {
            proposed.remove(at);
        }
    }

    /// Whether `json` is a remembered proposal for this key, byte for byte except for the digits of its
    /// revision.
    pub(crate) fn was_proposed(&self, key: &[u8], json: &[u8]) -> bool {
        let hash = self.hasher.hash_one(key);
        let revision_in = |value: &Value| {
            let (before, after) = value.bytes.split_at_checked(value.revision_at? as usize)?;
            json.strip_prefix(before)?.strip_suffix(after)
        };
        self.proposed
            .lock()
            .iter()
            .filter(|(of, _)| *of == hash)
            .filter_map(|(_, value)| revision_in(value))
            .any(|revision| revision.iter().all(u8::is_ascii_digit))
    }

    /// Whether a fault of this revision is yet to be logged. Every read meets it again.
    pub(crate) fn should_log(&self, key: &[u8], revision: Revision) -> bool {
        let mut logged = self.logged.lock();
        if logged.len() >= 16 * SLACK {
            logged.clear();
        }
        logged.insert((self.hasher.hash_one(key), revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recent_proposal_vouches_only_for_its_own_bytes() {
        let verified = VerificationCache::default();
        let value = Value {
            bytes: "ab".into(),
            revision_at: Some(1),
        };
        verified.propose(b"key", &value);
        assert!(verified.was_proposed(b"key", b"a12b"));
        assert!(!verified.was_proposed(b"other", b"a12b"));
        for json in ["a1\"b", "x12b", "a12x", "a"] {
            assert!(!verified.was_proposed(b"key", json.as_bytes()), "{json}");
        }
        (0..MAX_PROPOSED).for_each(|_| verified.propose(b"other", &value));
        assert!(!verified.was_proposed(b"key", b"a12b"));
    }
}
