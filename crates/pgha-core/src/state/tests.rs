//! Property tests with lost, repeated and late commands: every member gets the same state, and each
//! command applies once.

mod draw;
mod major_upgrade;

use proptest::prelude::*;

use super::*;
use crate::RaftId;
use crate::command::Command;
use crate::journal::{JOURNAL_ENTRIES_MAX, LostRange};
use crate::lineage::Lineage;
use crate::operation::{Change, Operation};
use draw::{Draw, command, draw, name};

pub(super) use draw::{create, member, record};

/// Whether a repeat of the command must be refused. Others, such as a new handover or a restored
/// address, may validly apply again.
fn counts_once(command: &Command) -> bool {
    match command {
        Command::Create(_)
        | Command::Bootstrap { .. }
        | Command::Revoke(_)
        | Command::Primary(_)
        | Command::Opened(_)
        | Command::Writable { .. }
        | Command::Recover(_)
        | Command::RaiseLevel { .. }
        | Command::ChangeSettings(_)
        | Command::SetSettings { .. } => true,
        Command::Handover { .. }
        | Command::HandoverEnd { .. }
        | Command::PutMember { .. }
        | Command::Lost { .. }
        | Command::LostCommits { .. }
        | Command::Synchronize(_)
        | Command::Unconfirmed { .. }
        | Command::LocalCommits { .. }
        | Command::Source { .. }
        | Command::Notification(_)
        | Command::Notified { .. }
        | Command::SlotMissing { .. }
        | Command::LowerLeaseCeiling { .. }
        | Command::RaiseReplicationLimit(_)
        | Command::Part(_)
        | Command::Track(_)
        | Command::Operation(_) => false,
    }
}

/// Two members: one keeps its state in memory, and the other restores it from a snapshot before
/// each command.
#[derive(Default)]
struct MemberPair {
    state: ClusterState,
    other: ClusterState,
    index: u64,
    accepted: Vec<Command>,
}

impl MemberPair {
    fn deliver(&mut self, command: &Command) -> Applied {
        self.index += 1;
        let before = self.state.clone();
        let done = self.state.apply(self.index, command);
        let snapshot = serde_json::to_vec(&self.other).expect("written");
        self.other = serde_json::from_slice(&snapshot).expect("read");
        assert_eq!(self.other.apply(self.index, command), done);
        assert_eq!(self.other, self.state, "{command:?}");
        match &done {
            Err(refusal) => assert_eq!(self.state, before, "{refusal} changed something"),
            Ok(()) => {
                let again = counts_once(command) && self.accepted.contains(command);
                assert!(!again, "counted twice: {command:?}");
                self.accepted.push(command.clone());
            }
        }
        assert!(self.state.epoch >= before.epoch, "{command:?}");
        let Lineage { highest, .. } = before.lineage;
        assert!(self.state.lineage.highest >= highest, "{command:?}");
        done
    }
}

proptest! {
    #[test]
    fn commands_apply_once_and_identically_on_all_members(
        draws in prop::collection::vec((draw(), 0_usize..4, any::<prop::sample::Index>()), 1..80),
    ) {
        // The first entry of every log.
        let mut two = MemberPair::default();
        prop_assert!(two.deliver(&create(0)).is_ok());
        let mut sent: Vec<Command> = Vec::new();
        for (draw, copies, late) in draws {
            let command = command(&two.state, draw);
            for copy in 0..copies {
                let before = two.state.clone();
                let done = two.deliver(&command);
                if copy > 0 && done.is_ok() {
                    prop_assert_eq!(&two.state, &before, "the second at once: {:?}", command);
                }
            }
            sent.push(command);
            let late = late.get(&sent).clone();
            let _ = two.deliver(&late);
        }
    }
}

/// Checks that generated commands can reach the interesting states.
#[test]
fn a_drawn_sequence_opens_a_promoted_primary() {
    let mut pair = MemberPair::default();
    let step = |pair: &mut MemberPair, what, node, small| {
        let draw = Draw {
            what,
            node,
            beyond: 0,
            small,
        };
        let command = command(&pair.state, draw);
        pair.deliver(&command).expect("accepted");
    };
    for (what, node, small) in [
        (0, 1, 0),
        (1, 1, 0),
        (5, 1, 1),
        (8, 1, 0),
        (12, 1, 2),
        (10, 2, 1),
        (11, 1, 0),
        (2, 1, 2),
        (5, 2, 1),
        (8, 2, 2),
        (15, 4, 0),
    ] {
        step(&mut pair, what, node, small);
    }
    assert_eq!(pair.state.epoch, Epoch(2));
    assert_eq!(pair.state.lineage.head, TimelineId(2));
    let range = LostRange {
        from: Lsn(1),
        to: Lsn(2),
        is_final: true,
    };
    let lost = Command::Lost {
        epoch: Epoch(2),
        range,
        by: "n1".into(),
    };
    pair.deliver(&lost).expect("accepted");
}

/// A returning replica has fewer lost commits than the primary that it followed.
#[test]
fn only_the_primary_that_served_last_counts_lost_commits() {
    let entry = |epoch, primary: &str| JournalEntry {
        primary: Some(primary.into()),
        opened: true,
        ..JournalEntry::new(Epoch(epoch), Cause::Formation, String::new())
    };
    let mut state = ClusterState {
        journal: vec![entry(1, "n1"), entry(2, "n3")],
        ..ClusterState::default()
    };
    for (by, commits, known) in [("n2", 0, None), ("n1", 7, Some(7)), ("n2", 9, Some(7))] {
        let by = MemberName::from(by);
        state.record_lost_commits(Epoch(2), commits, &by).unwrap();
        assert!(!state.lacks_commit_count(Epoch(2), commits, &by));
        assert_eq!(state.journal[1].lost_commits, known, "{by} tells {commits}");
    }
    assert!(
        state
            .record_lost_commits(Epoch(5), 1, &"n1".into())
            .is_err()
    );
}

/// A renewal reported how far the old primary came, and its data is gone: the shorter tail of
/// another member is not all that was lost.
#[test]
fn only_the_last_serving_primary_reports_a_final_loss() {
    let range = |to, is_final| LostRange {
        from: Lsn(1000),
        to: Lsn(to),
        is_final,
    };
    let entry = |epoch, primary: &str, opened, lost| JournalEntry {
        primary: Some(primary.into()),
        opened,
        lost,
        ..JournalEntry::new(Epoch(epoch), Cause::Formation, String::new())
    };
    let mut state = ClusterState {
        journal: vec![
            entry(1, "n1", true, None),
            entry(3, "n3", true, Some(range(1200, false))),
        ],
        ..ClusterState::default()
    };
    let report = |state: &mut ClusterState, to, by: &str| {
        let by = MemberName::from(by);
        let known = state.has_journaled(Epoch(3), &range(to, true), &by);
        state.record_loss(Epoch(3), range(to, true), &by).unwrap();
        assert!(state.has_journaled(Epoch(3), &range(to, true), &by));
        (known, state.journal[1].lost)
    };
    assert_eq!(
        report(&mut state, 1050, "n2"),
        (true, Some(range(1200, false)))
    );
    assert_eq!(
        report(&mut state, 1250, "n4"),
        (false, Some(range(1250, false)))
    );
    assert_eq!(
        report(&mut state, 1230, "n1"),
        (false, Some(range(1250, true)))
    );
    assert_eq!(
        report(&mut state, 1300, "n4"),
        (false, Some(range(1300, true)))
    );
    // n1 served last, but its data does not show where its WAL ended, so the reported loss may be
    // too large.
    let open = range(1400, false);
    let by = MemberName::from("n1");
    state.journal[1].lost = Some(range(1250, false));
    assert!(!state.has_journaled(Epoch(3), &open, &by));
    state.record_loss(Epoch(3), open, &by).unwrap();
    assert!(state.has_journaled(Epoch(3), &open, &by));
    assert_eq!(state.journal[1].lost, Some(open));
    // A member that was named since may have served without an entry in the log.
    state.journal[1].lost = None;
    state.journal.insert(1, entry(2, "n2", false, None));
    state
        .record_loss(Epoch(3), range(1200, true), &"n1".into())
        .unwrap();
    assert_eq!(state.journal[2].lost, Some(range(1200, false)));
}

/// After a night of failed restarts on a full disk, the journal still has the earlier loss and
/// every member that was named.
#[test]
fn starts_in_place_that_fail_push_nothing_out_of_the_journal() {
    let entry = |epoch, primary: &str, kind| JournalEntry {
        primary: Some(primary.into()),
        kind: Some(kind),
        ..JournalEntry::new(Epoch(epoch), Cause::Formation, String::new())
    };
    let lost = LostRange {
        from: Lsn(1000),
        to: Lsn(1200),
        is_final: false,
    };
    let mut state = ClusterState::default();
    state.journal_push(JournalEntry {
        lost: Some(lost),
        ..entry(1, "n1", StartKind::Promotion)
    });
    for epoch in 2..=1000 {
        let name = if epoch == 500 { "n2" } else { "n1" };
        state.journal_push(entry(epoch, name, StartKind::Restart));
    }
    assert_eq!(state.journal.len(), JOURNAL_ENTRIES_MAX);
    assert_eq!(state.journal[0].lost, Some(lost));
    assert!(state.journal.is_sorted_by_key(|entry| entry.epoch));
    let named: Vec<_> = state.journal.iter().map(|e| e.epoch.0).take(4).collect();
    assert_eq!(named, [1, 499, 500, 804]);

    for epoch in 1001..=1300 {
        state.journal_push(entry(epoch, "n1", StartKind::Promotion));
    }
    assert_eq!(state.journal.len(), JOURNAL_ENTRIES_MAX);
    assert_eq!(state.journal[0].epoch, Epoch(1101));
}

/// A failed promotion may still have written on its timeline (P6).
#[test]
fn a_timeline_is_assigned_once() {
    let mut pair = MemberPair::default();
    let draw = |what, node, small| Draw {
        what,
        node,
        beyond: 0,
        small,
    };
    for (what, node, small) in [
        (0, 1, 0),
        (1, 1, 0),
        (5, 1, 1),
        (8, 1, 0),
        (2, 1, 2),
        (5, 2, 1),
        (2, 1, 2),
    ] {
        let command = command(&pair.state, draw(what, node, small));
        pair.deliver(&command).expect("accepted");
    }
    assert_eq!(pair.state.lineage.head, TimelineId(1));
    assert_eq!(pair.state.lineage.highest, TimelineId(2));
    let again = command(&pair.state, draw(5, 1, 0));
    assert!(matches!(
        pair.deliver(&again),
        Err(Refusal::Timeline { .. })
    ));
    let next = command(&pair.state, draw(5, 1, 1));
    pair.deliver(&next).expect("a new number");
}

/// A member that comes back under an id that it had before would take its old removal for a new
/// one, and leave again.
#[test]
fn the_raft_id_of_a_removed_member_is_never_used_again() {
    let mut state = ClusterState::default();
    state.apply(1, &create(1)).unwrap();
    state.level = Level::V0_2;
    state.phase = Phase::Primary(record("n1"));
    let operation = |change| {
        Command::Operation(Operation {
            by: String::new(),
            at: String::new(),
            change,
        })
    };
    let removes = Change::Remove {
        name: name(2),
        raft_id: RaftId(2),
        may_return: false,
    };
    state.apply(2, &operation(removes)).unwrap();
    state.apply(3, &operation(Change::Admit(name(2)))).unwrap();
    assert!(state.removal(RaftId(2)).is_some());
    let returns = |id| Command::PutMember {
        name: name(2),
        replaces: None,
        member: member(2, id),
        knows: Level::V0_2,
    };
    assert!(state.apply(4, &returns(2)).is_err());
    state.apply(5, &returns(4)).unwrap();
}

/// The operations of a busy week do not push out the history of a setting, and large values do not
/// bloat snapshots.
#[test]
fn settings_changes_are_retained_separately_from_other_operations() {
    let mut state = ClusterState {
        level: Level::V0_2,
        ..ClusterState::default()
    };
    let operation = |change| {
        Command::Operation(Operation {
            by: "ann@desk".to_owned(),
            at: String::new(),
            change,
        })
    };
    let mut index = 0;
    let mut set = |state: &mut ClusterState, value: &str| {
        let wanted = [("postgres.parameters.work_mem".to_owned(), value.to_owned())].into();
        let changed = state.settings.changed(&wanted, &[]).unwrap();
        let change = state.settings.resolved(&changed);
        index += 1;
        let command = operation(Change::Settings(Box::new(change)));
        state.apply(index, &command).unwrap();
    };
    set(&mut state, "8MB");
    set(&mut state, "9MB");
    for number in 0..150 {
        let name = MemberName(format!("x{number}"));
        state
            .apply(1000 + number, &operation(Change::Admit(name)))
            .unwrap();
    }
    assert_eq!(state.events.len(), 102);
    let summary = |state: &ClusterState| match &state.events[1].operation.change {
        Change::Settings(change) => change.summary["postgres.parameters.work_mem"].clone(),
        other => panic!("{other:?}"),
    };
    let wanted = (Some("8MB".to_owned()), Some("9MB".to_owned()));
    let last = summary(&state);
    assert_eq!((last.from, last.to), wanted);
    for number in 0..120 {
        set(&mut state, &format!("{number}{}", " ".repeat(4000)));
    }
    let written = serde_json::to_vec(&state).unwrap().len();
    assert!(written < 400_000, "{written} bytes");
    assert_eq!(state.settings.version, 122);
}
