//! Formats ages and counts for display.

use jiff::Timestamp;
use skiff_support::age::{self, Style};

/// Formats the time since `time`, or nothing for `None`.
pub fn age(time: Option<Timestamp>) -> String {
    time.map_or(String::new(), |time| {
        span(Timestamp::now().as_second() - time.as_second())
    })
}

/// Formats a duration in one unit, such as `90s` or `3h`.
pub fn span(seconds: i64) -> String {
    age::format(seconds.max(0).unsigned_abs(), Style::Short)
}

/// Returns "1 pod" or "2 pods".
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
