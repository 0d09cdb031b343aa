//! A token bucket whose tokens are time.

use std::time::Duration;

use tokio::time::Instant;

/// Lets a burst of work pass at once, and spaces work that goes on by its cost.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    burst: Duration,
    refilled_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket, which covers costs of `burst` in all.
    pub fn new(burst: Duration) -> Self {
        Self {
            burst,
            refilled_at: Instant::now(),
        }
    }

    /// Takes the cost of some work. The cost may exceed what is left.
    pub fn spend(&mut self, cost: Duration) {
        self.refilled_at = self.refilled_at.max(Instant::now()) + cost;
    }

    /// Returns how long the next work must wait.
    pub fn delay(&self) -> Duration {
        self.refilled_at
            .saturating_duration_since(Instant::now() + self.burst)
    }

    /// Whether the bucket is as good as a new one.
    pub fn is_full(&self) -> bool {
        self.refilled_at <= Instant::now()
    }
}
