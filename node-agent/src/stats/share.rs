//! The usage of a node that shares its machine with other nodes: that of its agent and pods. The machine's
//! usage would count once per node.

use std::collections::HashMap;

use rustix::time::{ClockId, clock_gettime};
use skiff_pod::processes::Process;
use skiff_pod_spec::pod;

use super::{
    resident,
    snapshot::{Counters, PodUsage},
};

/// Keeps the node's CPU time from falling when a pod ends.
#[derive(Debug, Default)]
pub(super) struct NodeShare {
    /// The CPU time in the previous sample, by pod UID.
    last_ns: HashMap<String, u64>,
    pods_ns: u64,
}

impl NodeShare {
    /// Returns the node's counters. Blocks.
    pub fn measure(&mut self, pods: &[PodUsage]) -> Counters {
        let before = std::mem::take(&mut self.last_ns);
        let mut memory = resident::memory(&[Process {
            pid: std::process::id(),
            ..Process::default()
        }]);
        for PodUsage { pod, usage, .. } in pods {
            let uid = pod::uid(pod);
            let cpu_ns = usage.counters.cpu_ns;
            self.pods_ns += cpu_ns.saturating_sub(before.get(uid).copied().unwrap_or(0));
            self.last_ns.insert(uid.to_owned(), cpu_ns);
            memory += usage.counters.memory;
        }
        let own = clock_gettime(ClockId::ProcessCPUTime);
        Counters {
            cpu_ns: self.pods_ns + (own.tv_sec * 1_000_000_000 + own.tv_nsec).unsigned_abs(),
            throttling: None,
            memory,
        }
    }
}
