//! Mangled `pg_controldata` output is either rejected or parsed literally, never misread.

use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::*;

const STATES: [(&str, ClusterState); 7] = [
    ("starting up", ClusterState::StartingUp),
    ("shut down", ClusterState::ShutDown),
    ("shut down in recovery", ClusterState::ShutDownInRecovery),
    ("shutting down", ClusterState::ShuttingDown),
    ("in crash recovery", ClusterState::InCrashRecovery),
    ("in archive recovery", ClusterState::InArchiveRecovery),
    ("in production", ClusterState::InProduction),
];

/// A minimal reference parser: takes each value from the only line with its name.
struct Reader<'a>(&'a str);

impl<'a> Reader<'a> {
    fn value(&self, name: &str) -> Option<&'a str> {
        let pairs = self.0.split('\n').filter_map(|line| line.split_once(':'));
        let mut values = pairs.filter(|(key, _)| key.trim() == name);
        let (_, value) = values.next()?;
        values.next().is_none().then(|| value.trim())
    }

    fn number<T: TryFrom<u128>>(&self, name: &str) -> Option<T> {
        let value = self.value(name)?;
        // A plus sign is never printed, but does not change the number.
        let number = digits(value.strip_prefix('+').unwrap_or(value), 10)?;
        T::try_from(number).ok()
    }

    fn position(&self, name: &str) -> Option<Lsn> {
        let (high, low) = self.value(name)?.split_once('/')?;
        let half = |half: &str| digits(half, 16).filter(|_| half.len() <= 8);
        u64::try_from(half(high)? << 32 | half(low)?).ok().map(Lsn)
    }

    fn word<T: Copy>(&self, name: &str, words: &[(&str, T)]) -> Option<T> {
        let value = self.value(name)?;
        let mut found = words.iter().filter(|(word, _)| *word == value);
        found.next().map(|(_, meaning)| *meaning)
    }

    fn control(&self) -> Option<ControlData> {
        Some(ControlData {
            system_identifier: SystemIdentifier(self.number("Database system identifier")?),
            state: self.word("Database cluster state", &STATES)?,
            checkpoint: self.position("Latest checkpoint location")?,
            redo: self.position("Latest checkpoint's REDO location")?,
            timeline: TimelineId(self.number("Latest checkpoint's TimeLineID")?),
            min_recovery_end: self.position("Minimum recovery ending location")?,
            min_recovery_timeline: TimelineId(self.number("Min recovery ending loc's timeline")?),
            backup_end_required: self.word(
                "End-of-backup record required",
                &[("yes", true), ("no", false)],
            )?,
            checksums: self.number::<u32>("Data page checksum version")? != 0,
            wal_log_hints: self.word("wal_log_hints setting", &[("on", true), ("off", false)])?,
            wal_level: self.value("wal_level setting")?.to_owned(),
            wal_segment_bytes: self.number("Bytes per WAL segment")?,
            standby_minimums: StandbyMinimums {
                max_connections: self.number("max_connections setting")?,
                max_worker_processes: self.number("max_worker_processes setting")?,
                max_wal_senders: self.number("max_wal_senders setting")?,
                max_prepared_transactions: self.number("max_prepared_xacts setting")?,
                max_locks_per_transaction: self.number("max_locks_per_xact setting")?,
            },
        })
    }
}

fn digits(text: &str, radix: u32) -> Option<u128> {
    let one = |sum: u128, digit: char| {
        let digit = digit.to_digit(radix)?;
        sum.checked_mul(radix.into())?.checked_add(digit.into())
    };
    text.chars().try_fold(0, one).filter(|_| !text.is_empty())
}

/// What `pg_controldata` prints for `control`: the fixture with other values.
fn render(control: &ControlData) -> String {
    let lines: Vec<_> = FIFTEEN.lines().map(|line| line_of(control, line)).collect();
    lines.join("\n") + "\n"
}

fn line_of(control: &ControlData, fixture: &str) -> String {
    let (key, old) = fixture.split_once(':').unwrap();
    let word = |is: bool, yes: &str, no: &str| if is { yes.to_owned() } else { no.to_owned() };
    let minimums = &control.standby_minimums;
    let value = match key {
        "Database system identifier" => control.system_identifier.to_string(),
        "Database cluster state" => {
            let mut states = STATES.iter().filter(|(_, state)| *state == control.state);
            states.next().unwrap().0.to_owned()
        }
        "Latest checkpoint location" => control.checkpoint.to_string(),
        "Latest checkpoint's REDO location" => control.redo.to_string(),
        "Latest checkpoint's TimeLineID" => control.timeline.to_string(),
        "Minimum recovery ending location" => control.min_recovery_end.to_string(),
        "Min recovery ending loc's timeline" => control.min_recovery_timeline.to_string(),
        "End-of-backup record required" => word(control.backup_end_required, "yes", "no"),
        "Data page checksum version" => word(control.checksums, "1", "0"),
        "wal_log_hints setting" => word(control.wal_log_hints, "on", "off"),
        "wal_level setting" => control.wal_level.clone(),
        "Bytes per WAL segment" => control.wal_segment_bytes.to_string(),
        "max_connections setting" => minimums.max_connections.to_string(),
        "max_worker_processes setting" => minimums.max_worker_processes.to_string(),
        "max_wal_senders setting" => minimums.max_wal_senders.to_string(),
        "max_prepared_xacts setting" => minimums.max_prepared_transactions.to_string(),
        "max_locks_per_xact setting" => minimums.max_locks_per_transaction.to_string(),
        _ => old.trim().to_owned(),
    };
    format!("{:<38}{value}", format!("{key}:"))
}

prop_compose! {
    fn any_control()(
        system_identifier: u64,
        (_, state) in select(&STATES[..]),
        (checkpoint, redo, min_recovery_end) in any::<(u64, u64, u64)>(),
        (timeline, min_recovery_timeline) in any::<(u32, u32)>(),
        (backup_end_required, checksums, wal_log_hints) in any::<(bool, bool, bool)>(),
        wal_level in select(&["minimal", "replica", "logical"][..]),
        segment_exponent in 20..=30_u32,
        floor: [u32; 5],
    ) -> ControlData {
        let [connections, workers, senders, prepared, locks] = floor;
        ControlData {
            system_identifier: SystemIdentifier(system_identifier),
            state,
            checkpoint: Lsn(checkpoint),
            redo: Lsn(redo),
            timeline: TimelineId(timeline),
            min_recovery_end: Lsn(min_recovery_end),
            min_recovery_timeline: TimelineId(min_recovery_timeline),
            backup_end_required,
            checksums,
            wal_log_hints,
            wal_level: wal_level.to_owned(),
            wal_segment_bytes: 1 << segment_exponent,
            standby_minimums: StandbyMinimums {
                max_connections: connections,
                max_worker_processes: workers,
                max_wal_senders: senders,
                max_prepared_transactions: prepared,
                max_locks_per_transaction: locks,
            },
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Corruption {
    ReplaceByte(u8),
    RemoveByte,
    InsertByte(u8),
    ChangeDigit(u8),
    Line(LineCorruption),
}

#[derive(Clone, Copy, Debug)]
enum LineCorruption {
    Drop,
    Repeat,
    Swap(Index),
    ValueOf(Index),
    Respace(usize),
}

fn any_corruption() -> impl Strategy<Value = Corruption> {
    let byte = || prop_oneof![select(&b"0123456789:/+- \t\r\n\x0b\0onf"[..]), any::<u8>()];
    let line = prop_oneof![
        Just(LineCorruption::Drop),
        Just(LineCorruption::Repeat),
        any::<Index>().prop_map(LineCorruption::Swap),
        any::<Index>().prop_map(LineCorruption::ValueOf),
        (0..60_usize).prop_map(LineCorruption::Respace),
    ];
    prop_oneof![
        1 => byte().prop_map(Corruption::ReplaceByte),
        1 => Just(Corruption::RemoveByte),
        1 => byte().prop_map(Corruption::InsertByte),
        1 => (b'0'..=b'9').prop_map(Corruption::ChangeDigit),
        5 => line.prop_map(Corruption::Line),
    ]
}

fn corrupt(text: &mut Vec<u8>, corruption: Corruption, at: Index) {
    let at_byte = at.index(text.len());
    match corruption {
        Corruption::ReplaceByte(byte) => text[at_byte] = byte,
        Corruption::RemoveByte => {
            text.remove(at_byte);
        }
        Corruption::InsertByte(byte) => text.insert(at_byte, byte),
        Corruption::ChangeDigit(digit) => {
            let all = text.iter_mut().filter(|byte| byte.is_ascii_digit());
            let mut all: Vec<_> = all.collect();
            let chosen = at.index(all.len());
            *all[chosen] = digit;
        }
        Corruption::Line(corruption) => {
            let lines = text.split(|&byte| byte == b'\n').map(<[u8]>::to_vec);
            let mut lines: Vec<_> = lines.collect();
            let line = at.index(lines.len());
            corrupt_line(&mut lines, corruption, line);
            *text = lines.join(&b'\n');
        }
    }
}

fn corrupt_line(lines: &mut Vec<Vec<u8>>, corruption: LineCorruption, at: usize) {
    let of = |line: &[u8]| {
        let colon = line.iter().position(|&byte| byte == b':');
        let (key, value) = line.split_at(colon.map_or(0, |colon| colon + 1));
        (key.to_vec(), value.to_vec())
    };
    let (key, value) = of(&lines[at]);
    match corruption {
        LineCorruption::Drop => {
            lines.remove(at);
        }
        LineCorruption::Repeat => lines.push(lines[at].clone()),
        LineCorruption::Swap(other) => {
            let other = other.index(lines.len());
            lines.swap(at, other);
        }
        LineCorruption::ValueOf(other) => {
            let (_, value) = of(&lines[other.index(lines.len())]);
            lines[at] = [key, value].concat();
        }
        LineCorruption::Respace(spaces) => {
            lines[at] = [&key, &*vec![b' '; spaces], value.trim_ascii()].concat();
        }
    }
}

proptest! {
    #[test]
    fn values_round_trip(control in any_control()) {
        prop_assert_eq!(ControlData::parse(&render(&control)).unwrap(), control);
    }

    #[test]
    fn rejects_output_truncated_before_last_value(control in any_control(), cut: Index) {
        let text = render(&control);
        let cut = cut.index(text.len());
        let after_last = text.find("\nMock authentication nonce").unwrap();
        match ControlData::parse(&text[..cut]) {
            Ok(read) => prop_assert_eq!(read, control),
            Err(error) => prop_assert!(cut < after_last, "{error}"),
        }
    }

    #[test]
    fn mangled_output_matches_reference_parser(
        control in any_control(),
        damages in prop::collection::vec((any_corruption(), any::<Index>()), 1..4),
    ) {
        let mut bytes = render(&control).into_bytes();
        for (one, at) in damages {
            corrupt(&mut bytes, one, at);
        }
        let text = String::from_utf8_lossy(&bytes);
        prop_assert_eq!(ControlData::parse(&text).ok(), Reader(&text).control());
    }
}
