//! Parses the output of PostgreSQL's binaries.

use std::collections::VecDeque;

use pgha_core::{Lsn, TimelineId};

use super::Progress;

const TAIL_LINES_MAX: usize = 12;
const LINE_CHARS_MAX: usize = 400;

/// The last relevant output lines of a process.
#[derive(Debug, Default)]
pub(crate) struct Tail(VecDeque<String>);

impl Tail {
    pub(crate) fn push(&mut self, line: &str) {
        if self.0.len() == TAIL_LINES_MAX {
            self.0.pop_front();
        }
        self.0
            .push_back(line.chars().take(LINE_CHARS_MAX).collect());
    }

    pub(crate) fn text(&self) -> String {
        if self.0.is_empty() {
            return "(no output)".to_owned();
        }
        self.0
            .iter()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join("; ")
    }
}

/// `  2341/ 23456 kB (10%), 0/1 tablespace` of `pg_basebackup`, ` 123/4567 kB (2%) copied` of
/// `pg_rewind`.
pub(crate) fn parse_progress(line: &str) -> Option<Progress> {
    let (numbers, rest) = line.split_once(" kB (")?;
    if !rest.contains('%') {
        return None;
    }
    let (done, total) = numbers.split_once('/')?;
    let bytes = |text: &str| text.trim().parse::<u64>().ok()?.checked_mul(1024);
    Some(Progress {
        done_bytes: bytes(done)?,
        total_bytes: bytes(total)?,
    })
}

/// `pg_rewind: servers diverged at WAL location 0/3000060 on timeline 1`.
pub(crate) fn parse_divergence(line: &str) -> Option<(Lsn, TimelineId)> {
    let (_, rest) = line.split_once("servers diverged at WAL location ")?;
    let (lsn, timeline) = rest.split_once(" on timeline ")?;
    Some((lsn.parse().ok()?, TimelineId(timeline.trim().parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::sample::{Index, select};

    #[test]
    fn reads_progress() {
        let line = "    2341/   23456 kB (10%), 0/1 tablespace (...a/base/1/1259)";
        assert_eq!(
            parse_progress(line),
            Some(Progress {
                done_bytes: 2341 * 1024,
                total_bytes: 23456 * 1024
            })
        );
        assert!(parse_progress("   123/ 4567 kB (2%) copied").is_some());
        assert!(parse_progress("waiting for checkpoint").is_none());
    }

    #[test]
    fn reads_the_point_of_divergence() {
        let line = "pg_rewind: servers diverged at WAL location 0/3000060 on timeline 1";
        assert_eq!(
            parse_divergence(line),
            Some((Lsn(0x0300_0060), TimelineId(1)))
        );
        assert_eq!(parse_divergence("pg_rewind: no rewind required"), None);
    }

    /// Returns the line with one character removed, replaced or inserted.
    fn mutate(line: &str, at: Index, letter: Option<char>, keep: bool) -> String {
        let mut letters: Vec<char> = line.chars().collect();
        let at = at.index(letters.len());
        let end = if keep { at } else { at + 1 };
        letters.splice(at..end, letter);
        letters.into_iter().collect()
    }

    fn any_char() -> impl Strategy<Value = Option<char>> {
        prop::option::of(prop_oneof![
            prop::char::range('0', '9'),
            select(vec!['/', ' ', '(', '%', '-', '+', 'F', 'x', '\u{e9}']),
            any::<char>(),
        ])
    }

    proptest! {
        #[test]
        fn arbitrary_line_does_not_panic(line in "\\PC*") {
            let mut tail = Tail::default();
            tail.push(&line);
            prop_assert!(tail.text().chars().count() <= LINE_CHARS_MAX + 32);
            let _ = (parse_progress(&line), parse_divergence(&line));
        }

        /// Covers the formats of both tools. A number in a mutated line is parsed as written, or
        /// not at all.
        #[test]
        fn parsed_progress_matches_line(
            done in prop_oneof![0..u64::MAX / 1024 + 2, Just(u64::MAX)],
            total in 0..u64::MAX / 1024 + 2,
            copied: bool,
            at: Index,
            letter in any_char(),
            keep: bool,
        ) {
            let rest = if copied { " copied" } else { ", 0/1 tablespace (...a/base/1/1259)" };
            let line = format!("{done:>9}/{total:>9} kB (10%){rest}");
            let bytes = |kilobytes: u64| kilobytes.checked_mul(1024);
            let expected = bytes(done).zip(bytes(total));
            let read = |line: &str| parse_progress(line).map(|p| (p.done_bytes, p.total_bytes));
            prop_assert_eq!(read(&line), expected);
            let line = mutate(&line, at, letter, keep);
            if let Some((done, total)) = read(&line) {
                prop_assert!(line.contains(&(done / 1024).to_string()), "{line}");
                prop_assert!(line.contains(&(total / 1024).to_string()), "{line}");
            }
        }

        #[test]
        fn parsed_divergence_point_matches_line(
            position: u64,
            timeline: u32,
            at: Index,
            letter in any_char(),
            keep: bool,
        ) {
            let at_all = format!("location {} on timeline {timeline}", Lsn(position));
            let line = format!("pg_rewind: servers diverged at WAL {at_all}");
            prop_assert_eq!(parse_divergence(&line), Some((Lsn(position), TimelineId(timeline))));
            let line = mutate(&line, at, letter, keep);
            if let Some((Lsn(position), timeline)) = parse_divergence(&line) {
                let upper = line.to_uppercase();
                for half in [position >> 32, position & 0xffff_ffff] {
                    prop_assert!(upper.contains(&format!("{half:X}")), "{line}");
                }
                prop_assert!(line.trim_end().ends_with(&timeline.to_string()), "{line}");
            }
        }
    }
}
