//! Formats ages, counts and lists for display.

use jiff::Timestamp;
use skiff_support::age::{self, Style};

const MAX_NAMED: usize = 5;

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

/// Joins the first few names, and counts the others.
pub fn some_of(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMED) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

/// Returns "80" or "one of 80, 443".
pub(crate) fn one_of(choices: &[String]) -> String {
    match choices {
        [only] => only.clone(),
        _ => format!("one of {}", some_of(choices)),
    }
}
