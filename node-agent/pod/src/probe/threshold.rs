//! Applies a probe's success and failure thresholds to its results. No I/O.

/// The threshold that consecutive results have reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Enough successes in a row.
    Up,
    /// Enough failures in a row.
    Down,
}

/// Counts consecutive results.
#[derive(Clone, Debug)]
pub(super) struct ThresholdCounter {
    success_threshold: u32,
    failure_threshold: u32,
    last: Option<bool>,
    consecutive: u32,
    reported: Option<Outcome>,
}

impl ThresholdCounter {
    /// Takes the probe's thresholds. The defaults are 1 success and 3 failures.
    pub fn new(success_threshold: Option<i32>, failure_threshold: Option<i32>) -> Self {
        let positive = |value: Option<i32>, default| {
            value
                .and_then(|value| u32::try_from(value).ok())
                .filter(|value| *value > 0)
                .unwrap_or(default)
        };
        Self {
            success_threshold: positive(success_threshold, 1),
            failure_threshold: positive(failure_threshold, 3),
            last: None,
            consecutive: 0,
            reported: None,
        }
    }

    /// Records a result. Returns an outcome only when it differs from the last one returned.
    pub fn record(&mut self, success: bool) -> Option<Outcome> {
        self.consecutive = if self.last == Some(success) {
            self.consecutive.saturating_add(1)
        } else {
            1
        };
        self.last = Some(success);
        let (outcome, threshold) = if success {
            (Outcome::Up, self.success_threshold)
        } else {
            (Outcome::Down, self.failure_threshold)
        };
        if self.consecutive < threshold || self.reported == Some(outcome) {
            return None;
        }
        self.reported = Some(outcome);
        Some(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_needs_its_threshold_and_is_reported_once() {
        let mut counter = ThresholdCounter::new(Some(2), Some(3));
        assert_eq!(counter.record(true), None);
        assert_eq!(counter.record(true), Some(Outcome::Up));
        assert_eq!(counter.record(true), None);
        assert_eq!(counter.record(false), None);
        assert_eq!(counter.record(false), None);
        assert_eq!(counter.record(true), None);
        assert_eq!(counter.record(false), None);
        assert_eq!(counter.record(false), None);
        assert_eq!(counter.record(false), Some(Outcome::Down));
    }
}
