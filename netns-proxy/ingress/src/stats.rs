//! Per-route counters and latency histograms.

use std::time::{Duration, Instant};

use http::StatusCode;
use parking_lot::Mutex;
use skiff_netns_proxy::percentile::{Bucket, percentile};

use crate::fault::ReportedFaults;

/// Upper bounds of the latency buckets, in microseconds.
pub(crate) const BOUNDS: [u64; 18] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 5_000_000, 10_000_000, 30_000_000, 60_000_000,
];

/// Percentiles cover the current window and the one before.
const WINDOW: Duration = Duration::from_secs(15);

/// A count per bound, and one for slower requests.
type Buckets = [u64; BOUNDS.len() + 1];
/// The latencies of one [`WINDOW`].
type Window = [Bucket; BOUNDS.len() + 1];

#[derive(Default)]
pub(crate) struct RouteStats(Mutex<Counters>);

#[derive(Clone, Default)]
pub(crate) struct Counters {
    /// Requests whose response or tunnel has not ended.
    pub in_flight: u64,
    /// Responses by status class, 1xx to 5xx.
    pub responses: [u64; 5],
    /// Requests that the client cancelled before the response headers.
    pub cancelled: u64,
    /// 5xx responses, and others whose body the backend broke off.
    pub errors: u64,
    pub retries: u64,
    pub reported: ReportedFaults,
    /// Times to the response headers.
    pub latency: Buckets,
    pub latency_sum: Duration,
    window_start: Option<Instant>,
    /// The current window, then the previous one.
    recent: [Window; 2],
    recent_errors: [u64; 2],
}

impl RouteStats {
    pub fn update<T>(&self, change: impl FnOnce(&mut Counters) -> T) -> T {
        change(&mut self.0.lock())
    }

    pub fn snapshot(&self, now: Instant) -> Counters {
        let mut counters = self.0.lock().clone();
        counters.rotate(now);
        counters
    }
}

impl Counters {
    pub fn record_response(&mut self, status: StatusCode, started: Instant, now: Instant) {
        let class = usize::from(status.as_u16() / 100).min(5);
        self.responses[class - 1] += 1;
        let latency = now - started;
        let bucket = BOUNDS.partition_point(|bound| u128::from(*bound) < latency.as_micros());
        self.latency[bucket] += 1;
        self.latency_sum += latency;
        self.rotate(now);
        self.recent[0][bucket] = self.recent[0][bucket].merge(latency.into());
    }

    pub fn record_error(&mut self, now: Instant) {
        self.rotate(now);
        self.errors += 1;
        self.recent_errors[0] += 1;
    }

    /// Adds the counts that metrics show. Those of the recent windows stay as they are.
    pub fn add_totals(&mut self, other: &Self) {
        let sums = self.responses.iter_mut().chain(&mut self.latency);
        for (sum, count) in sums.zip(other.responses.iter().chain(&other.latency)) {
            *sum += count;
        }
        self.in_flight += other.in_flight;
        self.cancelled += other.cancelled;
        self.errors += other.errors;
        self.retries += other.retries;
        self.latency_sum += other.latency_sum;
    }

    pub fn recent_responses(&self) -> u64 {
        self.recent.as_flattened().iter().map(|bucket| bucket.count).sum()
    }

    pub fn recent_errors(&self) -> u64 {
        self.recent_errors.iter().sum()
    }

    fn rotate(&mut self, now: Instant) {
        let start = self.window_start.get_or_insert(now);
        let age = now.saturating_duration_since(*start);
        if age >= 2 * WINDOW {
            *start = now;
            self.recent = Default::default();
            self.recent_errors = [0; 2];
        } else if age >= WINDOW {
            *start += WINDOW;
            self.recent = [Window::default(), self.recent[0]];
            self.recent_errors = [0, self.recent_errors[0]];
        }
    }

    pub fn requests(&self) -> u64 {
        self.responses.iter().sum::<u64>() + self.cancelled
    }

    /// Returns a percentile of recent latencies in microseconds.
    pub fn percentile(&self, percent: u64) -> Option<u64> {
        let [current, previous] = &self.recent;
        let both: Window = std::array::from_fn(|index| current[index].merge(previous[index]));
        percentile(&both, percent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_recent_for_two_windows() {
        let stats = RouteStats::default();
        let start = Instant::now();
        stats.update(|counters| counters.record_response(StatusCode::BAD_GATEWAY, start, start));
        stats.update(|counters| counters.record_error(start));
        let errors = [0, 1, 2].map(|windows| stats.snapshot(start + windows * WINDOW).recent_errors());
        assert_eq!(errors, [1, 1, 0]);
    }

    #[test]
    fn percentiles_forget_old_requests_and_totals_do_not() {
        let stats = RouteStats::default();
        let start = Instant::now();
        let record = |at: Instant, millis| {
            let started = at - Duration::from_millis(millis);
            stats.update(|counters| counters.record_response(StatusCode::OK, started, at));
        };
        assert_eq!(stats.snapshot(start).percentile(50), None);
        record(start, 900);
        (0..9).for_each(|_| record(start + WINDOW, 2));

        let both = stats.snapshot(start + WINDOW);
        assert_eq!(both.percentile(50), Some(2_000));
        assert_eq!(both.percentile(99), Some(900_000));
        assert_eq!(stats.snapshot(start + 2 * WINDOW).percentile(99), Some(2_000));
        let quiet = stats.snapshot(start + 3 * WINDOW);
        assert_eq!((quiet.percentile(99), quiet.requests()), (None, 10));
    }
}
