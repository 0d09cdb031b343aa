//! Durations in the syntax of Go's `time.ParseDuration`, such as `1h30m`, `0.5s` or `-5ms`.

use std::time::Duration;

/// Parses a duration that is not negative.
pub fn parse(text: &str) -> Option<Duration> {
    parse_nanos(text)?.try_into().ok().map(Duration::from_nanos)
}

/// Parses a duration into nanoseconds. As in Go, more than 292 years is an error.
pub fn parse_nanos(text: &str) -> Option<i64> {
    let nanos = parse_with_units(text, go_unit)?;
    (nanos.abs() < i64::MAX as f64).then_some(nanos as i64)
}

/// Parses a duration of a dialect with other units into nanoseconds. `unit_nanos` returns the length of each
/// unit that is valid.
pub fn parse_with_units(text: &str, unit_nanos: impl Fn(&str) -> Option<f64>) -> Option<f64> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    if rest == "0" {
        return Some(0.0);
    }
    let mut total = 0.0;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        total += (number.parse::<f64>().ok()? * unit_nanos(unit)?).round();
        rest = tail;
        if rest.is_empty() {
            return Some(if text.starts_with('-') { -total } else { total });
        }
    }
}

/// Returns the length of one of Go's units in nanoseconds.
fn go_unit(unit: &str) -> Option<f64> {
    match unit {
        "ns" => Some(1.0),
        // Go accepts both the micro sign and the Greek letter mu.
        "us" | "\u{b5}s" | "\u{3bc}s" => Some(1e3),
        "ms" => Some(1e6),
        "s" => Some(1e9),
        "m" => Some(60e9),
        "h" => Some(3600e9),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_go_reads_them() {
        let valid = [
            ("0", 0),
            ("-0", 0),
            ("+5s", 5000),
            ("-5s", -5000),
            ("1m30s", 90_000),
            ("500ms", 500),
            (".5s", 500),
            ("1.h", 3_600_000),
            ("1000\u{b5}s1000\u{3bc}s", 2),
        ];
        for (text, millis) in valid {
            assert_eq!(parse_nanos(text), Some(millis * 1_000_000), "{text}");
        }
        for text in [
            "", "-", "5", "s", ".s", "5 s", "1d", "1..s", "1e3s", "1h-5m", "2562048h",
        ] {
            assert_eq!(parse_nanos(text), None, "{text}");
        }
    }

    #[test]
    fn a_negative_duration_is_no_span_of_time() {
        assert_eq!(parse("5s"), Some(Duration::from_secs(5)));
        assert_eq!(parse("-5s"), None);
    }
}
