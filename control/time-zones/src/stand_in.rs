//! The part of `chrono-tz`'s interface that the `cel` crate uses.

use std::str::FromStr;

use chrono::{FixedOffset, MappedLocalTime, NaiveDate, NaiveDateTime, NaiveTime, Offset};
use jiff::{
    Timestamp,
    tz::{self, AmbiguousOffset, TimeZone},
};

use crate::{UnknownZone, find};

/// A time zone for `chrono`.
#[derive(Clone, Debug)]
pub struct Tz(TimeZone);

/// Coordinated Universal Time.
pub const UTC: Tz = Tz(TimeZone::UTC);

/// The offset of a zone at one instant.
#[derive(Clone, Debug)]
pub struct ZoneOffset(Tz, tz::Offset);

impl FromStr for Tz {
    type Err = UnknownZone;

    fn from_str(name: &str) -> Result<Self, UnknownZone> {
        find(name).map(Self)
    }
}

impl Offset for ZoneOffset {
    fn fix(&self) -> FixedOffset {
        // chrono allows less than a day, which only a damaged file of the host's database could exceed.
        let seconds = self.1.seconds().clamp(-86_399, 86_399);
        FixedOffset::east_opt(seconds).expect("an offset of less than a day")
    }
}

/// Reads a time as UTC. chrono's years reach further than jiff's, and get the offset of jiff's first or last.
fn instant(time: &NaiveDateTime) -> Timestamp {
    let second = time.and_utc().timestamp();
    let nearest = if second < 0 {
        Timestamp::MIN
    } else {
        Timestamp::MAX
    };
    Timestamp::from_second(second).unwrap_or(nearest)
}

impl chrono::TimeZone for Tz {
    type Offset = ZoneOffset;

    fn from_offset(offset: &ZoneOffset) -> Self {
        offset.0.clone()
    }

    fn offset_from_utc_datetime(&self, utc: &NaiveDateTime) -> ZoneOffset {
        ZoneOffset(self.clone(), self.0.to_offset(instant(utc)))
    }

    fn offset_from_local_datetime(&self, local: &NaiveDateTime) -> MappedLocalTime<ZoneOffset> {
        let wall_clock = TimeZone::UTC.to_datetime(instant(local));
        let offsets = match self.0.to_ambiguous_timestamp(wall_clock).offset() {
            AmbiguousOffset::Unambiguous { offset } => MappedLocalTime::Single(offset),
            AmbiguousOffset::Fold { before, after } => MappedLocalTime::Ambiguous(before, after),
            AmbiguousOffset::Gap { .. } => MappedLocalTime::None,
        };
        offsets.map(|offset| ZoneOffset(self.clone(), offset))
    }

    fn offset_from_utc_date(&self, utc: &NaiveDate) -> ZoneOffset {
        self.offset_from_utc_datetime(&utc.and_time(NaiveTime::MIN))
    }

    fn offset_from_local_date(&self, local: &NaiveDate) -> MappedLocalTime<ZoneOffset> {
        self.offset_from_local_datetime(&local.and_time(NaiveTime::MIN))
    }
}

#[cfg(test)]
mod tests {
    use chrono::TimeZone as _;

    use super::*;

    #[test]
    fn a_wall_clock_time_has_none_one_or_two_offsets() {
        let berlin: Tz = "Europe/Berlin".parse().unwrap();
        let hours = |month, day| {
            let times = berlin.with_ymd_and_hms(2026, month, day, 2, 30, 0);
            times.map(|time| time.offset().fix().local_minus_utc() / 3600)
        };
        assert_eq!(hours(3, 28), MappedLocalTime::Single(1));
        assert_eq!(hours(3, 29), MappedLocalTime::None);
        assert_eq!(hours(10, 25), MappedLocalTime::Ambiguous(2, 1));
    }
}
