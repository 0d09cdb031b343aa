//! Parses a Service's annotations.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use crate::sleep::{
    IGNORE_NAMESPACES, IGNORE_PATHS, IGNORE_SOURCES, IGNORE_USER_AGENTS, SLEEP_AFTER, WAKE_TIMEOUT,
};

/// The wake timeout of a Service that sets none.
pub const DEFAULT_WAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest wake timeout.
pub const MAX_WAKE_TIMEOUT: Duration = Duration::from_secs(600);
const MIN_DURATION: Duration = Duration::from_millis(10);
const MAX_SLEEP_AFTER: Duration = Duration::from_secs(8760 * 3600);
/// The most entries of a list of monitors, which is searched for each connection or request.
const MAX_ENTRIES: usize = 32;
const MAX_ENTRY_BYTES: usize = 256;

/// The sleep settings of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The idle time, or `None` if the Service did not opt in.
    pub sleep_after: Option<Duration>,
    /// The longest time for which a connection is held.
    pub wake_timeout: Duration,
    /// The excluded clients.
    pub monitors: Monitors,
}

/// Clients that neither keep a Service awake nor wake it. One match suffices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Monitors {
    /// Source addresses.
    pub sources: Vec<IpNet>,
    /// Namespaces of client pods.
    pub namespaces: Vec<String>,
    /// Exact paths, without a query.
    pub paths: Vec<String>,
    /// Non-empty parts of a `User-Agent`.
    pub user_agents: Vec<String>,
}

/// An annotation with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{annotation} must be {expected}")]
pub struct InvalidSetting {
    /// The annotation's key.
    pub annotation: &'static str,
    /// A description of the valid values.
    pub expected: &'static str,
}

impl Settings {
    /// Parses the annotations that `get` looks up. An invalid one is reported, and counts as absent.
    pub fn parse<'a>(get: impl Fn(&str) -> Option<&'a str>) -> (Self, Vec<InvalidSetting>) {
        let mut reader = Reader {
            get,
            errors: Vec::new(),
        };
        let sleep_after = reader.value(
            SLEEP_AFTER,
            "a duration from 10ms to 8760h, such as 10m",
            |text| duration(text, MAX_SLEEP_AFTER),
        );
        let wake_timeout = reader.value(WAKE_TIMEOUT, "a duration from 10ms to 10m, such as 30s", |text| {
            duration(text, MAX_WAKE_TIMEOUT)
        });
        let monitors = Monitors {
            sources: reader.list(
                IGNORE_SOURCES,
                "up to 32 addresses or CIDRs, separated by commas",
                |text| {
                    text.parse()
                        .ok()
                        .or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
                },
            ),
            namespaces: reader.list(
                IGNORE_NAMESPACES,
                "up to 32 namespaces, separated by commas",
                |text| {
                    text.bytes()
                        .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
                        .then(|| text.into())
                },
            ),
            paths: reader.list(
                IGNORE_PATHS,
                "up to 32 exact paths such as /healthz, separated by commas",
                |text| (text.starts_with('/') && !text.contains(['?', '#', '*', ' '])).then(|| text.into()),
            ),
            user_agents: reader.list(
                IGNORE_USER_AGENTS,
                "up to 32 texts of 1 to 256 bytes, separated by commas",
                |text| Some(text.into()),
            ),
        };
        let wake_timeout = wake_timeout.unwrap_or(DEFAULT_WAKE_TIMEOUT);
        (
            Self {
                sleep_after,
                wake_timeout,
                monitors,
            },
            reader.errors,
        )
    }
}

impl Monitors {
    /// Returns whether a client is a monitor. `namespace` is that of the pod with this address, if any.
    pub fn has_client(&self, address: IpAddr, namespace: Option<&str>) -> bool {
        self.sources
            .iter()
            .any(|range| range.contains(&address.to_canonical()))
            || self
                .namespaces
                .iter()
                .any(|name| Some(name.as_str()) == namespace)
    }

    /// Returns whether a request through an Ingress or Gateway is a monitor's.
    pub fn has_request(&self, path: &str, user_agent: &[u8]) -> bool {
        let occurs = |part: &String| {
            user_agent
                .windows(part.len().max(1))
                .any(|window| window.eq_ignore_ascii_case(part.as_bytes()))
        };
        self.paths.iter().any(|ignored| ignored == path) || self.user_agents.iter().any(occurs)
    }
}

struct Reader<F> {
    get: F,
    errors: Vec<InvalidSetting>,
}

impl<'a, F: Fn(&str) -> Option<&'a str>> Reader<F> {
    fn value<T>(
        &mut self,
        annotation: &'static str,
        expected: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Option<T> {
        let value = parse((self.get)(annotation)?.trim());
        if value.is_none() {
            self.errors.push(InvalidSetting { annotation, expected });
        }
        value
    }

    fn list<T>(
        &mut self,
        annotation: &'static str,
        expected: &'static str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Vec<T> {
        let entries = self.value(annotation, expected, |text| {
            let entry = |(index, text): (usize, &str)| {
                let fits = index < MAX_ENTRIES && (1..=MAX_ENTRY_BYTES).contains(&text.len());
                if fits { parse(text) } else { None }
            };
            text.split_terminator(',')
                .map(str::trim)
                .enumerate()
                .map(entry)
                .collect()
        });
        entries.unwrap_or_default()
    }
}

/// Parses a duration in Go's syntax, which must lie between [`MIN_DURATION`] and `max`.
fn duration(text: &str, max: Duration) -> Option<Duration> {
    skiff_support::duration::parse(text).filter(|total| (MIN_DURATION..=max).contains(total))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(key: &str, value: &str) -> (Settings, Vec<InvalidSetting>) {
        Settings::parse(|name| (name == key).then_some(value))
    }

    #[test]
    fn durations_have_the_syntax_of_go() {
        for (text, millis) in [("10ms", 10), ("0.1s", 100), ("1h30m", 5_400_000)] {
            assert_eq!(
                parse(SLEEP_AFTER, text).0.sleep_after,
                Some(Duration::from_millis(millis))
            );
        }
    }

    #[test]
    fn an_invalid_value_is_reported_and_counts_as_absent() {
        let durations = [
            "",
            "10",
            "0s",
            "-1m",
            "1d",
            "m",
            "1..s",
            "1e3s",
            "99999999999999999999h",
        ];
        let many = "a,".repeat(33);
        let others = [
            (WAKE_TIMEOUT, "11m"),
            (IGNORE_SOURCES, "10.0.0.0/33"),
            (IGNORE_NAMESPACES, "a/b"),
            (IGNORE_NAMESPACES, &many),
            (IGNORE_PATHS, "/health*"),
            (IGNORE_USER_AGENTS, "a,,b"),
        ];
        for (key, value) in durations
            .map(|text| (SLEEP_AFTER, text))
            .into_iter()
            .chain(others)
        {
            let (settings, errors) = parse(key, value);
            assert_eq!((settings, errors.len()), (parse("", "").0, 1), "{key}: {value}");
        }
    }

    #[test]
    fn monitors_match_by_any_setting() {
        let monitors = |key, value| parse(key, value).0.monitors;
        let client = "::ffff:192.0.2.7".parse().unwrap();
        assert!(monitors(IGNORE_SOURCES, "10.0.0.0/8, 192.0.2.7").has_client(client, None));
        assert!(monitors(IGNORE_NAMESPACES, "ops").has_client(client, Some("ops")));
        assert!(!monitors(IGNORE_NAMESPACES, "ops").has_client(client, None));
        assert!(monitors(IGNORE_USER_AGENTS, "kuma").has_request("/", b"Uptime-Kuma/1"));
        assert!(monitors(IGNORE_PATHS, "/up").has_request("/up", b""));
        assert!(!monitors(IGNORE_PATHS, "/up").has_request("/upload", b""));
    }
}
