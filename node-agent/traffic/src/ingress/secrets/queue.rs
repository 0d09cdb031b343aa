//! The Secrets that are due to be read. Namespaces take turns, so the many names of one do not delay those of
//! another.

use std::collections::HashSet;

use skiff_netns_proxy::namespace_of;
use skiff_tasks::shares::{FairQueue, Limits};

/// A queue that holds each `namespace/name` at most once.
pub(super) struct Queue {
    fair_queue: FairQueue<String>,
    queued: HashSet<String>,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            fair_queue: FairQueue::new(Limits::new(1)),
            queued: HashSet::new(),
        }
    }
}

impl Queue {
    pub fn push(&mut self, key: &str) {
        if self.queued.insert(key.to_owned()) {
            self.fair_queue.push(namespace_of(key), key.to_owned());
        }
    }

    pub fn pop(&mut self) -> Option<String> {
        let (namespace, key) = self.fair_queue.start()?;
        self.fair_queue.finish(&namespace);
        self.queued.remove(&key);
        Some(key)
    }

    /// Removes the keys that `keep` rejects, and keeps the order of the others.
    pub fn retain(&mut self, keep: impl Fn(&str) -> bool) {
        self.queued.retain(|key| keep(key));
        self.fair_queue.retain(|key| keep(key));
    }
}
