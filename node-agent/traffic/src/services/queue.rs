//! The Services that wait to be applied. Each namespace has at most one batch under way, and waits for no
//! other namespace's. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque},
    net::IpAddr,
};

/// The number of Services, ports and endpoints at which a batch takes no further Service.
const BATCH_SIZE: usize = 1024;

/// Returns the namespace in `namespace/name`.
pub(super) fn namespace_of(service: &str) -> &str {
    service.split_once('/').map_or("", |(namespace, _)| namespace)
}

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

/// Finds the Services that have returned a cluster IP. Another namespace may get that address, so their
/// listeners close at the start of their namespace's next batch, however long its queue is.
#[derive(Default)]
pub(super) struct ClusterIps {
    latest: HashMap<String, Vec<IpAddr>>,
    /// The Services that the proxy may still have at a returned address, by namespace.
    stale: HashMap<String, BTreeSet<String>>,
}

impl ClusterIps {
    /// Records the addresses that a Service has now.
    pub fn note(&mut self, name: &str, addresses: Vec<IpAddr>) {
        let before = self.latest.remove(name).unwrap_or_default();
        if before.iter().any(|address| !addresses.contains(address)) {
            let stale = self.stale.entry(namespace_of(name).to_owned());
            stale.or_default().insert(name.to_owned());
        }
        if !addresses.is_empty() {
            self.latest.insert(name.to_owned(), addresses);
        }
    }

    /// Returns the Services of a namespace that have returned an address since the last call.
    pub fn take_stale(&mut self, namespace: &str) -> BTreeSet<String> {
        self.stale.remove(namespace).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_stale_once_after_it_has_returned_an_address() {
        let ips = |lasts: &[u8]| Vec::from_iter(lasts.iter().map(|last| IpAddr::from([10, 96, 0, *last])));
        let mut known = ClusterIps::default();
        for (addresses, is_stale) in [
            (&[1][..], false),
            (&[1, 2], false),
            (&[3], true),
            (&[3], false),
            (&[], true),
        ] {
            known.note("red/web", ips(addresses));
            assert!(known.take_stale("blue").is_empty());
            assert_eq!(known.take_stale("red").contains("red/web"), is_stale);
        }
        assert!(known.latest.is_empty());
    }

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
