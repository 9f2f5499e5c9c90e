//! Parses the durations that users type, in settings, flags and files alike.

use std::time::Duration;

use jiff::SignedDuration;

/// Parses a duration with units, such as `500ms`, `90min`, `1h 30m` or `7d`. A day has 24 hours.
pub fn parse(text: &str) -> Option<Duration> {
    // `SignedDuration` has no days, and reads fewer milliseconds than a setting can hold.
    for (unit, millis) in [("d", 86_400_000), ("ms", 1)] {
        if let Some(Ok(count)) = text
            .strip_suffix(unit)
            .map(|it| it.trim_end().parse::<u64>())
        {
            return count.checked_mul(millis).map(Duration::from_millis);
        }
    }
    text.parse::<SignedDuration>().ok()?.try_into().ok()
}

/// Parses a command-line flag, where a bare number means seconds.
pub fn parse_flag(text: &str) -> Option<Duration> {
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => parse(text),
    }
}

/// Parses a setting, where a bare number means milliseconds, as in PostgreSQL. Settings store whole
/// milliseconds, so a finer value is refused: rounded to 0, it would turn the setting off.
pub fn parse_setting(text: &str) -> Option<Duration> {
    let text = text.trim();
    let duration = text
        .parse()
        .ok()
        .map(Duration::from_millis)
        .or_else(|| parse(text))?;
    (duration.subsec_nanos() % 1_000_000 == 0).then_some(duration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_mean_the_same_everywhere() {
        for (text, ms) in [
            ("500ms", 500),
            ("5 s", 5000),
            ("1.5s", 1500),
            ("2m", 120_000),
            ("90min", 5_400_000),
            ("1h 30m", 5_400_000),
            ("PT5M", 300_000),
            ("1d", 86_400_000),
            ("99999999d", 99_999_999 * 86_400_000),
            ("18446744073709551615ms", u64::MAX),
        ] {
            for parser in [parse, parse_flag, parse_setting] {
                assert_eq!(parser(text), Some(Duration::from_millis(ms)), "{text}");
            }
        }
    }

    #[test]
    fn a_bare_number_has_the_unit_of_its_place() {
        assert_eq!(parse("60"), None);
        assert_eq!(parse_flag("0.5"), Some(Duration::from_millis(500)));
        assert_eq!(parse_setting("60"), Some(Duration::from_millis(60)));
    }

    #[test]
    fn negative_endless_and_calendar_durations_are_refused() {
        for text in [
            "",
            "s",
            "-1",
            "-5s",
            "5s ago",
            "inf",
            "NaN",
            "1mo",
            "1y",
            "99999999999999999999d",
        ] {
            assert_eq!(
                (parse_flag(text), parse_setting(text)),
                (None, None),
                "{text}"
            );
        }
        assert_eq!(parse_setting("500us"), None);
    }
}
