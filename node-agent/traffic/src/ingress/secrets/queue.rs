//! The Secrets that are due to be read. Namespaces take turns, so the many names of one do not delay those of another.

use std::collections::{BTreeMap, HashSet, VecDeque};

/// Holds each `namespace/name` at most once.
#[derive(Default)]
pub(super) struct Queue {
    by_namespace: BTreeMap<String, VecDeque<String>>,
    /// The namespaces with names, the next first.
    turns: VecDeque<String>,
    queued: HashSet<String>,
}

impl Queue {
    pub fn push(&mut self, key: &str) {
        if !self.queued.insert(key.to_owned()) {
            return;
        }
        let namespace = namespace_of(key);
        let keys = self.by_namespace.entry(namespace.to_owned()).or_default();
        if keys.is_empty() {
            self.turns.push_back(namespace.to_owned());
        }
        keys.push_back(key.to_owned());
    }

    pub fn pop(&mut self) -> Option<String> {
        let namespace = self.turns.pop_front()?;
        let keys = self.by_namespace.get_mut(&namespace)?;
        let key = keys.pop_front()?;
        if keys.is_empty() {
            self.by_namespace.remove(&namespace);
        } else {
            self.turns.push_back(namespace);
        }
        self.queued.remove(&key);
        Some(key)
    }

    /// Removes the keys that `keep` rejects, and keeps the order of the others.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.queued.retain(|key| keep(key));
        self.by_namespace.retain(|_, keys| {
            keys.retain(|key| keep(key));
            !keys.is_empty()
        });
        self.turns
            .retain(|namespace| self.by_namespace.contains_key(namespace));
    }
}

pub(super) fn namespace_of(key: &str) -> &str {
    key.split_once('/').unwrap_or_default().0
}
