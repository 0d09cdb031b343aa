//! Formats ages and counts for display.

use jiff::Timestamp;

/// Formats the time since `time`, or nothing for `None`.
pub fn age(time: Option<Timestamp>) -> String {
    time.map_or(String::new(), |time| {
        span(Timestamp::now().as_second() - time.as_second())
    })
}

/// Formats a duration in one unit, such as `90s` or `3h`.
pub fn span(seconds: i64) -> String {
    match seconds {
        ..120 => format!("{}s", seconds.max(0)),
        120..7200 => format!("{}m", seconds / 60),
        7200..172_800 => format!("{}h", seconds / 3600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// Returns "1 pod" or "2 pods".
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
