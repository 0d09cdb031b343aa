//! The schedule of a probe's early attempts, which run beside the periodic ones until the first success. No
//! I/O.

use std::time::Duration;

const BRIEF_PAUSES_MS: &[u64] = &[0, 50, 100, 200, 400, 800];
const MIN_RAPID_PAUSE: Duration = Duration::from_millis(2);
/// The pause between rapid attempts is the time so far divided by this. That adds at most 6% to a start, and
/// ten minutes take under 200 attempts.
const RAPID_DIVISOR: u32 = 16;

/// The early attempts that are left.
#[derive(Clone, Copy, Debug)]
pub(super) enum EarlyAttempts {
    /// One attempt follows each of these pauses, in milliseconds, until the first periodic attempt.
    Brief(&'static [u64]),
    /// Attempts for a pod that a client waits for, with the next pause. They end when the pause reaches the
    /// probe's period.
    Rapid(Duration),
}

impl EarlyAttempts {
    pub const NONE: Self = Self::Brief(&[]);

    pub fn new(kind: &str, is_woken: bool) -> Self {
        match (kind, is_woken) {
            ("liveness", _) => Self::NONE,
            (_, true) => Self::Rapid(Duration::ZERO),
            (_, false) => Self::Brief(BRIEF_PAUSES_MS),
        }
    }

    /// Returns the pause before the next early attempt, if there is one.
    pub fn pause(self) -> Option<Duration> {
        match self {
            Self::Brief(pauses) => pauses.first().copied().map(Duration::from_millis),
            Self::Rapid(pause) => Some(pause),
        }
    }

    /// Advances past a failed attempt that `took` some of the time `elapsed` since the first.
    pub fn after_failure(self, was_early: bool, took: Duration, elapsed: Duration, period: Duration) -> Self {
        match self {
            Self::Brief([_, left @ ..]) if was_early => Self::Brief(left),
            // The pause is at least as long as the attempt, so that a costly command leaves half of the time
            // to the container.
            Self::Rapid(_) if elapsed / RAPID_DIVISOR < period => {
                Self::Rapid((elapsed / RAPID_DIVISOR).max(took).max(MIN_RAPID_PAUSE))
            }
            _ => Self::NONE,
        }
    }
}
