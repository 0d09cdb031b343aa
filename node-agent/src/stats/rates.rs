//! Turns cumulative CPU time into recent usage.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

/// The shortest time that a rate covers. `/proc` counts in steps of 10 ms.
pub(super) const MIN_WINDOW: Duration = Duration::from_millis(250);
/// The time that a rate covers when requests come often. It is the kubelet's sampling interval.
const WINDOW: Duration = Duration::from_secs(10);
/// An older sample says nothing about the present. Scrapers commonly come once a minute.
const MAX_WINDOW: Duration = Duration::from_secs(70);

/// Recent samples of CPU time in nanoseconds, by consumer.
#[derive(Debug, Default)]
pub(super) struct Rates(HashMap<String, VecDeque<(Instant, u64)>>);

impl Rates {
    /// Drops samples that are too old, and returns whether any are left.
    pub fn expire(&mut self, now: Instant) -> bool {
        self.0.retain(|_, samples| {
            samples.retain(|(at, _)| now.duration_since(*at) <= MAX_WINDOW);
            !samples.is_empty()
        });
        !self.0.is_empty()
    }

    /// Records a sample and returns the usage in nanocores, with the time that it covers. Without an earlier
    /// sample, that is the average over the consumer's `age`.
    pub fn record(&mut self, key: String, age: Duration, cpu_ns: u64, now: Instant) -> (u64, Duration) {
        let samples = self.0.entry(key).or_default();
        samples.retain(|(_, before)| *before <= cpu_ns);
        while samples
            .get(1)
            .is_some_and(|(at, _)| now.duration_since(*at) >= WINDOW)
        {
            samples.pop_front();
        }
        let (window, used) = match samples.front() {
            Some((at, before)) => (now.duration_since(*at), cpu_ns - before),
            None => (age, cpu_ns),
        };
        samples.push_back((now, cpu_ns));
        let window = window.max(MIN_WINDOW);
        ((used as f64 / window.as_secs_f64()) as u64, window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_covers_the_recent_past_only() {
        let mut rates = Rates::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut record = |seconds, cpu_ns| {
            let (rate, window) = rates.record("c".into(), Duration::from_secs(4), cpu_ns, at(seconds));
            (rate, window.as_secs())
        };
        assert_eq!(record(0, 400), (100, 4), "since its start");
        assert_eq!(record(5, 1400), (200, 5), "since the only sample");
        assert_eq!(record(10, 1400), (100, 10), "over the whole window");
        assert_eq!(record(15, 1400), (0, 10), "without the samples before the window");
        assert_eq!(record(75, 2000), (10, 60), "since the last scrape");
        assert_eq!(record(80, 40), (10, 4), "since its start again, after a reset");
        assert!(rates.expire(at(150)) && !rates.expire(at(151)));
    }
}
