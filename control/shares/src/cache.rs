//! A cache in which a flood evicts only the entries of those who have many.

use std::{
    collections::HashMap,
    hash::{BuildHasher as _, Hash, RandomState},
};

use lru::LruCache;

/// A cache with a fixed number of entries, each of which counts for the tenant that added it. A tenant with fewer entries than the
/// average loses none. Among the others, the least recently used entry goes first.
#[derive(Debug)]
pub struct Cache<K: Hash + Eq, V> {
    /// Each value has the hash of its tenant.
    entries: LruCache<K, (u64, V)>,
    /// Has no count for a tenant without entries.
    counts: HashMap<u64, usize>,
    hasher: RandomState,
    capacity: usize,
}

impl<K: Hash + Eq + Clone, V> Cache<K, V> {
    /// Creates a cache of `capacity` entries, which takes no memory for them yet.
    pub fn new(capacity: usize) -> Self {
        Self {
            entries: LruCache::unbounded(),
            counts: HashMap::new(),
            hasher: RandomState::new(),
            capacity,
        }
    }

    /// Returns a value, whichever tenant added it, and notes that it was used.
    pub fn get<Q: Hash + Eq + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: std::borrow::Borrow<Q>,
    {
        self.entries.get_mut(key).map(|(_, value)| value)
    }

    /// Adds or replaces a value.
    pub fn insert(&mut self, tenant: impl Hash, key: K, value: V) {
        self.remove(&key);
        self.get_or_insert_with(tenant, key, || value);
    }

    /// Like [`Self::get`], but adds the result of `new` if the key is absent.
    pub fn get_or_insert_with(&mut self, tenant: impl Hash, key: K, new: impl FnOnce() -> V) -> &mut V {
        if self.entries.len() >= self.capacity && !self.entries.contains(&key) {
            self.evict();
        }
        let entry = self.entries.get_or_insert_mut(key, || {
            let tenant = self.hasher.hash_one(tenant);
            *self.counts.entry(tenant).or_default() += 1;
            (tenant, new())
        });
        &mut entry.1
    }

    /// Removes a value, if it is there.
    pub fn remove(&mut self, key: &K) {
        if let Some((tenant, _)) = self.entries.pop(key)
            && let Some(count) = self.counts.remove(&tenant).filter(|count| *count > 1)
        {
            self.counts.insert(tenant, count - 1);
        }
    }

    fn evict(&mut self) {
        let has_many = |tenant| self.counts[tenant] * self.counts.len() >= self.entries.len();
        let oldest = self
            .entries
            .iter()
            .rev()
            .find(|(_, (tenant, _))| has_many(tenant));
        if let Some(key) = oldest.map(|(key, _)| key.clone()) {
            self.remove(&key);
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
            let (capacity, floods) = (random.random_range(20..100), random.random_range(1..6));
            let (mut cache, own) = (Cache::new(capacity), capacity / (floods + 1) - 1);
            (0..own).for_each(|key| cache.insert("blue", key, ()));
            for _ in 0..500 {
                let (tenant, key) = (random.random_range(0..floods), own + random.random_range(0..300));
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
    fn a_lone_tenant_loses_its_least_recently_used_entry() {
        let mut cache = Cache::new(2);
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
