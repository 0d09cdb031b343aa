//! Kubernetes' schedule syntax.
//!
//! `croner` accepts more (`L`, `W`, `#`, 7 for Sunday, ranges that wrap) and takes `*/2` in a day field for a
//! wildcard. So each field is checked here, and reaches `croner` as `*` or as a list of numbers.

use std::{collections::BTreeSet, ops::RangeInclusive};

use croner::Cron;

/// An invalid schedule or time zone, with Kubernetes' messages.
#[derive(Debug, thiserror::Error)]
pub enum ScheduleError {
    /// There are not five fields.
    #[error("expected exactly 5 fields, found {}: [{}]", .0.len(), .0.join(" "))]
    FieldCount(Vec<String>),
    /// A word after `@` is unknown.
    #[error("unrecognized descriptor: {0}")]
    Descriptor(String),
    /// The argument of `@every` is not a duration.
    #[error("failed to parse duration @every {0}: time: invalid duration {0:?}")]
    Duration(String),
    /// A value is neither a number nor a name.
    #[error("failed to parse int from {0}: strconv.Atoi: parsing {0:?}: invalid syntax")]
    Number(String),
    /// A range is malformed or out of bounds.
    #[error("{problem}: {range}")]
    Range {
        /// The rule that it breaks.
        problem: String,
        /// The range as written.
        range: String,
    },
    /// `croner` refuses the pattern, for example a field without values.
    #[error(transparent)]
    Pattern(#[from] croner::CronError),
    /// The time zone is in no database.
    #[error("unknown time zone {0}")]
    TimeZone(String),
}

/// A parsed schedule.
pub(super) enum Rule {
    /// Wall-clock times.
    Pattern(Box<Cron>),
    /// An interval in seconds, at least 1.
    Every(i64),
}

/// The values of each field, and the names of its first values.
const FIELDS: [(RangeInclusive<usize>, &str); 5] = [
    (0..=59, ""),
    (0..=23, ""),
    (1..=31, ""),
    (1..=12, "jan feb mar apr may jun jul aug sep oct nov dec"),
    (0..=6, "sun mon tue wed thu fri sat"),
];

pub(super) fn parse(schedule: &str) -> Result<Rule, ScheduleError> {
    if let Some(duration) = schedule.strip_prefix("@every ") {
        let nanos = skiff_support::duration::parse_nanos(duration)
            .ok_or_else(|| ScheduleError::Duration(duration.into()))?;
        return Ok(Rule::Every((nanos / 1_000_000_000).max(1)));
    }
    let schedule = match schedule {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        other if other.starts_with('@') => return Err(ScheduleError::Descriptor(other.into())),
        other => other,
    };
    let fields: Vec<String> = schedule.split_whitespace().map(String::from).collect();
    if fields.len() != FIELDS.len() {
        return Err(ScheduleError::FieldCount(fields));
    }
    let fields = fields
        .iter()
        .zip(FIELDS)
        .map(|(field, (bounds, names))| normalize(field, &bounds, names));
    let pattern = fields.collect::<Result<Vec<_>, _>>()?.join(" ");
    Ok(Rule::Pattern(Box::new(pattern.parse()?)))
}

/// Rewrites one field as `*` or a list of numbers.
fn normalize(field: &str, bounds: &RangeInclusive<usize>, names: &str) -> Result<String, ScheduleError> {
    let min = *bounds.start();
    let max = *bounds.end();
    let number = |text: &str| {
        text.parse::<usize>()
            .map_err(|_| ScheduleError::Number(text.into()))
    };
    let value = |text: &str| {
        let named = names
            .split_whitespace()
            .position(|name| name.eq_ignore_ascii_case(text));
        named.map_or_else(|| number(text), |position| Ok(min + position))
    };
    let mut values = BTreeSet::new();
    let mut is_wildcard = false;
    for range in field.split(',').filter(|range| !range.is_empty()) {
        let refuse = |problem: String| {
            let range = range.into();
            Err(ScheduleError::Range { problem, range })
        };
        let (span, step) = match range.split('/').collect::<Vec<_>>()[..] {
            [span] => (span, None),
            [span, step] => (span, Some(number(step)?)),
            _ => return refuse("too many slashes".into()),
        };
        let (first, last) = match span.split('-').collect::<Vec<_>>()[..] {
            ["*" | "?", ..] => {
                is_wildcard |= step.is_none_or(|step| step == 1);
                (min, max)
            }
            [first] if step.is_some() => (value(first)?, max),
            [only] => (value(only)?, value(only)?),
            [first, last] => (value(first)?, value(last)?),
            _ => return refuse("too many hyphens".into()),
        };
        match step.unwrap_or(1) {
            _ if first < min => return refuse(format!("beginning of range ({first}) below minimum ({min})")),
            _ if last > max => return refuse(format!("end of range ({last}) above maximum ({max})")),
            _ if first > last => {
                return refuse(format!(
                    "beginning of range ({first}) beyond end of range ({last})"
                ));
            }
            0 => return refuse("step of range should be a positive number".into()),
            step => values.extend((first..=last).step_by(step)),
        }
    }
    let values: Vec<String> = values.iter().map(usize::to_string).collect();
    Ok(if is_wildcard { "*".into() } else { values.join(",") })
}
