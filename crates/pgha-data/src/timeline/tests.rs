use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

fn data_dir() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("pg_wal")).unwrap();
    dir
}

fn write(dir: &Path, timeline: u32, text: &str) {
    fs::write(history_path(dir, TimelineId(timeline)), text).unwrap();
}

#[test]
fn blocks_the_numbers_between_and_keeps_what_is_there() {
    let dir = data_dir();
    write(dir.path(), 3, "1\t0/3000000\tkept\n");
    block_timelines(dir.path(), TimelineId(1), TimelineId(5)).unwrap();
    block_timelines(dir.path(), TimelineId(1), TimelineId(5)).unwrap();
    let found = histories(dir.path()).unwrap();
    let expected = [(2, 0), (3, 17), (4, 0)].map(|(number, bytes)| (TimelineId(number), bytes));
    assert_eq!(found, expected);
}

#[test]
fn never_assigns_a_number_twice_or_backwards() {
    let dir = data_dir();
    write(dir.path(), 4, "1\t0/3000000\tx\n");
    let block = |own, assigned| block_timelines(dir.path(), TimelineId(own), TimelineId(assigned));
    assert!(matches!(block(1, 4), Err(TimelineError::Taken { .. })));
    assert!(matches!(block(4, 4), Err(TimelineError::NotAbove { .. })));
    assert!(matches!(
        block(1, 4_000_000_000),
        Err(TimelineError::Gap { .. })
    ));
}

#[test]
fn unblocks_only_above_newest_real_history() {
    let dir = data_dir();
    for (timeline, text) in [(2, ""), (3, "1\t0/3000000\tx\n"), (4, ""), (5, "")] {
        write(dir.path(), timeline, text);
    }
    let removed = unblock_timelines(dir.path(), TimelineId(1)).unwrap();
    assert_eq!(removed, [TimelineId(4), TimelineId(5)]);
    assert!(history_path(dir.path(), TimelineId(2)).exists());
    assert_eq!(newest_history(dir.path()).unwrap(), Some(TimelineId(3)));
}

#[test]
fn removes_only_the_newest_histories_that_do_not_continue_the_data() {
    let dir = data_dir();
    let (sibling, early) = ("1\t0/1000000\tx\n", "1\t0/2000000\tx\n\n2\t0/2FFFFFF\tx\n");
    let child = "1\t0/2000000\tx\n\n2\t0/3000000\tx\n";
    let files = [
        (2, "1\t0/2000000\tx\n"),
        (3, sibling),
        (4, child),
        (5, early),
        (6, ""),
        (7, sibling),
    ];
    for (timeline, text) in files {
        write(dir.path(), timeline, text);
    }
    remove_foreign_histories(dir.path(), TimelineId(2), Lsn(0x0300_0000)).unwrap();
    let left = histories(dir.path()).unwrap().into_iter();
    assert_eq!(Vec::from_iter(left.map(|it| it.0.0)), [2, 3, 4, 6]);
}

#[test]
fn reads_what_postgresql_writes() {
    let text = "1\t0/3000060\tno recovery target specified\n\n2\t0/40375A8\tno recovery target specified\n";
    let ancestors = parse_history(TimelineId(3), text).unwrap();
    let switches: Vec<_> = ancestors
        .iter()
        .map(|a| (a.timeline.0, a.switch.0))
        .collect();
    assert_eq!(switches, [(1, 0x0300_0060), (2, 0x0403_75A8)]);
}

/// The candidate had a timeline's history file but had not replayed up to its fork.
#[test]
fn decreasing_history_invalidates_promotion() {
    let dir = data_dir();
    write(dir.path(), 3, "1\t0/40375A8\tx\n2\t0/4018058\tx\n");
    let error = verify_promoted(dir.path(), TimelineId(2), TimelineId(3)).unwrap_err();
    assert!(
        matches!(
            error,
            TimelineError::NotIncreasing {
                at: TimelineId(2),
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn promotion_must_branch_from_expected_parent() {
    let dir = data_dir();
    write(dir.path(), 4, "1\t0/3000060\tx\n");
    let verify =
        |parent, assigned| verify_promoted(dir.path(), TimelineId(parent), TimelineId(assigned));
    assert_eq!(verify(1, 4).unwrap(), Lsn(0x0300_0060));
    assert!(matches!(
        verify(2, 4),
        Err(TimelineError::WrongParent { .. })
    ));
    assert!(matches!(verify(1, 5), Err(TimelineError::NoHistory { .. })));
}

#[test]
fn comments_cost_no_ancestor() {
    let dir = data_dir();
    let text = "# a\n# b\n1\t0/10\tx\n\n2\t0/20\tx\n  # c\n3\t0/30\tx\n# d\n";
    write(dir.path(), 4, text);
    correct_history(dir.path(), TimelineId(4)).unwrap();
    let corrected = read_history(dir.path(), TimelineId(4)).unwrap();
    assert_eq!(corrected, parse_history(TimelineId(4), text).unwrap());
}

#[test]
fn a_standby_completes_only_the_history_file_that_the_primary_has() {
    let (second, third) = ("1\t0/10\tx\n", "1\t0/10\tx\n\n2\t0/20\tx\n");
    let primary = data_dir();
    write(primary.path(), 2, second);
    write(primary.path(), 3, third);
    let end = history_end(primary.path(), TimelineId(3)).unwrap().unwrap();
    assert_eq!(end.text, "\n2\t0/20\tx\n");
    for (own, installed) in [(second, Some(third)), ("1\t0/10\ty\n", None), ("", None)] {
        let standby = data_dir();
        fs::create_dir(standby.path().join("pg_wal/archive_status")).unwrap();
        write(standby.path(), 2, own);
        install_history(standby.path(), &end, false).unwrap();
        let found = history_text(standby.path(), TimelineId(3)).ok();
        assert_eq!(found.as_deref(), installed);
    }
    // Without the parent's file, the end would grow with the history.
    write(primary.path(), 2, "");
    assert_eq!(history_end(primary.path(), TimelineId(3)).unwrap(), None);
}

#[test]
fn history_drops_timelines_that_replay_never_reached() {
    let dir = data_dir();
    let fourth = |text: &str| {
        write(dir.path(), 4, text);
        correct_history(dir.path(), TimelineId(4)).unwrap();
        fs::read_to_string(history_path(dir.path(), TimelineId(4))).unwrap()
    };
    let first = "1\t0/801F0A8\tno recovery target specified\n\n";
    let corrected = fourth(&format!(
        "{first}2\t0/A000160\tno recovery target specified\n\n3\t0/8038980\tafter LSN 0/8038958\n\n"
    ));
    assert_eq!(
        corrected,
        format!("{first}2\t0/8038980\tafter LSN 0/8038958\n\n")
    );
    assert_eq!(fourth(&corrected), corrected);
}

/// Formats a history line as PostgreSQL does.
fn line(ancestor: &Ancestor) -> String {
    let Ancestor { timeline, switch } = ancestor;
    format!("{timeline}\t{switch}\tno recovery target specified\n")
}

fn any_history() -> impl Strategy<Value = Vec<Ancestor>> {
    prop::collection::vec((1_u32..5, 1_u64..1 << 40), 1..8).prop_map(|steps| {
        let mut at = (0, 0);
        let ancestors = steps.iter().map(|(up, forward)| {
            at = (at.0 + up, at.1 + forward);
            Ancestor {
                timeline: TimelineId(at.0),
                switch: Lsn(at.1),
            }
        });
        ancestors.collect()
    })
}

/// Generates valid, misordered and malformed lines.
fn any_text() -> impl Strategy<Value = String> {
    let line = prop_oneof![
        12 => "[1-6]\t0/[1-9A-F][0-9]{0,2}(\t[a-z ]{0,9})?",
        2 => "[ \t]{0,2}[0-9]{1,2}[ \t]{1,2}[0-9a-f]{0,9}/[0-9A-F]{1,9}[ \t]{0,2}",
        1 => "[ \t]{0,2}(#.{0,9})?",
        1 => "[+-]?[0-9a-f]{0,11}[ \t/]{0,2}[0-9/]{0,6}",
        1 => "\\PC{0,12}",
    ];
    let any_line = prop::collection::vec(line, 0..4);
    (any_line, any::<bool>(), any::<bool>()).prop_map(|(mut lines, in_order, ended)| {
        if in_order {
            lines.sort();
        }
        lines.join("\n") + if ended { "\n" } else { "" }
    })
}

/// A reference parser that applies the rules one by one. Returns `None` if any is violated.
fn read(timeline: TimelineId, text: &str) -> Option<Vec<Ancestor>> {
    let mut ancestors = Vec::new();
    for line in text.split_inclusive('\n') {
        let mut words = line.split_whitespace();
        let Some(number) = words.next().filter(|word| !word.starts_with('#')) else {
            continue;
        };
        let position = words.next()?;
        if line.ends_with(position) {
            return None; // Whether it ends here is not known.
        }
        ancestors.push(Ancestor {
            timeline: TimelineId(number.parse().ok()?),
            switch: position.parse().ok()?,
        });
    }
    let ordered = ancestors
        .windows(2)
        .all(|two| two[0].timeline < two[1].timeline && two[0].switch < two[1].switch);
    let below = ancestors
        .iter()
        .all(|ancestor| ancestor.timeline < timeline);
    (ordered && below).then_some(ancestors)
}

proptest! {
    #[test]
    fn history_file_name_round_trips(number: u32) {
        let path = history_path(Path::new("data"), TimelineId(number));
        let name = path.file_name().and_then(|name| name.to_str()).unwrap();
        prop_assert_eq!(name.len(), "00000001.history".len());
        prop_assert_eq!(timeline_of(name), Some(TimelineId(number)));
    }

    /// Otherwise pgha would accept a history file that PostgreSQL does not read.
    #[test]
    fn only_canonical_history_names_parse(
        name in prop_oneof![
            "[0-9A-Fa-f]{7,9}\\.history",
            "[ +0-]?[0-9A-F]{7}\\.history(\\.ready|\\.partial| )?",
            "[0-9A-F]{8}(\\.|_)?[Hh]istory",
            any::<String>(),
        ],
    ) {
        let is_name = name.len() == "00000001.history".len()
            && name.ends_with(".history")
            && name.chars().take(8).all(|digit| "0123456789ABCDEF".contains(digit));
        prop_assert_eq!(timeline_of(&name).is_some(), is_name);
        if let Some(timeline) = timeline_of(&name) {
            let path = history_path(Path::new("data"), timeline);
            prop_assert_eq!(path, Path::new("data/pg_wal").join(&name));
        }
    }

    #[test]
    fn history_matches_reference_parser(number in 0_u32..9, text in any_text()) {
        let timeline = TimelineId(number);
        let parsed = parse_history(timeline, &text).ok();
        prop_assert_eq!(&parsed, &read(timeline, &text));
        if let Some(ancestors) = parsed {
            let again: String = ancestors.iter().map(line).collect();
            prop_assert_eq!(parse_history(timeline, &again).unwrap(), ancestors);
        }
    }

    #[test]
    fn increasing_history_is_valid_for_higher_timeline(ancestors in any_history()) {
        let text: String = ancestors.iter().map(line).collect();
        let newest = ancestors.last().unwrap().timeline;
        prop_assert_eq!(parse_history(newest.next(), &text).unwrap(), ancestors);
        prop_assert!(parse_history(newest, &text).is_err());
    }

    /// Truncation may drop later entries, but never changes a position.
    #[test]
    fn truncated_history_is_rejected_or_a_prefix(
        ancestors in any_history(),
        cut: Index,
    ) {
        let text: String = ancestors.iter().map(line).collect();
        let cut = &text[..cut.index(text.len())];
        if let Ok(parsed) = parse_history(TimelineId(u32::MAX), cut) {
            prop_assert!(ancestors.starts_with(&parsed), "{parsed:?}");
            prop_assert!(parsed.len() >= cut.matches('\n').count());
        }
    }

    #[test]
    fn swapped_positions_are_refused(low in 0_u64..1 << 40, more in 0_u64..1 << 40) {
        let text = format!("1\t{}\tx\n2\t{}\tx\n", Lsn(low + more), Lsn(low));
        prop_assert!(parse_history(TimelineId(3), &text).is_err());
    }
}
