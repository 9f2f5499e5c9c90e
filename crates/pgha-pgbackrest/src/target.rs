//! The recovery target of a point-in-time recovery (PITR).

use std::fmt;
use std::str::FromStr;

use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime, civil};
use pgha_core::Lsn;

/// Where recovery stops.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// At the end of the archived WAL.
    Latest,
    /// At the end of this backup.
    Backup(String),
    /// Before the first transaction after this time.
    Time(Timestamp),
    /// At this position.
    Lsn(Lsn),
    /// At this restore point (`pg_create_restore_point`).
    Name(String),
}

const EXPECTED: &str = "expected latest, a time such as 2026-12-24 18:00 or \
    2026-12-24 18:00+01 (the only zone name is UTC), an LSN such as 1/5A000028, a backup label, or a restore point name";
/// Maximum length of a restore point's name (`MAXFNAMELEN`).
const NAME_BYTES_MAX: usize = 63;

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::read(text.trim(), &ZonedDateTime::now())
    }
}

/// Prints a form that parses back. Times are in UTC, so every host reads them alike.
impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("latest"),
            Self::Backup(text) | Self::Name(text) => f.write_str(text),
            Self::Time(time) => time.fmt(f),
            Self::Lsn(lsn) => lsn.fmt(f),
        }
    }
}

impl Target {
    fn read(text: &str, now: &ZonedDateTime) -> Result<Self, String> {
        if text == "latest" {
            return Ok(Self::Latest);
        }
        if is_label(text) {
            return Ok(Self::Backup(text.to_owned()));
        }
        if let Ok(lsn) = text.parse() {
            return Ok(Self::Lsn(lsn));
        }
        if let Some(time) = parse_time(text, now) {
            return Ok(Self::Time(time));
        }
        let digits = text.chars().take_while(char::is_ascii_digit).count();
        let looks_like_time = digits == 4 && text[digits..].starts_with(['-', '/', '.']);
        let is_plain = text
            .chars()
            .all(|c| !c.is_control() && !matches!(c, '\'' | '\\'));
        if text.is_empty() || text.len() > NAME_BYTES_MAX || looks_like_time || !is_plain {
            return Err(EXPECTED.to_owned());
        }
        Ok(Self::Name(text.to_owned()))
    }
}

/// Whether this is a pgBackRest backup label: `20261224-010000F`, optionally followed by
/// `_20261225-010000I`.
pub fn is_label(text: &str) -> bool {
    let stamp = |part: &str, kinds: &[char]| {
        let part = part.strip_suffix(kinds).unwrap_or_default();
        let digits = part
            .split_once('-')
            .map(|(day, time)| (day.len(), time.len()));
        digits == Some((8, 6)) && part.chars().all(|c| c.is_ascii_digit() || c == '-')
    };
    match text.split_once('_') {
        Some((full, own)) => stamp(full, &['F']) && stamp(own, &['D', 'I']),
        None => stamp(text, &['F']),
    }
}

/// Parses a time with an offset, or in the host's time zone. A bare time of day means its latest
/// occurrence.
fn parse_time(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    // As PostgreSQL's log prints it. Other abbreviations are ambiguous.
    if let Some(text) = text.strip_suffix(" UTC") {
        return parse_time(text, &now.with_time_zone(TimeZone::UTC));
    }
    let with_offset: Option<Timestamp> = text.parse().ok();
    let local = |at: civil::DateTime| {
        Some(
            at.to_zoned_datetime(now.time_zone().clone())
                .ok()?
                .timestamp(),
        )
    };
    let of_day = || {
        let time: civil::Time = text.parse().ok()?;
        let today = local(now.date().to_datetime(time))?;
        match today <= now.timestamp() {
            true => Some(today),
            false => local(now.date().yesterday().ok()?.to_datetime(time)),
        }
    };
    with_offset
        .or_else(|| local(text.parse().ok()?))
        .or_else(of_day)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_kind_is_inferred_from_its_format() {
        let target = |text: &str| text.parse::<Target>();
        assert_eq!(target("latest"), Ok(Target::Latest));
        for label in ["20261224-010000F", "20261224-010000F_20261225-010000I"] {
            assert_eq!(target(label), Ok(Target::Backup(label.to_owned())));
        }
        assert_eq!(target("1/5a000028"), Ok(Target::Lsn(Lsn(0x1_5A00_0028))));
        assert_eq!(
            target("before_release"),
            Ok(Target::Name("before_release".to_owned()))
        );
        for text in ["latest", "1/5A000028", "before_release"] {
            assert_eq!(target(text).expect(text).to_string(), text);
        }
        for text in ["", "2026-13-24", "2026-12-24 18:00 IST", "a'b", "a\nb"] {
            assert_eq!(target(text), Err(EXPECTED.to_owned()), "{text:?}");
        }
    }

    #[test]
    fn times_default_to_the_local_time_zone() {
        let now: ZonedDateTime = "2026-12-24T20:00[Europe/Zurich]".parse().expect("a time");
        for (text, utc) in [
            ("2026-12-24T18:00:00Z", "2026-12-24T18:00:00Z"),
            ("2026-12-24 19:00:00.5+01", "2026-12-24T18:00:00.5Z"),
            ("2026-12-24 18:00", "2026-12-24T17:00:00Z"),
            ("2026-12-24 18:00:00.123 UTC", "2026-12-24T18:00:00.123Z"),
            ("18:00", "2026-12-24T17:00:00Z"),
            ("23:10", "2026-12-23T22:10:00Z"),
        ] {
            let target = Target::read(text, &now).expect(text);
            assert!(matches!(target, Target::Time(_)), "{text}");
            assert_eq!(target.to_string(), utc, "{text}");
        }
    }
}
