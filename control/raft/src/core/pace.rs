//! Adapts the election timeout to measured delays.
//!
//! Two things make a timeout too short, which causes elections that are unnecessary or never finish:
//! - A live leader is silent for that long, because its machine or the network stalls. Each silence that the
//!   same leader ends is recorded; the longest counts, and decays linearly over [`SILENCE_DECAY_TICKS`]. It
//!   is counted in ticks, like Raft's timeout: a member that was stalled itself has not ticked, so it does
//!   not blame the leader. A silence beyond the maximum timeout is a partition, which waiting does not fix;
//!   counting it would slow the next failover.
//! - Votes do not reach the disks in time: a candidate persists its own before it asks, a voter before it
//!   answers. Write latency is smoothed as RFC 6298 smooths round trips (mean and deviation), so that one
//!   slow fsync does not slow the next failover. The other members' disks are assumed to be like the local
//!   one.
//!
//! Raft's own timeout, by which a leader without a majority steps down and voters refuse to depose an active
//! leader, stays as configured. Waiting longer is always safe: safety does not depend on when a member
//! campaigns, and pre-vote and check-quorum use the configured timeout. An earlier campaign would be
//! rejected, so that is the lower bound.

use std::time::Duration;

/// Caps the shortest timeout at this multiple of the configured one, so that a dead leader is eventually
/// detected.
pub(super) const MAX_TIMEOUT_FACTOR: usize = 5;
/// Ticks after which a silence no longer counts: 30 s at 50 ms per tick.
const SILENCE_DECAY_TICKS: usize = 600;

/// One member's measurements of its leader's silences and its disk's latency.
pub(super) struct Pace {
    tick: Duration,
    /// Bounds of the shortest timeout, in ticks.
    least: usize,
    most: usize,
    write: SmoothedLatency,
    /// The longest silence, in ticks, and how many ticks ago it ended.
    longest: (usize, usize),
    /// The term whose leader was heard last, and the ticks since.
    heard: (u64, usize),
}

impl Pace {
    /// Starts without measurements, at the configured timeout of `election_ticks`.
    pub(super) fn new(tick: Duration, election_ticks: usize) -> Self {
        Self {
            tick,
            least: election_ticks,
            most: MAX_TIMEOUT_FACTOR * election_ticks,
            write: SmoothedLatency::default(),
            longest: (0, 0),
            heard: (0, 0),
        }
    }

    /// Advances the measurements by a tick that Raft has also seen.
    pub(super) fn tick(&mut self) {
        self.longest.1 += 1;
        self.heard.1 += 1;
    }

    /// Records a message from the leader of `term`.
    pub(super) fn note_leader_message(&mut self, term: u64) {
        let (last, silence) = std::mem::replace(&mut self.heard, (term, 0));
        // The gap between two leaders is not a silence of either.
        if last == term && (self.silence()..=self.most).contains(&silence) {
            self.longest = (silence, 0);
        }
    }

    /// Ticks since the leader of a term was heard.
    pub(super) fn ticks_since_leader(&self, term: u64) -> usize {
        if self.heard.0 == term { self.heard.1 } else { 0 }
    }

    /// Records the latency of a write.
    pub(super) fn wrote(&mut self, took: Duration) {
        self.write.add(took.min(self.longest_wait()));
    }

    /// Returns the shortest election timeout, in ticks. `waiting` is the age of the oldest write in flight.
    pub(super) fn shortest(&self, waiting: Duration) -> usize {
        let silence = self.silence();
        let write = self.ticks(self.write.bound().max(waiting));
        (silence + silence / 2)
            .max(2 * write)
            .clamp(self.least, self.most)
    }

    /// Whether the measurements leave the timeout at its configured value.
    pub(super) fn is_quick(&self) -> bool {
        self.shortest(Duration::ZERO) == self.least
    }

    /// Returns the longest silence of the leader in ticks, less its decay.
    fn silence(&self) -> usize {
        let (silence, ago) = self.longest;
        silence - silence * ago.min(SILENCE_DECAY_TICKS) / SILENCE_DECAY_TICKS
    }

    /// Returns the cap on a latency sample. A longer sample would not raise the timeout, but would decay more
    /// slowly; a clock may jump by years.
    fn longest_wait(&self) -> Duration {
        self.tick * u32::try_from(self.most).unwrap_or(u32::MAX)
    }

    /// Converts `time` to ticks, rounded up and capped.
    fn ticks(&self, time: Duration) -> usize {
        let ticks = time.min(self.longest_wait()).as_nanos();
        ticks.div_ceil(self.tick.as_nanos().max(1)) as usize
    }
}

/// Mean and deviation of the samples (RFC 6298, section 2.3). Both start at zero, so the disk counts as fast
/// until measured.
#[derive(Default)]
struct SmoothedLatency {
    mean: Duration,
    deviation: Duration,
}

impl SmoothedLatency {
    fn add(&mut self, sample: Duration) {
        self.deviation = self.deviation * 3 / 4 + self.mean.abs_diff(sample) / 4;
        self.mean = self.mean * 7 / 8 + sample / 8;
    }

    /// Returns an upper bound that few samples exceed.
    fn bound(&self) -> Duration {
        self.mean + 4 * self.deviation
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(50);
    const CONFIGURED: usize = 14;

    fn pace() -> Pace {
        Pace::new(TICK, CONFIGURED)
    }

    fn at_rest(pace: &Pace) -> usize {
        pace.shortest(Duration::ZERO)
    }

    /// The leader of `term` is heard after so many ticks.
    fn silence(pace: &mut Pace, term: u64, ticks: usize) {
        (0..ticks).for_each(|_| pace.tick());
        pace.note_leader_message(term);
    }

    #[test]
    fn with_a_quick_disk_and_regular_heartbeats_the_timeout_is_the_configured_one() {
        let mut pace = pace();
        assert_eq!(at_rest(&pace), CONFIGURED, "nothing is measured yet");
        for took in [1, 3, 2, 40, 1, 15].repeat(20) {
            pace.wrote(Duration::from_millis(took));
            silence(&mut pace, 1, 2);
            assert_eq!(at_rest(&pace), CONFIGURED);
        }
    }

    #[test]
    fn a_slow_disk_makes_it_longer_within_bounds_and_a_quick_one_short_again() {
        let mut pace = pace();
        for _ in 0..50 {
            pace.wrote(Duration::from_millis(600));
        }
        let settled = at_rest(&pace);
        assert!((24..=26).contains(&settled), "two writes of 12 ticks: {settled}");
        for _ in 0..50 {
            pace.wrote(Duration::from_secs(2));
            let shortest = at_rest(&pace);
            assert!(
                (settled..=MAX_TIMEOUT_FACTOR * CONFIGURED).contains(&shortest),
                "{shortest}"
            );
        }
        assert_eq!(
            at_rest(&pace),
            MAX_TIMEOUT_FACTOR * CONFIGURED,
            "two writes of 40 ticks are more"
        );
        let quick = (1..100).find(|_| {
            pace.wrote(Duration::from_millis(2));
            at_rest(&pace) == CONFIGURED
        });
        assert!(quick.is_some_and(|writes| writes < 60), "after {quick:?} writes");
    }

    #[test]
    fn one_slow_write_is_soon_forgotten() {
        let mut pace = pace();
        pace.wrote(Duration::from_secs(1));
        assert!(at_rest(&pace) > CONFIGURED);
        (0..10).for_each(|_| pace.wrote(Duration::from_millis(2)));
        assert_eq!(at_rest(&pace), CONFIGURED);
    }

    #[test]
    fn a_write_that_has_not_ended_counts_already() {
        let pace = pace();
        assert_eq!(pace.shortest(TICK * 7), CONFIGURED);
        assert_eq!(pace.shortest(TICK * 20), 40);
        assert_eq!(
            pace.shortest(Duration::from_secs(1000)),
            MAX_TIMEOUT_FACTOR * CONFIGURED
        );
    }

    #[test]
    fn a_jump_of_the_clock_is_forgotten_like_any_slow_write() {
        let mut pace = pace();
        pace.wrote(Duration::MAX);
        assert_eq!(at_rest(&pace), MAX_TIMEOUT_FACTOR * CONFIGURED);
        (0..30).for_each(|_| pace.wrote(Duration::from_millis(2)));
        assert_eq!(at_rest(&pace), CONFIGURED);
    }

    #[test]
    fn a_leader_that_was_silent_and_lives_is_given_more_time_for_half_a_minute() {
        let mut pace = pace();
        silence(&mut pace, 3, 0);
        silence(&mut pace, 3, 20);
        assert_eq!(at_rest(&pace), 30);
        let mut last = at_rest(&pace);
        for _ in 0..SILENCE_DECAY_TICKS / 2 {
            silence(&mut pace, 3, 2);
            assert!(at_rest(&pace) <= last);
            last = at_rest(&pace);
        }
        assert_eq!(last, CONFIGURED);
        silence(&mut pace, 3, MAX_TIMEOUT_FACTOR * CONFIGURED);
        assert_eq!(at_rest(&pace), MAX_TIMEOUT_FACTOR * CONFIGURED);
    }

    #[test]
    fn a_cut_is_no_pace() {
        let mut pace = pace();
        silence(&mut pace, 3, 2);
        silence(&mut pace, 3, MAX_TIMEOUT_FACTOR * CONFIGURED + 1);
        assert_eq!(at_rest(&pace), CONFIGURED);
        silence(&mut pace, 3, 20);
        silence(&mut pace, 3, 10_000);
        assert!(at_rest(&pace) <= 30, "{}", at_rest(&pace));
    }

    #[test]
    fn the_time_between_two_leaders_is_no_silence() {
        let mut pace = pace();
        silence(&mut pace, 3, 2);
        silence(&mut pace, 4, 40);
        silence(&mut pace, 4, 2);
        assert_eq!(at_rest(&pace), CONFIGURED);
    }
}
