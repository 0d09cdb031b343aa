//! The Services that wait to be applied. Each namespace has at most one batch under way, and waits for no
//! other namespace's. No I/O.

use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};

use skiff_netns_proxy::namespace_of;

/// The number of Services, ports and endpoints at which a batch takes no further Service.
const BATCH_SIZE: usize = 1024;

#[derive(Default)]
pub(super) struct Queue {
    /// The waiting Services of each namespace, in the order of their first changes.
    waiting: BTreeMap<String, VecDeque<String>>,
    /// The Services in `waiting`.
    names: HashSet<String>,
    /// The namespaces that have a batch under way.
    busy: HashSet<String>,
}

impl Queue {
    /// Queues a Service, unless it is waiting already.
    pub fn push(&mut self, name: &str) {
        if self.names.insert(name.to_owned()) {
            let waiting = self.waiting.entry(namespace_of(name).to_owned());
            waiting.or_default().push_back(name.to_owned());
        }
    }

    /// Starts a batch for each namespace that has none under way, and returns their Services. `size_of`
    /// counts the ports and endpoints of a Service. [`Self::finish`] must follow for each namespace.
    pub fn start(&mut self, size_of: impl Fn(&str) -> usize) -> BTreeSet<String> {
        self.start_up_to(BATCH_SIZE, size_of)
    }

    /// Starts batches like [`Self::start`], but of any size.
    pub fn start_all(&mut self) -> BTreeSet<String> {
        self.start_up_to(usize::MAX, |_| 0)
    }

    fn start_up_to(&mut self, limit: usize, size_of: impl Fn(&str) -> usize) -> BTreeSet<String> {
        let mut started = BTreeSet::new();
        for (namespace, waiting) in &mut self.waiting {
            if !self.busy.insert(namespace.clone()) {
                continue;
            }
            let mut size = 0;
            while size < limit
                && let Some(name) = waiting.pop_front()
            {
                size += 1 + size_of(&name);
                self.names.remove(&name);
                started.insert(name);
            }
        }
        self.waiting.retain(|_, waiting| !waiting.is_empty());
        started
    }

    /// Records that the batch of a namespace has been applied.
    pub fn finish(&mut self, namespace: &str) {
        self.busy.remove(namespace);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_waits_only_for_its_own_batch_and_its_services_take_turns() {
        let mut queue = Queue::default();
        let mut start = |changed: &[&str], finished: &str| {
            changed.iter().for_each(|name| queue.push(name));
            queue.finish(finished);
            Vec::from_iter(queue.start(|name| if name == "red/wide" { 9000 } else { 2 }))
        };
        let all = ["red/wide", "red/a", "red/b", "red/a", "blue/web"];
        assert_eq!(start(&all, ""), ["blue/web", "red/wide"]);
        assert_eq!(start(&["red/wide", "blue/web"], "blue"), ["blue/web"]);
        assert_eq!(start(&[], "red"), ["red/a", "red/b", "red/wide"]);
        assert_eq!(start(&[], "red"), [""; 0]);
    }
}
