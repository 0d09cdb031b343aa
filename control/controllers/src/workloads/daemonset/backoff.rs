//! The backoff between replacements of a DaemonSet's failed pods on one node. A new leader starts without one.

use std::{collections::HashMap, time::Duration};

use jiff::{SignedDuration, Timestamp};

const INITIAL: SignedDuration = SignedDuration::from_secs(1);
const MAX: SignedDuration = SignedDuration::from_mins(15);

/// The recent replacements for one generation of one DaemonSet.
#[derive(Clone, Debug, Default)]
pub struct Backoff {
    /// The time of the last replacement and the delay after it, by node.
    nodes: HashMap<String, (Timestamp, SignedDuration)>,
}

impl Backoff {
    /// The time until a failed pod on `node` may be replaced, or `None` if it may be now.
    pub fn remaining(&self, node: &str, now: Timestamp) -> Option<Duration> {
        let (last, delay) = self.nodes.get(node)?;
        let left = *delay - now.duration_since(*last);
        left.is_positive().then(|| left.unsigned_abs())
    }

    /// Records a replacement, which doubles the node's delay. Nodes without one for twice the longest delay start over.
    pub fn record(&mut self, node: &str, now: Timestamp) {
        self.nodes
            .retain(|_, (last, _)| now.duration_since(*last) < MAX * 2);
        let delay = self
            .nodes
            .get(node)
            .map_or(INITIAL, |(_, delay)| (*delay * 2).min(MAX));
        self.nodes.insert(node.to_owned(), (now, delay));
    }
}
