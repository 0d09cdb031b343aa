//! The backoff between replacements of a DaemonSet's failed pods on one node. A new leader starts without
//! one.

use std::{collections::HashMap, time::Duration};

use jiff::{SignedDuration, Timestamp};

const INITIAL: Duration = Duration::from_secs(1);
const MAX: Duration = Duration::from_mins(15);
/// The time after which a node's backoff starts over: twice the longest delay.
const RESET_AFTER: SignedDuration = SignedDuration::from_secs(2 * MAX.as_secs().cast_signed());

/// The recent replacements for one generation of one DaemonSet.
#[derive(Clone, Debug, Default)]
pub struct Backoff {
    /// The time of the last replacement and the delay after it, by node.
    nodes: HashMap<String, (Timestamp, Duration)>,
}

impl Backoff {
    /// The time until a failed pod on `node` may be replaced, or `None` if it may be now.
    pub fn remaining(&self, node: &str, now: Timestamp) -> Option<Duration> {
        let (last, delay) = self.nodes.get(node)?;
        let left = SignedDuration::try_from(*delay).ok()? - now.duration_since(*last);
        // A replacement in the future shows that the clock was set back.
        (left.is_positive() && *last <= now).then(|| left.unsigned_abs())
    }

    /// Records a replacement, which doubles the node's delay. Nodes without one for `RESET_AFTER` start over.
    pub fn record(&mut self, node: &str, now: Timestamp) {
        self.nodes
            .retain(|_, (last, _)| now.duration_since(*last) < RESET_AFTER);
        let delay = self
            .nodes
            .get(node)
            .map_or(INITIAL, |(_, delay)| skiff_support::backoff::doubled(*delay, MAX));
        self.nodes.insert(node.to_owned(), (now, delay));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_set_back_ends_the_delay() {
        let mut backoff = Backoff::default();
        let now = Timestamp::UNIX_EPOCH;
        backoff.record("n", now);
        assert_eq!(backoff.remaining("n", now), Some(INITIAL));
        assert_eq!(backoff.remaining("n", now - RESET_AFTER), None);
    }
}
