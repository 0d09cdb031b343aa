//! Decides which Events a recorder writes. The main path is [`Correlator::observe`].
//!
//! The rules and numbers are those of client-go's `tools/record`:
//! - A repeated event raises the count of its Event object.
//! - From the tenth message on, events of one object, type and reason share one Event object.
//! - An object gets 25 writes of each type, and then one every five minutes.
//!
//! Unlike in client-go, the first event of a reason is always written, so that a failing probe cannot hide an
//! eviction.

use std::hash::{BuildHasher as _, Hash, RandomState};

use jiff::{SignedDuration, Timestamp};
use skiff_tasks::shares::Cache;

/// The capacity of each cache. Keys are hashes, so an entry's size does not depend on names and messages.
const CACHE_ENTRIES: usize = 4096;
/// An entry that is not used for this long may be evicted by any namespace. Its Event has expired by then.
const IDLE_TIME: std::time::Duration = std::time::Duration::from_secs(3600);
/// Similar events are combined once they have this many different messages.
const COMBINE_AT: usize = 10;
/// A series of similar events ends after a pause this long.
const SERIES_TIMEOUT: SignedDuration = SignedDuration::from_mins(10);
const COMBINED_PREFIX: &str = "(combined from similar events): ";
const BURST: i32 = 25;
const REFILL_PERIOD: SignedDuration = SignedDuration::from_mins(5);
const MAX_MESSAGE_CHARS: usize = 1024;
/// The longest start of an Event's name. It leaves room for a dot and 16 hexadecimal digits in a name of 253
/// characters.
const MAX_NAME_PREFIX: usize = 236;

/// The `type` of an Event. The API uses the names of the variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Severity {
    /// Reports expected progress.
    Normal,
    /// Reports a problem.
    Warning,
}

/// One occurrence of an event.
#[derive(Clone, Copy, Debug)]
pub struct Occurrence<'a, K> {
    /// Identifies the involved object and, if the recorder serves several, the reporting component.
    pub object: K,
    /// The involved object's namespace. The occurrence counts against that namespace's share of the caches.
    pub namespace: &'a str,
    /// The involved object's name, with which the Event's name begins.
    pub name: &'a str,
    /// The part of the object, such as a container; empty for all of it.
    pub field_path: &'a str,
    /// The event's type.
    pub severity: Severity,
    /// The reason, which must come from a fixed set.
    pub reason: &'a str,
    /// The message, of any length.
    pub message: &'a str,
    /// The time of the occurrence.
    pub at: Timestamp,
}

/// The desired state of an Event object. With a `count` above 1 the object probably exists, unless it has
/// expired or was never written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// Name of the Event.
    pub name: String,
    /// The latest message, shortened.
    pub message: String,
    /// The number of occurrences so far, including those that were not written.
    pub count: i32,
    /// The time of the first occurrence.
    pub first: Timestamp,
    /// The time of the latest occurrence.
    pub last: Timestamp,
}

/// Remembers recent events, in bounded memory.
#[derive(Debug)]
pub struct Correlator {
    hasher: RandomState,
    /// The token bucket of each object and type, stored as the time up to which its refills are spent.
    buckets: Cache<u64, Timestamp>,
    /// The series of each object, type and reason.
    series: Cache<u64, Series>,
    /// The Event objects, keyed by series and, unless they are combined, by field path and message.
    events: Cache<u64, EventCount>,
    last_id: u64,
}

#[derive(Debug, Default)]
struct Series {
    /// Hashes of the first different messages.
    messages: Vec<u64>,
    last: Timestamp,
}

#[derive(Clone, Copy, Debug)]
struct EventCount {
    id: u64,
    first: Timestamp,
    count: i32,
}

impl Default for Correlator {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            buckets: Cache::new(CACHE_ENTRIES, IDLE_TIME),
            series: Cache::new(CACHE_ENTRIES, IDLE_TIME),
            events: Cache::new(CACHE_ENTRIES, IDLE_TIME),
            last_id: 0,
        }
    }
}

impl Correlator {
    /// Counts an occurrence. Returns `None` if its object has had too many writes.
    pub fn observe(&mut self, event: &Occurrence<'_, impl Hash>) -> Option<Write> {
        let message: String = event.message.chars().take(MAX_MESSAGE_CHARS).collect();
        let bucket_key = self.hasher.hash_one((&event.object, event.severity));
        let series_key = self.hasher.hash_one((bucket_key, event.reason));

        let series = self
            .series
            .get_or_insert_with(event.namespace, series_key, Series::default);
        if event.at.duration_since(series.last) > SERIES_TIMEOUT {
            series.messages.clear();
        }
        let is_first = series.messages.is_empty();
        series.last = event.at;
        let is_combined = series.add(self.hasher.hash_one(&message));

        let (key, message) = if is_combined {
            (series_key, format!("{COMBINED_PREFIX}{message}"))
        } else {
            let key = self.hasher.hash_one((series_key, event.field_path, &message));
            (key, message)
        };
        let counted = self.events.get_or_insert_with(event.namespace, key, || {
            let nanoseconds = u64::try_from(event.at.as_nanosecond()).unwrap_or_default();
            self.last_id = nanoseconds.max(self.last_id + 1);
            EventCount {
                id: self.last_id,
                first: event.at,
                count: 0,
            }
        });
        counted.count = counted.count.saturating_add(1);

        let spent_until = self
            .buckets
            .get_or_insert_with(event.namespace, bucket_key, || Timestamp::MIN);
        let has_token = take_token(spent_until, event.at);
        (has_token || is_first).then(|| Write {
            name: event_name(event.name, counted.id),
            message,
            count: counted.count,
            first: counted.first,
            last: event.at,
        })
    }
}

impl Series {
    /// Adds the hash of a message. Returns whether the series is full, so that the message goes to the
    /// combined Event.
    fn add(&mut self, message: u64) -> bool {
        if self.messages.contains(&message) {
            return false;
        }
        // The first messages stay, so a series never has more than `COMBINE_AT` Events for each field path.
        let is_full = self.messages.len() + 1 >= COMBINE_AT;
        if !is_full {
            self.messages.push(message);
        }
        is_full
    }
}

fn take_token(spent_until: &mut Timestamp, now: Timestamp) -> bool {
    let full = now.checked_sub(REFILL_PERIOD * BURST).unwrap_or(now);
    // The upper bound matters only after the clock was set back.
    *spent_until = (*spent_until).clamp(full, now);
    match spent_until.checked_add(REFILL_PERIOD) {
        Ok(next) if next <= now => {
            *spent_until = next;
            true
        }
        _ => false,
    }
}

fn event_name(object: &str, id: u64) -> String {
    let prefix = &object[..object.floor_char_boundary(MAX_NAME_PREFIX)];
    format!("{}.{id:x}", prefix.trim_end_matches(['.', '-']))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn warning<'a>(second: i64, reason: &'a str, message: &'a str) -> Occurrence<'a, u32> {
        Occurrence {
            object: 0,
            namespace: "red",
            name: "web",
            field_path: "",
            severity: Severity::Warning,
            reason,
            message,
            at: Timestamp::from_second(1_800_000_000 + second).unwrap(),
        }
    }

    /// Records one different message per second.
    fn flood(correlator: &mut Correlator, seconds: std::ops::Range<i64>) -> Vec<Write> {
        let observe = |second: i64| correlator.observe(&warning(second, "Unhealthy", &second.to_string()));
        seconds.filter_map(observe).collect()
    }

    #[test]
    fn a_repeated_event_is_counted_for_each_container() {
        let mut correlator = Correlator::default();
        let first = correlator.observe(&warning(0, "Failed", "no")).unwrap();
        let second = correlator.observe(&warning(1, "Failed", "no")).unwrap();
        assert_eq!(
            (&second.name, second.count, second.first),
            (&first.name, 2, first.last)
        );
        let other = Occurrence {
            field_path: "spec.containers{b}",
            ..warning(1, "Failed", "no")
        };
        assert_eq!(correlator.observe(&other).unwrap().count, 1);
    }

    #[test]
    fn similar_events_are_combined_and_limited_to_a_burst_and_its_refills() {
        let mut correlator = Correlator::default();
        let writes = flood(&mut correlator, 0..300);
        assert_eq!(writes.len(), 25);
        assert_eq!(
            writes
                .iter()
                .map(|write| &write.name)
                .collect::<BTreeSet<_>>()
                .len(),
            10
        );
        assert_eq!(writes[8].message, "8");
        assert_eq!(writes[9].message, "(combined from similar events): 9");

        let later = flood(&mut correlator, 300..900);
        let later: Vec<_> = later.iter().map(|write| (&write.name, write.count)).collect();
        assert_eq!(later, [(&writes[9].name, 292), (&writes[9].name, 592)]);
    }

    #[test]
    fn a_flood_hides_neither_another_reason_nor_another_type_nor_another_object() {
        let mut correlator = Correlator::default();
        flood(&mut correlator, 0..100);
        let evicted = warning(100, "Evicted", "low on memory");
        assert!(correlator.observe(&evicted).is_some());
        assert!(correlator.observe(&evicted).is_none());
        for other in [
            Occurrence {
                severity: Severity::Normal,
                ..evicted
            },
            Occurrence { object: 1, ..evicted },
        ] {
            assert!((0..25).all(|_| correlator.observe(&other).is_some()));
        }
    }

    #[test]
    fn a_series_starts_again_after_a_pause() {
        let mut correlator = Correlator::default();
        flood(&mut correlator, 0..100);
        assert_eq!(flood(&mut correlator, 701..702)[0].message, "701");
    }

    #[test]
    fn a_clock_that_is_set_back_delays_writes_by_one_period_at_most() {
        let mut correlator = Correlator::default();
        flood(&mut correlator, 100_000..100_100);
        assert_eq!(flood(&mut correlator, 0..301).len(), 1);
    }

    #[test]
    fn caches_names_and_messages_are_bounded() {
        let mut correlator = Correlator::default();
        let red = warning(0, "Failed", "no");
        let blue = Occurrence {
            object: u32::MAX,
            namespace: "blue",
            ..red
        };
        correlator.observe(&blue);
        for object in 0..10_000 {
            correlator.observe(&Occurrence { object, ..red });
        }
        let counts = [red, blue].map(|event| correlator.observe(&event).unwrap().count);
        assert_eq!(counts, [1, 2], "a flood evicts only its own entries");

        let name = "a-".repeat(126) + "a";
        let message = "é".repeat(5000);
        let write = correlator
            .observe(&Occurrence {
                name: &name,
                ..warning(0, "Failed", &message)
            })
            .unwrap();
        assert!(
            write.name.len() <= 253 && !write.name.contains("-."),
            "{}",
            write.name
        );
        assert_eq!(write.message.chars().count(), MAX_MESSAGE_CHARS);
    }
}
