//! The state that outlives a table: backend groups by name, and counters by their labels.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::{Arc, Weak},
};

use crate::{BackendGroup, Reach, backend::Group, report::RouteLabels, stats::RouteStats};

/// The backend groups and counters that tables share. Requests never use the registry.
#[derive(Default)]
pub(crate) struct Registry {
    configured: HashMap<String, Arc<Group>>,
    groups: WeakMap<String, Group>,
    stats: WeakMap<RouteLabels, RouteStats>,
}

impl Registry {
    /// Returns the same group to routes and to endpoints, whichever names it first.
    pub fn group(&mut self, name: &str) -> Arc<Group> {
        self.groups.get_or_default(name.to_owned())
    }

    pub fn stats(&mut self, labels: RouteLabels) -> Arc<RouteStats> {
        self.stats.get_or_default(labels)
    }

    pub fn set_backends(&mut self, name: &str, backends: &BackendGroup, reach: Reach) {
        let group = self.group(name);
        group.set(backends, reach);
        self.configured.insert(name.to_owned(), group);
    }

    pub fn remove_backends(&mut self, name: &str) {
        if let Some(group) = self.configured.remove(name) {
            group.set(&BackendGroup::default(), group.reach());
        }
    }
}

/// A map of weak references. Dead entries are swept whenever the map has doubled.
struct WeakMap<K, V> {
    entries: HashMap<K, Weak<V>>,
    sweep_at: usize,
}

impl<K, V> Default for WeakMap<K, V> {
    fn default() -> Self {
        Self {
            entries: HashMap::new(),
            sweep_at: 0,
        }
    }
}

impl<K: Eq + Hash, V: Default> WeakMap<K, V> {
    fn get_or_default(&mut self, key: K) -> Arc<V> {
        if self.entries.len() > self.sweep_at {
            self.entries.retain(|_, value| value.strong_count() > 0);
            self.sweep_at = 2 * self.entries.len();
        }
        let entry = self.entries.entry(key).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let value = Arc::default();
            *entry = Arc::downgrade(&value);
            value
        })
    }
}
