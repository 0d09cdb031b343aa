//! The cache for encoded bytes that several responses share.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use skiff_tasks::retention;

/// The weight of an item in addition to its bytes.
pub(crate) const OVERHEAD: usize = 128;

/// A cache of the most recent items, bounded by weight.
pub(crate) struct RecentCache<K, V> {
    known: BTreeMap<K, (V, usize)>,
    order: VecDeque<K>,
    weight: usize,
    most: usize,
}

impl<K: Clone + Ord, V: Clone> RecentCache<K, V> {
    pub(crate) fn new(most: usize) -> Self {
        Self {
            known: BTreeMap::new(),
            order: VecDeque::new(),
            weight: 0,
            most: retention::capacity(most),
        }
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.known.get(key).map(|(value, _)| value.clone())
    }

    /// Returns the lowest key in a range.
    pub(crate) fn first_key(&self, range: Range<K>) -> Option<&K> {
        self.known.range(range).next().map(|(key, _)| key)
    }

    /// Adds an item that weighs `bytes` plus the overhead. An existing item is kept.
    pub(crate) fn put(&mut self, key: K, value: V, bytes: usize) {
        if self.known.contains_key(&key) {
            return;
        }
        let weight = bytes + OVERHEAD;
        self.weight += weight;
        self.known.insert(key.clone(), (value, weight));
        self.order.push_back(key);
        while self.weight > self.most
            && let Some(oldest) = self.order.pop_front()
        {
            self.weight -= self.known.remove(&oldest).map_or(0, |(_, weight)| weight);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_youngest_are_kept_up_to_a_weight() {
        let mut recent = RecentCache::new(10 << 10);
        for number in 0..100 {
            recent.put(number, number, 1 << 10);
            assert_eq!(recent.get(&number), Some(number));
        }
        assert!(recent.weight <= 10 << 10 && recent.known.len() == recent.order.len());
        assert_eq!(recent.weight, recent.known.len() * ((1 << 10) + OVERHEAD));
        assert_eq!((recent.get(&99), recent.get(&0)), (Some(99), None));
    }
}
