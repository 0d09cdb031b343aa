//! The timeout of health checks, which grows while the servers, or this node, are overloaded.
//!
//! A failover repeats a TLS handshake and all watches. With a fixed timeout, the agents that leave one slow
//! server make the next one slow, and the cluster never recovers.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The timeout while probes are fast.
pub(super) const MIN: Duration = Duration::from_millis(400);
/// Failover must leave time to renew the node's lease.
const MAX: Duration = Duration::from_secs(8);
/// The timeout is at least this multiple of a recent probe's latency.
const FACTOR: u32 = 4;
const HALF_LIFE: Duration = Duration::from_secs(15);

/// The probe timeout, stored as its value at the last raise and the time of that raise. It decays with
/// [`HALF_LIFE`].
pub(super) struct ProbeTimeout(Mutex<(Duration, Instant)>);

impl Default for ProbeTimeout {
    fn default() -> Self {
        Self(Mutex::new((MIN, Instant::now())))
    }
}

impl ProbeTimeout {
    pub(super) fn get(&self) -> Duration {
        let (raised, at) = *self.0.lock();
        let halvings = at.elapsed().div_duration_f64(HALF_LIFE);
        raised.mul_f64((-halvings).exp2()).max(MIN)
    }

    /// Records the latency of a probe.
    pub(super) fn record(&self, latency: Duration) {
        let needed = (latency * FACTOR).min(MAX);
        if needed > self.get() {
            *self.0.lock() = (needed, Instant::now());
        }
    }

    /// Raises the timeout after a failover or a false alarm.
    pub(super) fn back_off(&self) {
        self.record(self.get());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_failover_raises_the_timeout_up_to_its_limit() {
        let timeout = ProbeTimeout::default();
        let after_failover = |_| {
            timeout.back_off();
            timeout.get().as_millis()
        };
        assert_eq!([(); 4].map(after_failover), [1600, 6400, 8000, 8000]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_follows_slow_probes_and_decays_after_them() {
        let timeout = ProbeTimeout::default();
        timeout.record(Duration::from_millis(50));
        assert_eq!(timeout.get(), MIN);
        timeout.record(Duration::from_secs(1));
        advance(HALF_LIFE).await;
        timeout.record(Duration::from_millis(50));
        assert_eq!(timeout.get(), Duration::from_secs(2));
        advance(Duration::from_hours(24 * 365)).await;
        assert_eq!(timeout.get(), MIN);
    }
}
