//! Measures how long conditions have held, and when the next pass is due. A new leader starts again from
//! zero, which only delays actions.

use std::{collections::HashMap, time::Duration};

use jiff::Timestamp;

/// The start and furthest progress of each condition, by a text that names it. A condition that a pass does
/// not query has ended.
#[derive(Default)]
pub struct Timers {
    now: Timestamp,
    previous: HashMap<String, (Timestamp, u64)>,
    current: HashMap<String, (Timestamp, u64)>,
    /// The delay until the result of one of this pass's queries changes.
    pub wake: Option<Duration>,
}

impl Timers {
    /// Returns the timers for the next pass.
    pub fn next(self, now: Timestamp) -> Self {
        Self {
            now,
            previous: self.current,
            ..Self::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.current.is_empty()
    }

    pub fn has_passed(&mut self, since: Timestamp, limit: Duration) -> bool {
        let end = since.checked_add(limit).unwrap_or(Timestamp::MAX);
        if self.now < end {
            let left = end.duration_since(self.now).unsigned_abs();
            self.wake = Some(left.min(self.wake.unwrap_or(Duration::from_secs(3600))));
        }
        self.now >= end
    }

    pub fn has_lasted(&mut self, condition: String, limit: Duration) -> bool {
        self.has_stalled(condition, 0, limit)
    }

    /// Whether a condition has held for `limit` without a new maximum of `progress`.
    pub fn has_stalled(&mut self, condition: String, progress: u64, limit: Duration) -> bool {
        let known = self
            .previous
            .get(&condition)
            .copied()
            .filter(|(since, furthest)| progress <= *furthest && *since <= self.now);
        let (since, _) = *self
            .current
            .entry(condition)
            .or_insert(known.unwrap_or((self.now, progress)));
        self.has_passed(since, limit)
    }

    /// Returns true when a condition begins, and then once in each period.
    pub fn is_reminder_due(&mut self, condition: String, period: Duration) -> bool {
        let is_due = !self.previous.contains_key(&condition) || self.has_lasted(condition.clone(), period);
        if is_due {
            self.current.insert(condition, (self.now, 0));
            self.has_passed(self.now, period);
        }
        is_due
    }
}
