//! The backup schedule.

use std::fmt;
use std::str::FromStr;

use croner::Cron;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};

use crate::info::{Backup, Kind};

/// A cron expression, evaluated in the host's time zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CronSchedule {
    /// As it was written.
    text: String,
    cron: Option<Cron>,
}

impl CronSchedule {
    /// The next occurrence after `since`, both in Unix seconds.
    pub fn next_after(&self, since: i64) -> Option<i64> {
        let since = Timestamp::from_second(since).ok()?;
        let since = ZonedDateTime::new(since, TimeZone::system());
        let next = self
            .cron
            .as_ref()?
            .find_next_occurrence(&since, false)
            .ok()?;
        Some(next.timestamp().as_second())
    }
}

impl fmt::Display for CronSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl FromStr for CronSchedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected a five-field cron expression, such as `0 1 * * 0` for Sundays at 1:00, or none";
        let text = text.trim();
        if text == "none" {
            return Ok(Self {
                text: text.to_owned(),
                cron: None,
            });
        }
        // With a sixth field the first one would be seconds.
        if !text.starts_with('@') && text.split_whitespace().count() != 5 {
            return Err(EXPECTED.to_owned());
        }
        let cron = text
            .parse()
            .map_err(|error| format!("{error}; {EXPECTED}"))?;
        Ok(Self {
            text: text.to_owned(),
            cron: Some(cron),
        })
    }
}

/// When backups are made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    /// The full ones.
    pub full: CronSchedule,
    /// The differential ones.
    pub differential: CronSchedule,
    /// The incremental ones.
    pub incremental: CronSchedule,
}

impl Schedule {
    /// The backup that is due at `now`, and since when. Missed backups are made up only once, and a
    /// larger type also satisfies the smaller ones.
    pub fn due(&self, now: i64, backups: &[Backup]) -> Option<(Kind, i64)> {
        if !backups.iter().any(|backup| backup.kind == Kind::Full) {
            return Some((Kind::Full, now));
        }
        // pgBackRest refuses a full backup whose label sorts before an existing one.
        let is_full_blocked = backups
            .iter()
            .any(|it| it.kind == Kind::Full && it.is_future(now));
        Kind::ALL.into_iter().find_map(|scheduled| {
            let kind = if is_full_blocked {
                scheduled.max(Kind::Differential)
            } else {
                scheduled
            };
            let counts = backups
                .iter()
                .filter(|backup| backup.kind <= kind && !backup.is_future(now));
            let Some(last) = counts.map(|backup| backup.started).max() else {
                return Some((kind, now));
            };
            let next = self.times(scheduled).next_after(last)?;
            (next <= now).then_some((kind, next))
        })
    }

    const fn times(&self, kind: Kind) -> &CronSchedule {
        match kind {
            Kind::Full => &self.full,
            Kind::Differential => &self.differential,
            Kind::Incremental => &self.incremental,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3600;

    #[test]
    fn a_backup_dated_in_the_future_does_not_stop_the_schedule() {
        let every = |text: &str| text.parse().expect("valid");
        let schedule = Schedule {
            full: every("0 1 * * *"),
            differential: every("none"),
            incremental: every("* * * * *"),
        };
        let at = |kind, started| Backup {
            kind,
            started,
            ..Backup::default()
        };
        let due = |backups: &[Backup]| schedule.due(1_000_000, backups).map(|(kind, _)| kind);
        let future = at(Kind::Full, 9_000_000);
        assert_eq!(
            due(&[at(Kind::Full, 0), future.clone()]),
            Some(Kind::Differential)
        );
        assert_eq!(
            due(&[future.clone(), at(Kind::Differential, 999_950)]),
            Some(Kind::Incremental)
        );
        assert_eq!(due(&[future, at(Kind::Differential, 999_999)]), None);
    }

    #[test]
    fn larger_backup_is_due_first_and_missed_ones_run_once() {
        let times = |text: &str| text.parse::<CronSchedule>().expect("times");
        let schedule = Schedule {
            full: times("0 0 * * *"),
            differential: times("none"),
            incremental: times("0 * * * *"),
        };
        let backup = |kind, started| Backup {
            kind,
            started,
            ..Backup::default()
        };
        let day = times("@daily")
            .next_after(1_798_020_610)
            .expect("a midnight");
        assert_eq!(schedule.due(day, &[]), Some((Kind::Full, day)));
        let mut backups = vec![backup(Kind::Full, day + 60)];
        assert_eq!(schedule.due(day + 70, &backups), None);
        let missed = schedule.due(day + 5 * HOUR, &backups);
        assert_eq!(missed, Some((Kind::Incremental, day + HOUR)));
        backups.push(backup(Kind::Incremental, day + 5 * HOUR + 1));
        assert_eq!(schedule.due(day + 5 * HOUR + 2, &backups), None);
        let tomorrow = day + 24 * HOUR;
        assert_eq!(
            schedule.due(tomorrow, &backups),
            Some((Kind::Full, tomorrow))
        );
    }

    #[test]
    fn parses_cron_expressions() {
        for text in [
            "0 1 * * 0",
            "*/5 * * * *",
            "0 1 * * MON-FRI",
            "@weekly",
            "none",
        ] {
            let times: CronSchedule = text.parse().expect(text);
            assert_eq!(times.to_string(), text);
        }
        for text in ["", "0 1 * *", "0 0 1 * * 0", "61 * * * *", "daily"] {
            let why = text.parse::<CronSchedule>().expect_err(text);
            assert!(why.contains("cron expression"), "{why}");
        }
        assert_eq!(
            "none".parse::<CronSchedule>().expect("none").next_after(0),
            None
        );
    }
}
