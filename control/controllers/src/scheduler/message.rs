//! The messages for an unschedulable pod, in Kubernetes' wording.

use std::collections::BTreeMap;

/// The preemption result of a node on which removing pods cannot make the pod fit.
pub const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
/// The message in a cluster without nodes.
pub const NO_NODES: &str = "no nodes available to schedule pods";

/// Numbers of nodes by the reason that rules them out.
#[derive(Default)]
pub struct Tally(BTreeMap<String, usize>);

impl Tally {
    /// Counts `nodes` more nodes for a reason.
    pub fn add(&mut self, reason: &str, nodes: usize) {
        match self.0.get_mut(reason) {
            Some(count) => *count += nodes,
            None if nodes > 0 => {
                self.0.insert(reason.to_owned(), nodes);
            }
            None => {}
        }
    }

    /// Formats `0/3 nodes are available: 1 Insufficient cpu, 2 Too many pods.`
    pub fn summary(&self, total: usize) -> String {
        let mut parts: Vec<_> = self.0.iter().map(|(text, n)| format!("{n} {text}")).collect();
        parts.sort();
        unavailable(total, &parts.join(", "))
    }
}

/// Formats `0/3 nodes are available: WHY.`
pub fn unavailable(total: usize, why: &str) -> String {
    format!("0/{total} nodes are available: {why}.")
}
