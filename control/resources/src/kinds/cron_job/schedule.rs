//! The times at which a CronJob runs.
//!
//! A pattern fires at every instant whose wall-clock time matches, as in Kubernetes: a time that daylight
//! saving skips is missed, and a time that it repeats fires twice. `croner` would move the first and drop the
//! second, so it only searches wall-clock times, one period of constant UTC offset at a time.

use std::cmp::Ordering;

use croner::{CivilDateTime, Cron, CronDateTime, CronError, Resolution, Weekday};
use jiff::{
    SignedDuration, Timestamp,
    civil::DateTime,
    tz::{self, TimeZone},
};

use super::syntax::{self, Rule, ScheduleError};

/// The most offset changes to search across. It ends the search for a time that is skipped every year.
const MAX_TRANSITIONS: usize = 40;

/// Looks up an IANA time zone.
///
/// # Errors
/// [`ScheduleError::TimeZone`] if no database has it.
pub fn time_zone(name: &str) -> Result<TimeZone, ScheduleError> {
    skiff_time_zones::find(name).map_err(|unknown| ScheduleError::TimeZone(unknown.0))
}

/// The runs of a schedule after a given time.
pub struct Schedule {
    rule: Rule,
    zone: TimeZone,
    /// Seconds since the epoch.
    since: i64,
}

impl Schedule {
    /// Parses `spec.schedule` and `spec.timeZone`, which defaults to UTC. `@every` counts its intervals from
    /// `since`.
    ///
    /// # Errors
    /// The schedule or the time zone is invalid.
    pub fn new(schedule: &str, zone: Option<&str>, since: Timestamp) -> Result<Self, ScheduleError> {
        Ok(Self {
            rule: syntax::parse(schedule)?,
            zone: zone.map_or(Ok(TimeZone::UTC), time_zone)?,
            since: since.as_second(),
        })
    }

    /// Whether two runs can fall into the same minute.
    pub fn is_sub_minute(&self) -> bool {
        matches!(self.rule, Rule::Every(..60))
    }

    /// Formats a time in RFC 3339, with the offset of the schedule's zone.
    pub fn format(&self, time: Timestamp) -> String {
        match self.zone.to_offset(time) {
            tz::Offset::UTC => time.to_string(),
            offset => time.display_with_offset(offset).to_string(),
        }
    }

    /// The first run after both `time` and `since`. `None` if there is none, as for 30 February.
    pub fn next_after(&self, time: Timestamp) -> Option<Timestamp> {
        let after = time.as_second().max(self.since);
        match &self.rule {
            Rule::Every(interval) => {
                Timestamp::from_second(after + interval - (after - self.since) % interval).ok()
            }
            Rule::Pattern(cron) => self.first_match(cron, Timestamp::from_second(after + 1).ok()?),
        }
    }

    /// The last run after `since` and not after `now`. Takes logarithmic time in the length of that period.
    pub fn latest(&self, now: Timestamp) -> Option<Timestamp> {
        let due_after = |second| {
            self.next_after(Timestamp::from_second(second).ok()?)
                .filter(|run| *run <= now)
        };
        // Invariant: `latest` is a run, and there is none in (end, now].
        let mut latest = due_after(self.since)?;
        let mut end = now.as_second();
        while latest.as_second() < end {
            let middle = latest.as_second() + (end - latest.as_second()) / 2;
            match due_after(middle) {
                Some(run) => latest = run,
                None => end = middle,
            }
        }
        Some(latest)
    }

    fn first_match(&self, cron: &Cron, mut from: Timestamp) -> Option<Timestamp> {
        for _ in 0..MAX_TRANSITIONS {
            let offset = self.zone.to_offset(from);
            let found = cron
                .find_next_occurrence(&WallClock(offset.to_datetime(from)), true)
                .ok()?;
            let found = offset.to_timestamp(found.0).ok()?;
            match self
                .zone
                .following(from)
                .next()
                .map(|transition| transition.timestamp())
            {
                Some(transition) if transition <= found => from = transition,
                _ => return Some(found),
            }
        }
        None
    }
}

/// A date and time without a zone, for `croner`. Its own adapter needs another major version of `jiff`.
#[derive(Clone)]
struct WallClock(DateTime);

impl CronDateTime for WallClock {
    fn to_civil(&self) -> CivilDateTime {
        let t = self.0;
        let [month, day, hour, minute, second] =
            [t.month(), t.day(), t.hour(), t.minute(), t.second()].map(|n| n as u32);
        CivilDateTime::new(
            croner::CivilDate::from_parts_unchecked(t.year().into(), month, day),
            croner::CivilTime::from_parts_unchecked(hour, minute, second),
        )
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(self.0.weekday().to_sunday_zero_offset() as u32)
    }

    fn resolve_civil(&self, t: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let year = t.year().try_into().map_err(|_| CronError::InvalidDate)?;
        let [month, day, hour, minute, second] =
            [t.month(), t.day(), t.hour(), t.minute(), t.second()].map(|n| n as i8);
        let time =
            DateTime::new(year, month, day, hour, minute, second, 0).map_err(|_| CronError::InvalidDate)?;
        Ok(Resolution::Single(Self(time)))
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0
            .checked_add(SignedDuration::from_secs(seconds))
            .ok()
            .map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}
