//! Schedules retries for Services whose ports could not be bound. Another process may hold a host port, and
//! there is no notification when it releases it.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::Instant;

/// The delay after the first failure; doubles up to [`MAX_DELAY`].
const FIRST_DELAY: Duration = Duration::from_secs(1);
/// The longest delay between retries.
const MAX_DELAY: Duration = Duration::from_secs(30);

/// The Services that wait for a retry.
#[derive(Debug, Default)]
pub(super) struct Retries {
    /// The time of each Service's retry, or `None` while it is under way, and the delay that led to it.
    waiting: BTreeMap<String, (Option<Instant>, Duration)>,
}

impl Retries {
    /// Records the result of an attempt. A failure before the retry is due (the Service has changed) does not
    /// increase the delay.
    pub fn record(&mut self, name: &str, listening: bool, now: Instant) {
        if listening {
            self.waiting.remove(name);
            return;
        }
        let delay = match self.waiting.get(name) {
            None => FIRST_DELAY,
            Some((at, delay)) if at.is_none_or(|at| at <= now) => {
                skiff_support::backoff::doubled(*delay, MAX_DELAY)
            }
            Some((_, delay)) => *delay,
        };
        self.waiting.insert(name.to_owned(), (Some(now + delay), delay));
    }

    /// Returns when the next retry is due.
    pub fn next(&self) -> Option<Instant> {
        self.waiting.values().filter_map(|(at, _)| *at).min()
    }

    /// Returns the Services whose retry is due, each only once before its result is recorded.
    pub fn take_due(&mut self, now: Instant) -> Vec<String> {
        let mut due = Vec::new();
        for (name, (at, _)) in &mut self.waiting {
            if at.take_if(|at| *at <= now).is_some() {
                due.push(name.clone());
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_that_fails_is_tried_again_ever_more_seldom_until_it_listens() {
        let mut retries = Retries::default();
        let mut now = Instant::now();
        assert_eq!(retries.next(), None);
        let mut pauses = Vec::new();
        for _ in 0..7 {
            retries.record("n/s", false, now);
            let next = retries.next().expect("a time");
            pauses.push((next - now).as_secs());
            assert!(retries.take_due(now).is_empty());
            now = next;
            assert_eq!(retries.take_due(now), ["n/s"]);
            assert_eq!(retries.next(), None);
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 30, 30]);
        retries.record("n/s", true, now);
        assert_eq!(retries.next(), None);
    }

    #[test]
    fn a_change_of_the_service_is_no_reason_to_wait_longer() {
        let mut retries = Retries::default();
        let now = Instant::now();
        retries.record("n/s", false, now);
        retries.record("n/s", false, now);
        assert_eq!(retries.next(), Some(now + FIRST_DELAY));
    }
}
