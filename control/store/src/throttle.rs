//! A token bucket for the rounds of a topic that every node watches. In a large cluster, their deliveries
//! would otherwise take all of the CPU.

use std::time::Duration;

use parking_lot::Mutex;
use skiff_tasks::TokenBucket;

/// The steady pause between rounds, per watcher.
const PAUSE_PER_WATCHER: Duration = Duration::from_micros(500);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The time in which the bucket fills; a full bucket allows 20,000 deliveries.
const BURST: Duration = Duration::from_secs(10);

pub(crate) struct Throttle(Mutex<TokenBucket>);

impl Throttle {
    pub fn new() -> Self {
        Self(Mutex::new(TokenBucket::new(BURST)))
    }

    /// Waits until a round may start, and takes its tokens.
    pub async fn admit(&self, watchers: u32) {
        let pause = self.0.lock().delay();
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        self.0.lock().spend((PAUSE_PER_WATCHER * watchers).min(MAX_PAUSE));
    }
}
