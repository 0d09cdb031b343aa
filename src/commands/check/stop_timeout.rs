//! Checks that systemd gives rootless pods time to terminate when the host shuts down.

use super::Finding;
use crate::systemd::{self, units::PODS_STOP_SECONDS};

/// The command that raises the timeout. Drop-ins apply in the order of their names, and this one must follow
/// Ubuntu's `timeout.conf`. The command appends, because the file may hold other settings.
const REMEDY: &str = "mkdir -p /etc/systemd/system/user@.service.d && printf '\\n[Service]\\nTimeoutStopSec=120\\n' \
                      >>/etc/systemd/system/user@.service.d/zz-skiff.conf && systemctl daemon-reload";

/// Checks the timeout of `user@.service`. Returns `None` for root, and if systemd cannot be queried.
pub(super) fn check() -> Option<Finding> {
    if !systemd::is_user() || systemd::require().is_err() {
        return None;
    }
    finding(&systemd::user_manager_stop_timeout().ok()?)
}

fn finding(timeout: &str) -> Option<Finding> {
    let what = "stop timeout";
    if timeout == "infinity" || nanoseconds(timeout)? / 1e9 >= f64::from(PODS_STOP_SECONDS) {
        return Some(Finding::ok(what, format!("{timeout} for user@.service")));
    }
    let text = format!(
        "at shutdown, user@.service kills pods after {timeout}; they need up to {PODS_STOP_SECONDS}s"
    );
    Some(Finding::limited(what, text, REMEDY))
}

/// Parses a time span as systemctl prints it, such as `1min 30s`. Source: systemd.time(7).
fn nanoseconds(span: &str) -> Option<f64> {
    skiff_support::duration::parse_with_units(&span.replace(' ', ""), |unit| match unit {
        "us" => Some(1e3),
        "ms" => Some(1e6),
        "s" => Some(1e9),
        "min" => Some(60e9),
        "h" => Some(3600e9),
        "d" => Some(86400e9),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_below_that_of_the_pods_gets_a_remedy() {
        for short in ["500ms", "5s", "1.500000s", "1min 39s"] {
            assert_eq!(finding(short).unwrap().remedy.as_deref(), Some(REMEDY), "{short}");
        }
        for enough in ["1min 40s", "2min", "1h", "infinity"] {
            assert_eq!(finding(enough).unwrap().remedy, None, "{enough}");
        }
        assert!(finding("").is_none());
    }
}
