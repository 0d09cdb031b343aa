//! The settings of a volume: parameters of its StorageClass, which annotations of its claim override.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use serde::{Deserialize, Serialize};

/// The keys of the settings, which are the same for parameters and annotations.
pub const SETTING_KEYS: [&str; 9] = [
    FOLLOW_POD,
    STANDBY,
    STANDBY_NODE,
    QUIESCE,
    MAX_PAUSE,
    BACKUP_REPOSITORY,
    BACKUP_SCHEDULE,
    BACKUP_KEEP,
    VERIFY_SCHEDULE,
];
/// The key of [`Settings::follows_pod`].
pub const FOLLOW_POD: &str = "skiff.dev/follow-pod";
/// The key of [`Settings::standby_millis`].
pub const STANDBY: &str = "skiff.dev/standby-interval";
/// The key of [`Settings::standby_node`].
pub const STANDBY_NODE: &str = "skiff.dev/standby-node";
/// The key of [`Settings::quiesce`].
pub const QUIESCE: &str = "skiff.dev/quiesce";
/// The key of [`Settings::max_pause`].
pub const MAX_PAUSE: &str = "skiff.dev/max-pause";
/// The key of [`Settings::backup_repository`].
pub const BACKUP_REPOSITORY: &str = "skiff.dev/backup-repository";
/// The key of [`Settings::backup_schedule`].
pub const BACKUP_SCHEDULE: &str = "skiff.dev/backup-schedule";
/// The key of [`Settings::backup_keep`].
pub const BACKUP_KEEP: &str = "skiff.dev/backup-keep";
/// The key of [`Settings::verify_schedule`].
pub const VERIFY_SCHEDULE: &str = "skiff.dev/backup-verify-schedule";

/// The periods that [`Settings::backup_keep`] can name, as in `restic forget`.
pub const KEEP_PERIODS: [&str; 6] = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(10);
const MAX_VALUE_BYTES: usize = 253;

/// Validated settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Settings {
    /// Whether the volume moves when its pod cannot run on the owner.
    pub follows_pod: bool,
    /// The time between two updates of the standby copy; `None` for no such copy.
    pub standby_millis: Option<u64>,
    /// The node of the standby copy; the controller chooses if `None`.
    pub standby_node: Option<String>,
    /// How writers are paused for a checkpoint or clone.
    pub quiesce: Quiesce,
    /// See [`Settings::max_pause`].
    pub max_pause_millis: Option<u64>,
    /// The name of a backup repository.
    pub backup_repository: Option<String>,
    /// The schedule of backups, written as in a CronJob. The API server checks its syntax.
    pub backup_schedule: Option<String>,
    /// The number of backups to keep for each of [`KEEP_PERIODS`]. If the map is empty, all are kept.
    pub backup_keep: BTreeMap<String, u16>,
    /// The schedule on which the latest backup is verified, in the form of [`Self::backup_schedule`].
    pub verify_schedule: Option<String>,
}

/// A way to pause the writers of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Quiesce {
    /// The cgroup freezer, or [`Self::Stop`] for a pod without one.
    #[default]
    Freeze,
    /// `SIGSTOP` and `SIGCONT`, which need no cgroup.
    Stop,
    /// Commands that the pods name.
    Hook,
}

/// The error for a setting with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key} must be {expected}")]
pub struct InvalidSetting {
    /// One of [`SETTING_KEYS`].
    pub key: &'static str,
    /// Describes the valid values.
    pub expected: &'static str,
}

impl Settings {
    /// Parses the values that `lookup` returns for the keys. An empty value or `off` selects the default.
    pub fn parse<'a>(lookup: &dyn Fn(&str) -> Option<&'a str>) -> Result<Self, InvalidSetting> {
        let quiesce = |text: &str| serde_json::from_value(text.into()).ok();
        let periods = "counts above 0 such as last=3,hourly=24,daily=7,weekly=4,monthly=12,yearly=2";
        Ok(Self {
            follows_pod: get(lookup, FOLLOW_POD, "true or false", |text| text.parse().ok())?
                .unwrap_or_default(),
            standby_millis: get(lookup, STANDBY, "a duration from 1s to 168h, or off", |text| {
                millis(text, 1000..=604_800_000)
            })?,
            standby_node: get(lookup, STANDBY_NODE, "the name of a node", name)?,
            quiesce: get(lookup, QUIESCE, "freeze, stop or hook", quiesce)?.unwrap_or_default(),
            max_pause_millis: get(lookup, MAX_PAUSE, "a duration from 1ms to 10m", |text| {
                millis(text, 1..=600_000)
            })?,
            backup_repository: get(lookup, BACKUP_REPOSITORY, "the name of a backup repository", name)?,
            backup_schedule: get(lookup, BACKUP_SCHEDULE, "a cron schedule", |text| {
                Some(text.into())
            })?,
            backup_keep: get(lookup, BACKUP_KEEP, periods, keep)?.unwrap_or_default(),
            verify_schedule: get(lookup, VERIFY_SCHEDULE, "a cron schedule", |text| {
                Some(text.into())
            })?,
        })
    }

    /// Returns the values that `lookup` has for the keys, without those that are too long to be valid.
    pub fn texts<'a>(lookup: &dyn Fn(&str) -> Option<&'a str>) -> BTreeMap<String, String> {
        let text = |key: &str| {
            let value = lookup(key)?.trim();
            (value.len() <= MAX_VALUE_BYTES).then(|| (key.into(), value.into()))
        };
        SETTING_KEYS.into_iter().filter_map(text).collect()
    }

    /// Returns the longest pause of the writers. A checkpoint that needs longer fails.
    pub fn max_pause(&self) -> Duration {
        self.max_pause_millis
            .map_or(DEFAULT_MAX_PAUSE, Duration::from_millis)
    }
}

fn get<'a, T>(
    lookup: &dyn Fn(&str) -> Option<&'a str>,
    key: &'static str,
    expected: &'static str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, InvalidSetting> {
    match lookup(key).map(str::trim) {
        None | Some("" | "off") => Ok(None),
        Some(text) if text.len() > MAX_VALUE_BYTES => Err(InvalidSetting { key, expected }),
        Some(text) => parse(text).map(Some).ok_or(InvalidSetting { key, expected }),
    }
}

fn millis(text: &str, range: RangeInclusive<u64>) -> Option<u64> {
    let millis = text
        .parse::<jiff::SignedDuration>()
        .ok()?
        .as_millis()
        .try_into()
        .ok()?;
    range.contains(&millis).then_some(millis)
}

fn name(text: &str) -> Option<String> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_name = text.starts_with(is_plain) && text.chars().all(|c| is_plain(c) || c == '-' || c == '.');
    is_name.then(|| text.into())
}

fn keep(text: &str) -> Option<BTreeMap<String, u16>> {
    let mut counts = BTreeMap::new();
    for rule in text.split(',') {
        let (period, count) = rule.split_once('=')?;
        let period = period.trim();
        let count = count.trim().parse().ok()?;
        if !KEEP_PERIODS.contains(&period) || count == 0 || counts.insert(period.into(), count).is_some() {
            return None;
        }
    }
    Some(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(key: &str, value: &str) -> Result<Settings, InvalidSetting> {
        Settings::parse(&|asked| (asked == key).then_some(value))
    }

    #[test]
    fn values_are_parsed_and_off_is_the_default() {
        assert_eq!(parse(STANDBY, "1m30s\n").unwrap().standby_millis, Some(90_000));
        assert_eq!(parse(QUIESCE, "stop").unwrap().quiesce, Quiesce::Stop);
        assert_eq!(
            parse(BACKUP_KEEP, "last=2, daily=7").unwrap().backup_keep["daily"],
            7
        );
        for key in SETTING_KEYS {
            assert_eq!(parse(key, "off"), Ok(Settings::default()));
        }
    }

    #[test]
    fn an_invalid_value_is_refused_by_its_key() {
        let keeps = ["last=0", "last=-1", "dayly=7", "last=9,last=1", "7"].map(|value| (BACKUP_KEEP, value));
        let others = [
            (STANDBY, "0s"),
            (STANDBY, "5"),
            (MAX_PAUSE, "1h"),
            (FOLLOW_POD, "yes"),
            (BACKUP_REPOSITORY, "../a"),
        ];
        for (key, value) in keeps.into_iter().chain(others) {
            assert_eq!(parse(key, value).unwrap_err().key, key, "{value}");
        }
    }
}
