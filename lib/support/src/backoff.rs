//! Exponential backoff: a delay that doubles after each failure, up to a limit.
//!
//! A retry loop keeps a [`Backoff`]. Code that counts failures itself calls [`delay`].
//!
//! ```
//! use std::time::Duration;
//!
//! let mut backoff = skiff_support::Backoff::new(Duration::from_secs(1), Duration::from_secs(3));
//! let delays = [(); 3].map(|()| backoff.next_delay().as_secs());
//! assert_eq!(delays, [1, 2, 3]);
//! ```

use std::time::Duration;

/// Returns `first` doubled `doublings` times, and at most `max`. Never overflows.
pub fn delay(first: Duration, max: Duration, doublings: u32) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(doublings)).min(max)
}

/// Returns the delay that follows `previous`, for state that records only the last delay.
pub fn doubled(previous: Duration, max: Duration) -> Duration {
    delay(previous, max, 1)
}

/// Returns a random duration between half of `delay` and all of it, so that clients that failed together
/// retry apart.
pub fn jittered(delay: Duration) -> Duration {
    delay.mul_f64(rand::random_range(0.5..=1.0))
}

/// The delays of one retry loop.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
}

impl Backoff {
    /// Creates a backoff whose delay starts at `first`, and never exceeds `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self {
            first,
            max,
            failures: 0,
        }
    }

    /// Counts one more failure, and returns how long to wait after it.
    pub fn next_delay(&mut self) -> Duration {
        let delay = delay(self.first, self.max, self.failures);
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Returns [`Self::next_delay`], [`jittered`].
    pub fn next_jittered(&mut self) -> Duration {
        jittered(self.next_delay())
    }

    /// Returns the number of failures since the start or the last reset.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Starts at the first delay again.
    pub fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn delays_double_up_to_the_limit_and_start_again_after_a_reset() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.next_delay(), SECOND);
    }

    #[test]
    fn no_count_or_delay_overflows() {
        assert_eq!(delay(SECOND, 5 * SECOND, u32::MAX), 5 * SECOND);
        assert_eq!(doubled(Duration::MAX, Duration::MAX), Duration::MAX);
    }

    #[test]
    fn jitter_takes_off_at_most_half() {
        assert!((0..100).all(|_| (SECOND / 2..=SECOND).contains(&jittered(SECOND))));
    }
}
