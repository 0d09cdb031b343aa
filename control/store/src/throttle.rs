//! A token bucket for the rounds of a topic that every node watches. In a large cluster, their deliveries would otherwise take all
//! of the CPU.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

/// The steady pause between rounds, per watcher.
const PAUSE_PER_WATCHER: Duration = Duration::from_micros(500);
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// The time in which the bucket fills: 20,000 deliveries.
const BURST: Duration = Duration::from_secs(10);
/// A pause ends early once the history has grown by this much, half its default size. If an unannounced change left the history,
/// every node would list again.
const MAX_GROWTH_BYTES: usize = 32 << 20;

pub(crate) struct Throttle {
    /// The time at which the bucket is full again.
    refilled_at: Mutex<Instant>,
    /// The bytes that have entered the history since the last round.
    growth: watch::Sender<usize>,
}

impl Throttle {
    pub fn new() -> Self {
        Self {
            refilled_at: Mutex::new(Instant::now()),
            growth: watch::Sender::new(0),
        }
    }

    /// Counts a change of any topic.
    pub fn note_growth(&self, bytes: usize) {
        self.growth.send_if_modified(|growth| {
            let was_below = *growth < MAX_GROWTH_BYTES;
            *growth = growth.saturating_add(bytes);
            was_below && *growth >= MAX_GROWTH_BYTES
        });
    }

    /// Waits until a round may start, and takes its tokens.
    pub async fn admit(&self, watchers: u32) {
        let pause = self
            .refilled_at
            .lock()
            .saturating_duration_since(Instant::now() + BURST);
        if !pause.is_zero() {
            let mut growth = self.growth.subscribe();
            let _ = timeout(pause, growth.wait_for(|bytes| *bytes >= MAX_GROWTH_BYTES)).await;
        }
        self.growth.send_replace(0);
        let (now, mut refilled_at) = (Instant::now(), self.refilled_at.lock());
        *refilled_at = (*refilled_at).clamp(now, now + BURST) + (PAUSE_PER_WATCHER * watchers).min(MAX_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn heavy_writes_end_a_pause_and_do_not_lengthen_the_next() {
        let (throttle, start) = (Throttle::new(), Instant::now());
        for _ in 0..6 {
            throttle.admit(5000).await;
        }
        for _ in 0..10 {
            tokio::join!(biased; throttle.admit(5000), async { throttle.note_growth(MAX_GROWTH_BYTES) });
        }
        assert_eq!(start.elapsed(), Duration::ZERO);
        throttle.note_growth(MAX_GROWTH_BYTES - 1);
        throttle.admit(5000).await;
        assert_eq!(start.elapsed(), MAX_PAUSE);
    }
}
