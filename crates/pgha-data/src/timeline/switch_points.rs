//! The switch points at which a data directory left its earlier timelines, after any kind of
//! promotion.

use std::collections::BTreeMap;
use std::path::Path;

use pgha_core::{Lsn, TimelineId};

use super::{TimelineError, history_text, parse_lines};

/// `initdb` begins with this timeline, so it has no history.
const FIRST: TimelineId = TimelineId(1);

/// Returns where data on `timeline` left each earlier timeline, according to its history file.
/// Empty if that is unknown, because a partial history would hide data loss on the remaining
/// timelines.
///
/// Never fails, because the data may be of any origin. A standby may have fetched a history file
/// without receiving the WAL up to its fork. If it is then promoted manually, it writes a history
/// whose positions decrease. That invalidates a promotion, but still bounds how far the data
/// follows an ancestor: no further than where it left a later one.
pub fn switch_points(data_dir: &Path, timeline: TimelineId) -> BTreeMap<TimelineId, Lsn> {
    if timeline <= FIRST {
        return BTreeMap::new();
    }
    read(data_dir, timeline).unwrap_or_else(|error| {
        tracing::warn!(%error, "could not read the history of timeline {timeline}; treating its switch points as unknown");
        BTreeMap::new()
    })
}

fn read(data_dir: &Path, timeline: TimelineId) -> Result<BTreeMap<TimelineId, Lsn>, TimelineError> {
    let ancestors = parse_lines(timeline, &history_text(data_dir, timeline)?)?;
    let mut left: BTreeMap<TimelineId, Lsn> = ancestors
        .into_iter()
        .map(|ancestor| (ancestor.timeline, ancestor.switch))
        .collect();
    let mut furthest = Lsn(u64::MAX);
    for switch in left.values_mut().rev() {
        furthest = furthest.min(*switch);
        *switch = furthest;
    }
    Ok(left)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    use super::*;
    use crate::timeline::history_path;

    const TIMELINE: TimelineId = TimelineId(40);

    fn read_points(text: Option<&[u8]>) -> Vec<(u32, u64)> {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("pg_wal")).unwrap();
        if let Some(text) = text {
            fs::write(history_path(dir.path(), TIMELINE), text).unwrap();
        }
        let left = switch_points(dir.path(), TIMELINE);
        left.into_iter().map(|(t, lsn)| (t.0, lsn.0)).collect()
    }

    #[test]
    fn returns_switch_point_of_each_ancestor() {
        let text =
            "1\t0/10\tno recovery target specified\n\n3\t1/20\tno recovery target specified\n";
        let left = [(1, 0x10), (3, 0x1_0000_0020)];
        assert_eq!(read_points(Some(text.as_bytes())), left);
    }

    #[test]
    fn decreasing_positions_are_clamped() {
        let text = "1\t0/90\tfetched\n2\t0/40\tby hand\n";
        assert_eq!(read_points(Some(text.as_bytes())), [(1, 0x40), (2, 0x40)]);
        let text = "1\t0/40\tfetched\n2\t0/40\tby hand\n";
        assert_eq!(read_points(Some(text.as_bytes())), [(1, 0x40), (2, 0x40)]);
    }

    #[test]
    fn missing_or_invalid_history_is_empty() {
        assert_eq!(read_points(None), []);
        for text in [
            &b""[..],
            b"garbage\n7\n",
            b"41\t0/10\tof the future\n",
            b"\xff\xfe",
        ] {
            assert_eq!(read_points(Some(text)), []);
        }
    }

    /// Lines for the ancestors 1, 2 and so on, as PostgreSQL writes them. Positions may go back.
    fn any_lines() -> impl Strategy<Value = Vec<String>> {
        let line = |(at, switch): (usize, u64)| {
            let switch = Lsn(switch);
            format!("{}\t{switch}\tno recovery target specified\n", at + 1)
        };
        prop::collection::vec(1_u64..1 << 40, 1..8)
            .prop_map(move |switches| switches.into_iter().enumerate().map(line).collect())
    }

    proptest! {
        /// A truncated history may equal the complete history of another timeline, but never yields
        /// a wrong position.
        #[test]
        fn truncated_history_is_unknown_unless_lines_are_complete(lines in any_lines(), cut: Index) {
            let text = lines.concat();
            let cut = &text[..cut.index(text.len())];
            let positions = cut.split_inclusive('\n').all(|line| line.matches('\t').count() == 2);
            let whole = cut.split_inclusive('\n').count();
            let expected = if positions { read_points(Some(lines[..whole].concat().as_bytes())) } else { vec![] };
            prop_assert_eq!(read_points(Some(cut.as_bytes())), expected);
        }

        /// The good lines before and after a bad one do not count either.
        #[test]
        fn history_with_corrupt_line_is_unknown(
            mut lines in any_lines(),
            at: Index,
            damage in select(vec!["\0", "?", "x", "-", "/", "\u{fffd}"]),
            byte: Index,
        ) {
            let at = at.index(lines.len());
            let line = &mut lines[at];
            let position = line.rfind('\t').unwrap();
            line.insert_str(byte.index(position), damage);
            prop_assert_eq!(read_points(Some(lines.concat().as_bytes())), vec![]);
        }
    }
}
