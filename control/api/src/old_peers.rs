//! Remembers the agents and members that were refused because their release is too old.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// The interval at which a peer that keeps connecting is reported.
const REPORT_INTERVAL: Duration = Duration::from_mins(5);

/// The time of the last report about each peer, by the key of its certificate.
#[derive(Default)]
pub(crate) struct OldPeers(Mutex<HashMap<String, Instant>>);

impl OldPeers {
    /// Records a refusal, and returns whether it is time to report it.
    pub(crate) fn record(&self, key: &str) -> bool {
        let mut reported = self.0.lock();
        let is_due = reported.get(key).is_none_or(|at| at.elapsed() >= REPORT_INTERVAL);
        if is_due {
            reported.insert(key.to_owned(), Instant::now());
        }
        is_due
    }

    /// Whether a peer was refused recently. One that still runs renews its record in half of that time.
    pub(crate) fn contains(&self, key: &str) -> bool {
        let reported = self.0.lock();
        reported
            .get(key)
            .is_some_and(|at| at.elapsed() < 2 * REPORT_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_peer_is_reported_once_per_interval_and_forgotten_after_it_stops() {
        let peers = OldPeers::default();
        assert!(peers.record("a") && !peers.record("a"));
        assert!(peers.contains("a") && !peers.contains("b"));
        tokio::time::advance(REPORT_INTERVAL).await;
        assert!(peers.contains("a") && peers.record("a"));
        tokio::time::advance(2 * REPORT_INTERVAL).await;
        assert!(!peers.contains("a"));
    }
}
