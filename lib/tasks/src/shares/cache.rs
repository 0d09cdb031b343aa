//! A cache in which a flood evicts only the entries of tenants that have many.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, Hash, RandomState},
    time::{Duration, Instant},
};

use lru::LruCache;

use crate::retention;

/// A cache with a fixed number of entries, each of which counts for the tenant that added it. A tenant with
/// fewer entries than the average loses none that it still uses. Among the others, the least recently used
/// entry goes first.
#[derive(Debug)]
pub struct Cache<K: Hash + Eq, V> {
    entries: LruCache<K, Entry<V>>,
    /// The number of entries of each tenant, keyed by the tenant's hash. A tenant without entries has no
    /// count.
    counts: HashMap<u64, usize>,
    hasher: RandomState,
    capacity: usize,
    idle_time: Duration,
}

#[derive(Debug)]
struct Entry<V> {
    tenant: u64,
    used: Instant,
    value: V,
}

impl<V> Entry<V> {
    fn touch(&mut self) -> &mut V {
        self.used = Instant::now();
        &mut self.value
    }
}

impl<K: Hash + Eq + Clone, V> Cache<K, V> {
    /// Creates a cache of `capacity` entries, which takes no memory for them yet. An entry that is not used
    /// for `idle_time` loses its protection, or the leftovers of departed tenants would fill the cache.
    pub fn new(capacity: usize, idle_time: Duration) -> Self {
        Self {
            entries: LruCache::unbounded(),
            counts: HashMap::new(),
            hasher: RandomState::new(),
            capacity: retention::capacity(capacity),
            idle_time: retention::lifetime(idle_time),
        }
    }

    /// Returns a value, whichever tenant added it, and notes that it was used.
    pub fn get<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: std::borrow::Borrow<Q>,
    {
        self.entries.get_mut(key).map(Entry::touch)
    }

    /// Adds or replaces a value.
    pub fn insert(&mut self, tenant: impl Hash, key: K, value: V) {
        self.remove(&key);
        self.get_or_insert_with(tenant, key, || value);
    }

    /// Returns the value as [`Self::get`] does, after adding the result of `new` if the key is absent.
    pub fn get_or_insert_with(&mut self, tenant: impl Hash, key: K, new: impl FnOnce() -> V) -> &mut V {
        if self.entries.len() >= self.capacity && !self.entries.contains(&key) {
            self.evict();
        }
        let entry = self.entries.get_or_insert_mut(key, || {
            let tenant = self.hasher.hash_one(tenant);
            *self.counts.entry(tenant).or_default() += 1;
            Entry {
                tenant,
                used: Instant::now(),
                value: new(),
            }
        });
        entry.touch()
    }

    /// Removes a value, if it is there.
    pub fn remove(&mut self, key: &K) {
        if let Some(Entry { tenant, .. }) = self.entries.pop(key)
            && let Some(count) = self.counts.remove(&tenant).filter(|count| *count > 1)
        {
            self.counts.insert(tenant, count - 1);
        }
    }

    /// Removes the first entry in the order of eviction that is not protected. There is one, because some
    /// tenant has at least the average.
    fn evict(&mut self) {
        let now = Instant::now();
        while let Some((key, entry)) = self.entries.peek_lru() {
            let may_go = now - entry.used >= self.idle_time
                || self.counts[&entry.tenant] * self.counts.len() >= self.entries.len();
            let key = key.clone();
            if may_go {
                self.remove(&key);
                return;
            }
            // A protected entry moves to the end of the order, or every eviction during a flood would pass it
            // again.
            self.entries.promote(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn no_flood_evicts_an_entry_of_a_tenant_with_less_than_an_equal_share() {
        for seed in 0..100 {
            let mut random = StdRng::seed_from_u64(seed);
            let capacity = random.random_range(20..100);
            let floods = random.random_range(1..6);
            let mut cache = Cache::new(capacity, Duration::MAX);
            let own = capacity / (floods + 1) - 1;
            (0..own).for_each(|key| cache.insert("blue", key, ()));
            for _ in 0..500 {
                let tenant = random.random_range(0..floods);
                let key = own + random.random_range(0..300);
                match random.random_range(0..6) {
                    0 => cache.remove(&key),
                    1 => cache.insert(tenant, key, ()),
                    _ => *cache.get_or_insert_with(tenant, key, || ()),
                }
                assert!(cache.entries.len() <= capacity, "seed {seed}");
                assert_eq!(
                    cache.counts.values().sum::<usize>(),
                    cache.entries.len(),
                    "seed {seed}"
                );
            }
            assert!((0..own).all(|key| cache.get(&key).is_some()), "seed {seed}");
        }
    }

    #[test]
    fn an_eviction_leaves_no_protected_entries_for_the_next_one_to_pass() {
        let mut cache = Cache::new(100, Duration::MAX);
        (0..40).for_each(|key| cache.insert("light", key, ()));
        (100..=160).for_each(|key| cache.insert("flood", key, ()));
        assert_eq!(cache.entries.peek_lru().map(|(key, _)| *key), Some(101));
    }

    #[test]
    fn the_idle_entries_of_departed_tenants_make_room_for_a_live_one() {
        let mut cache = Cache::new(50, Duration::ZERO);
        (100..200).for_each(|key| cache.insert(key, key, ()));
        (0..20).for_each(|key| cache.insert("live", key, ()));
        assert!((0..20).all(|key| cache.get(&key).is_some()));
    }

    #[test]
    fn a_lone_tenant_loses_its_least_recently_used_entry() {
        let mut cache = Cache::new(2, Duration::MAX);
        cache.insert("", 1, ());
        cache.insert("", 2, ());
        cache.get(&1);
        cache.insert("", 3, ());
        assert_eq!(
            [1, 2, 3].map(|key| cache.get(&key).is_some()),
            [true, false, true]
        );
    }
}
