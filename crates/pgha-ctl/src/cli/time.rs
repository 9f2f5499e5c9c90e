//! Parses durations and times on the command line.

use std::str::FromStr;
use std::time::Duration;

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use pgha_core::duration;

/// A number of seconds, or a number with its unit.
pub(crate) fn parse_span(text: &str) -> Result<Duration, String> {
    let expected = || format!("`{text}` is not a positive duration such as 60, 500ms or 2m");
    duration::parse_flag(text)
        .filter(|span| !span.is_zero())
        .ok_or_else(expected)
}

/// Parses a point in time, in this host's zone unless it has a zone or offset. A bare time of day
/// means its next occurrence.
pub(crate) fn parse_time(text: &str) -> Result<Timestamp, String> {
    parse_time_at(text, &ZonedDateTime::now())
}

fn parse_time_at(text: &str, now: &ZonedDateTime) -> Result<Timestamp, String> {
    let zone = now.time_zone();
    let local = |at: DateTime| at.to_zoned_datetime(TimeZone::clone(zone)).ok();
    let instant = Timestamp::from_str(text).ok();
    let instant = instant.or_else(|| Some(ZonedDateTime::from_str(text).ok()?.timestamp()));
    let instant = instant.or_else(|| Some(local(DateTime::from_str(text).ok()?)?.timestamp()));
    let instant = instant.or_else(|| {
        let time = Time::from_str(text).ok()?;
        let today = local(now.date().to_datetime(time))?;
        let next = if today > *now {
            today
        } else {
            local(now.date().tomorrow().ok()?.to_datetime(time))?
        };
        Some(next.timestamp())
    });
    instant.ok_or_else(|| {
        format!("`{text}` is not a time such as 03:00, 2027-01-31T03:00 or 2027-01-31T03:00Z")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_default_to_the_local_zone() {
        let now: ZonedDateTime = "2026-12-22T10:00[Europe/Zurich]".parse().unwrap();
        for (text, utc) in [
            ("2027-01-31T03:00Z", "2027-01-31T03:00:00Z"),
            ("2027-01-31T03:00+05:00", "2027-01-30T22:00:00Z"),
            ("2027-01-31T03:00", "2027-01-31T02:00:00Z"),
            ("2027-01-31 03:00", "2027-01-31T02:00:00Z"),
            ("03:00", "2026-12-23T02:00:00Z"),
            ("11:30", "2026-12-22T10:30:00Z"),
        ] {
            let instant = parse_time_at(text, &now);
            let instant = instant.map(|at| at.to_string());
            assert_eq!(instant, Ok(utc.to_owned()), "{text}");
        }
        for text in ["", "tonight", "25:00", "2027-13-01T03:00"] {
            assert!(parse_time_at(text, &now).is_err(), "{text}");
        }
    }
}
