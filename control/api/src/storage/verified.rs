//! Remembers which stored objects have been verified, so that reads can go on copying bytes.

use std::{
    collections::{HashMap, HashSet},
    hash::{BuildHasher as _, RandomState},
};

use parking_lot::Mutex;
use skiff_store::{Revision, Store};

/// Entries that are kept whatever the size of the store.
const SLACK: usize = 4096;

/// Verdicts by a keyed hash of the object's key. Losing one only costs another verification.
#[derive(Default)]
pub(crate) struct Verified {
    hasher: RandomState,
    /// The two newest sound revisions, oldest first: a watch event has the object before and after.
    sound: Mutex<HashMap<u64, [Revision; 2]>>,
    logged: Mutex<HashSet<(u64, Revision)>>,
}

impl Verified {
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

    /// Whether a fault of this revision is yet to be logged. Every read meets it again.
    pub(crate) fn should_log(&self, key: &[u8], revision: Revision) -> bool {
        let mut logged = self.logged.lock();
        if logged.len() >= 16 * SLACK {
            logged.clear();
        }
        logged.insert((self.hasher.hash_one(key), revision))
    }
}
