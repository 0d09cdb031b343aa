//! Formats an age in one or two units. Each [`Style`] is released output, so none may change.

/// The precision and the rounding of an age.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// As kubectl prints ages: `90s`, `5m3s`, `3h20m`, `47h`, `5d2h`, `400d`, `2y10d`, `9y`.
    Kubectl,
    /// One unit: `90s`, `5m`, `3h`, `400d`.
    Short,
    /// Rounded up, so that nothing seems newer than it is: `90s`, `6m`, `3h0m`, `5d3h`.
    RoundedUp,
}

/// A unit's length in seconds, and its letter.
type Unit = (u64, char);

const SECOND: Unit = (1, 's');
const MINUTE: Unit = (60, 'm');
const HOUR: Unit = (3600, 'h');
const DAY: Unit = (24 * HOUR.0, 'd');
const YEAR: Unit = (365 * DAY.0, 'y');

/// Formats an age in seconds.
pub fn format(seconds: u64, style: Style) -> String {
    let is_below = |count: u64, (length, _): Unit| seconds < count * length;
    let (large, small) = match style {
        _ if is_below(2, MINUTE) => (SECOND, SECOND),
        Style::Kubectl if is_below(10, MINUTE) => (MINUTE, SECOND),
        Style::Kubectl if is_below(3, HOUR) => (MINUTE, MINUTE),
        _ if is_below(2, HOUR) => (MINUTE, MINUTE),
        Style::Kubectl if is_below(8, HOUR) => (HOUR, MINUTE),
        Style::RoundedUp if is_below(2, DAY) => (HOUR, MINUTE),
        _ if is_below(2, DAY) => (HOUR, HOUR),
        Style::RoundedUp => (DAY, HOUR),
        Style::Short => (DAY, DAY),
        Style::Kubectl if is_below(8, DAY) => (DAY, HOUR),
        Style::Kubectl if is_below(2, YEAR) => (DAY, DAY),
        Style::Kubectl if is_below(8, YEAR) => (YEAR, DAY),
        Style::Kubectl => (YEAR, YEAR),
    };
    let count = match style {
        Style::RoundedUp => seconds.div_ceil(small.0),
        Style::Kubectl | Style::Short => seconds / small.0,
    };
    let whole = count / (large.0 / small.0);
    let rest = count % (large.0 / small.0);
    if large == small || (rest == 0 && style == Style::Kubectl) {
        format!("{whole}{}", large.1)
    } else {
        format!("{whole}{}{rest}{}", large.1, small.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_style_has_its_own_units_and_rounding() {
        for (seconds, expected) in [
            (0, ["0s", "0s", "0s"]),
            (119, ["119s", "119s", "119s"]),
            (121, ["2m1s", "2m", "3m"]),
            (7199, ["119m", "119m", "120m"]),
            (7200, ["120m", "2h", "2h0m"]),
            (3 * 3600 + 1, ["3h", "3h", "3h1m"]),
            (2 * 86_400 - 1, ["47h", "47h", "48h0m"]),
            (2 * 86_400 + 1, ["2d", "2d", "2d1h"]),
            (740 * 86_400, ["2y10d", "740d", "740d0h"]),
        ] {
            let styles = [Style::Kubectl, Style::Short, Style::RoundedUp];
            assert_eq!(styles.map(|style| format(seconds, style)), expected);
        }
    }
}
