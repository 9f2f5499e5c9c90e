//! Parses, validates and formats setting values. Operators see sizes with units, and keywords for
//! special numbers, because 0 means no time for one setting and forever for another. The state, the
//! log and machine-readable output have the numbers.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::duration::parse_setting;
use crate::lease::{LEASE_MS_MAX, LEASE_MS_MIN, LeaseTiming};

/// The values that a setting may have.
pub(super) trait Kind {
    /// What the replicated state holds.
    type Value;

    /// Describes the accepted values.
    fn accepted(&self) -> String;

    /// Parses a value, or explains why it is refused.
    fn read(&self, text: &str) -> Result<Self::Value, String>;

    /// The text that [`Kind::read`] takes for this value.
    fn show(&self, value: Self::Value) -> String;

    /// The error message for an invalid value.
    fn refusal(&self) -> String {
        format!("expected {}", self.accepted())
    }
}

/// Networks, separated by commas. `None` stands for all.
pub(super) struct Networks;

impl Kind for Networks {
    type Value = Option<String>;

    fn accepted(&self) -> String {
        "*, none, or addresses and networks, for example 127.0.0.1,10.0.0.0/24".to_owned()
    }

    fn read(&self, text: &str) -> Result<Option<String>, String> {
        let network = |item: &str| {
            let address = item.trim().parse::<IpAddr>().map(IpNet::from);
            let network = address.or_else(|_| item.trim().parse::<IpNet>());
            network.map(|it| it.trunc().to_string())
        };
        match text {
            "*" => Ok(None),
            "none" => Ok(Some(text.to_owned())),
            _ => {
                let networks: Result<Vec<_>, _> = text.split(',').map(network).collect();
                Ok(Some(networks.map_err(|_| self.refusal())?.join(",")))
            }
        }
    }

    fn show(&self, networks: Option<String>) -> String {
        networks.unwrap_or_else(|| "*".to_owned())
    }
}

/// A lease time in milliseconds.
pub(super) struct LeaseTime;

impl Kind for LeaseTime {
    type Value = u64;

    fn accepted(&self) -> String {
        format!("{LEASE_MS_MIN} to {LEASE_MS_MAX} milliseconds")
    }

    fn read(&self, text: &str) -> Result<u64, String> {
        let lease_ms = text.parse().map_err(|_| self.refusal())?;
        LeaseTiming::from_millis(lease_ms)
            .map_err(|error| format!("{}; {}", error.why(), self.refusal()))?;
        Ok(lease_ms)
    }

    fn show(&self, lease_ms: u64) -> String {
        lease_ms.to_string()
    }
}

/// Milliseconds, this many at most.
pub(super) struct Milliseconds(pub(super) u64);

impl Kind for Milliseconds {
    type Value = u64;

    fn accepted(&self) -> String {
        format!("0 to {} milliseconds", self.0)
    }

    fn read(&self, text: &str) -> Result<u64, String> {
        let number = text.parse().ok().filter(|number| *number <= self.0);
        number.ok_or_else(|| self.refusal())
    }

    fn show(&self, number: u64) -> String {
        number.to_string()
    }
}

/// A number within limits.
pub(super) struct Number {
    pub(super) min: u64,
    pub(super) max: u64,
}

impl Kind for Number {
    type Value = u64;

    fn accepted(&self) -> String {
        format!("{} to {}", self.min, self.max)
    }

    fn read(&self, text: &str) -> Result<u64, String> {
        let number = text.parse().ok();
        let number = number.filter(|number| (self.min..=self.max).contains(number));
        number.ok_or_else(|| self.refusal())
    }

    fn show(&self, number: u64) -> String {
        number.to_string()
    }
}

/// A duration in milliseconds: 0, or at least a minute.
pub(super) struct LongSpan;

impl Kind for LongSpan {
    type Value = u64;

    fn accepted(&self) -> String {
        "0, or at least a minute, for example 90min, 2h or 7d".to_owned()
    }

    fn read(&self, text: &str) -> Result<u64, String> {
        let span = parse_setting(text).and_then(|span| u64::try_from(span.as_millis()).ok());
        span.filter(|ms| *ms == 0 || *ms >= 60_000)
            .ok_or_else(|| self.refusal())
    }

    fn show(&self, ms: u64) -> String {
        show_span(ms)
    }
}

/// A duration in milliseconds: 0, or between two seconds and a day.
pub(super) struct ShortSpan;

impl Kind for ShortSpan {
    type Value = u64;

    fn accepted(&self) -> String {
        "0, or 2s to 1d, for example 5s or 1min".to_owned()
    }

    fn read(&self, text: &str) -> Result<u64, String> {
        let span = parse_setting(text).and_then(|span| u64::try_from(span.as_millis()).ok());
        span.filter(|ms| *ms == 0 || (2000..=86_400_000).contains(ms))
            .ok_or_else(|| self.refusal())
    }

    fn show(&self, ms: u64) -> String {
        show_span(ms)
    }
}

/// A [`ShortSpan`] whose default, given here, is not stored.
pub(super) struct ShortSpanOr(pub(super) u64);

impl Kind for ShortSpanOr {
    type Value = Option<u64>;

    fn accepted(&self) -> String {
        ShortSpan.accepted()
    }

    fn read(&self, text: &str) -> Result<Option<u64>, String> {
        Ok(Some(ShortSpan.read(text)?).filter(|ms| *ms != self.0))
    }

    fn show(&self, ms: Option<u64>) -> String {
        show_span(ms.unwrap_or(self.0))
    }
}

/// The text that `parse_setting` takes for it.
fn show_span(ms: u64) -> String {
    let units = [
        (86_400_000, "d"),
        (3_600_000, "h"),
        (60_000, "min"),
        (1000, "s"),
    ];
    let unit = units.iter().find(|(unit, _)| ms.is_multiple_of(*unit));
    match unit {
        _ if ms == 0 => "0".to_owned(),
        Some((unit, name)) => format!("{}{name}", ms / unit),
        None => format!("{ms}ms"),
    }
}

/// Bytes.
pub(super) struct Size;

impl Kind for Size {
    type Value = u64;

    fn accepted(&self) -> String {
        "a size in bytes, KiB, MiB, GiB or TiB".to_owned()
    }

    fn read(&self, text: &str) -> Result<u64, String> {
        parse_size(text).ok_or_else(|| self.refusal())
    }

    fn show(&self, bytes: u64) -> String {
        format_size(bytes)
    }
}

/// Bytes within limits, or 0.
pub(super) struct SizeOrNone {
    pub(super) min: u64,
    pub(super) max: u64,
}

impl Kind for SizeOrNone {
    type Value = u64;

    fn accepted(&self) -> String {
        let (min, max) = (format_size(self.min), format_size(self.max));
        format!("0, or {min} to {max}")
    }

    fn read(&self, text: &str) -> Result<u64, String> {
        let good = |bytes: &u64| *bytes == 0 || (self.min..=self.max).contains(bytes);
        parse_size(text).filter(good).ok_or_else(|| self.refusal())
    }

    fn show(&self, bytes: u64) -> String {
        format_size(bytes)
    }
}

/// A number within limits, or 0.
pub(super) struct NumberOrNone {
    pub(super) min: u64,
    pub(super) max: u64,
}

impl Kind for NumberOrNone {
    type Value = u64;

    fn accepted(&self) -> String {
        format!("0, or {} to {}", self.min, self.max)
    }

    fn read(&self, text: &str) -> Result<u64, String> {
        let good = |number: &u64| *number == 0 || (self.min..=self.max).contains(number);
        text.parse().ok().filter(good).ok_or_else(|| self.refusal())
    }

    fn show(&self, number: u64) -> String {
        number.to_string()
    }
}

/// True or false.
pub(super) struct Switch;

impl Kind for Switch {
    type Value = bool;

    fn accepted(&self) -> String {
        "true or false".to_owned()
    }

    fn read(&self, text: &str) -> Result<bool, String> {
        text.parse().map_err(|_| self.refusal())
    }

    fn show(&self, is_on: bool) -> String {
        is_on.to_string()
    }
}

/// One of these words.
pub(super) struct Word<T: 'static>(pub(super) &'static [(&'static str, T)]);

impl<T: Copy + PartialEq> Kind for Word<T> {
    type Value = T;

    fn accepted(&self) -> String {
        let words: Vec<&str> = self.0.iter().map(|(word, _)| *word).collect();
        match words.split_last() {
            Some((last, rest)) if !rest.is_empty() => format!("{} or {last}", rest.join(", ")),
            _ => words.concat(),
        }
    }

    fn read(&self, text: &str) -> Result<T, String> {
        let found = self
            .0
            .iter()
            .find(|(word, _)| word.eq_ignore_ascii_case(text));
        found.map(|(_, value)| *value).ok_or_else(|| self.refusal())
    }

    fn show(&self, value: T) -> String {
        let found = self.0.iter().find(|(_, known)| *known == value);
        found.map_or_else(String::new, |(word, _)| (*word).to_owned())
    }
}

const NO_LIMIT: &str = "18446744073709551615";

/// Keywords for special values: setting key, keyword and number.
const KEYWORDS: [(&str, &str, &str); 9] = [
    ("clone.max_rate", "any", "0"),
    ("max_lag_on_failover", "any", NO_LIMIT),
    ("max_lag_on_failover", "none", "0"),
    ("max_slot_wal", "any", "0"),
    ("member_ttl", "never", "0"),
    ("read.max_age", "any", "0"),
    ("read.max_lag", "any", NO_LIMIT),
    ("read.max_lag", "none", "0"),
    ("slot_ttl", "forever", "0"),
];

/// Replaces a keyword of the setting `key` with its number. Other text is returned unchanged.
pub(super) fn resolve_keyword<'a>(key: &str, text: &'a str) -> &'a str {
    let is_it = |(known, word, _): &&(&str, &str, &str)| *known == key && *word == text;
    KEYWORDS
        .iter()
        .find(is_it)
        .map_or(text, |(_, _, number)| *number)
}

/// The value of the setting `key` for display, as a keyword if it has one.
pub fn display_value<'a>(key: &str, value: &'a str) -> &'a str {
    let is_it = |(known, _, number): &&(&str, &str, &str)| *known == key && *number == value;
    KEYWORDS
        .iter()
        .find(is_it)
        .map_or(value, |(_, word, _)| *word)
}

/// The keywords that the setting `key` accepts besides numbers.
pub(super) fn keywords(key: &str) -> Vec<&'static str> {
    let own = KEYWORDS.iter().filter(|(known, ..)| *known == key);
    own.map(|(_, word, _)| *word).collect()
}

const UNITS: [(&str, u64); 4] = [
    ("TiB", 1 << 40),
    ("GiB", 1 << 30),
    ("MiB", 1 << 20),
    ("KiB", 1 << 10),
];

/// PostgreSQL's size units, which are powers of two as well (manual, 20.1.1).
const POSTGRESQL_UNITS: [(&str, u64); 4] = [
    ("TB", 1 << 40),
    ("GB", 1 << 30),
    ("MB", 1 << 20),
    ("kB", 1 << 10),
];
/// As in `df` and systemd.
const SHORT_UNITS: [(&str, u64); 4] = [
    ("T", 1 << 40),
    ("G", 1 << 30),
    ("M", 1 << 20),
    ("K", 1 << 10),
];

/// Reads `16MiB`, `64 KiB`, PostgreSQL's `16MB` for the same, or a number of bytes.
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim();
    let (digits, factor) = UNITS
        .iter()
        .chain(&POSTGRESQL_UNITS)
        .chain(&SHORT_UNITS)
        .find_map(|(unit, factor)| Some((text.strip_suffix(unit)?, *factor)))
        .unwrap_or((text, 1));
    digits.trim_end().parse::<u64>().ok()?.checked_mul(factor)
}

/// Writes a size so that [`parse_size`] reads the same number.
pub fn format_size(bytes: u64) -> String {
    UNITS
        .iter()
        .find(|(_, factor)| bytes >= *factor && bytes.is_multiple_of(*factor))
        .map_or_else(
            || bytes.to_string(),
            |(unit, factor)| format!("{}{unit}", bytes / factor),
        )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;

    #[test]
    fn keywords_round_trip_with_their_numbers() {
        for (key, word, number) in KEYWORDS {
            let mut settings = Settings::default();
            settings.set(key, word).expect(key);
            assert_eq!(settings.values()[key], number, "{key}");
            assert_eq!(display_value(key, number), word);
            settings.set(key, number).expect("as before");
        }
        assert_eq!(display_value("lease_ms", "0"), "0");
        Settings::default()
            .set("slot_ttl", "never")
            .expect_err("that of another");
    }
}
