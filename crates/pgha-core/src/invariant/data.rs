//! Invariants about data directories: which one is promoted and what it must contain (P2, P4), and
//! which may be started and read (P7, P8, P12).

use std::time::Duration;

use super::Violation;
use crate::journal::{Evidence, JournalEntry};
use crate::{Epoch, Lsn, MemberName, StartKind};

/// P7: a member that streams from `upstream`, or rewinds to it, really shares the history that it
/// assumes. Compares the believed end of the shared history with the actual one.
pub fn one_history(
    receiver: &MemberName,
    upstream: &MemberName,
    believed: Lsn,
    truly: Lsn,
) -> Result<(), Violation> {
    if believed <= truly {
        return Ok(());
    }
    Err(Violation::Mixed {
        receiver: receiver.clone(),
        at: believed,
        upstream: upstream.clone(),
    })
}

/// P8: PostgreSQL starts only on complete data. `marker` means that a clone, rewind or initdb is
/// unfinished.
pub fn started_whole(member: &MemberName, marker: bool) -> Result<(), Violation> {
    if !marker {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::Marker { member })
}

/// P12: readers see only the cluster's timeline history. `foreign` means that this member's port
/// shows them another.
pub fn one_line_read(member: &MemberName, foreign: bool) -> Result<(), Violation> {
    if !foreign {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::ForkRead { member })
}

/// P13: data with a known integrity problem serves no client and replaces no other data. The flag
/// describes the data that `member` relies on for what it `does`.
pub fn flaw_heeded(
    member: &MemberName,
    does: &'static str,
    is_flawed: bool,
) -> Result<(), Violation> {
    if !is_flawed {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::FlawServed { member, does })
}

/// P12: load balancers route to a replica only while it receives the primary's writes, and for a
/// limited time after. `age` is the time since anything last arrived.
pub fn new_enough(member: &MemberName, age: Duration, most: Duration) -> Result<(), Violation> {
    if age <= most {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::OldRead { member, age })
}

/// P4: a member that an automatic election promoted was fit, and no fit member that reported was
/// ahead of it. `target` is the member that an operator asked for.
pub fn promoted(entry: &JournalEntry, target: Option<&MemberName>) -> Result<(), Violation> {
    let (Some(node), Some(StartKind::Promotion)) = (&entry.primary, entry.kind) else {
        return Ok(());
    };
    let broken = |why: String| {
        Err(Violation::Promoted {
            epoch: entry.epoch,
            node: node.clone(),
            why,
        })
    };
    let Some(own) = entry.evidence.iter().find(|e| e.member == *node) else {
        return broken("it did not report".to_owned());
    };
    let accepted = entry.cause.accepts_loss_for() == Some(node);
    if let Some(refused) = own.refused.as_ref().filter(|_| !accepted) {
        return broken(refused.clone());
    }
    let reach = |e: &Evidence| (e.timeline, e.end_of_wal);
    let ahead = |e: &&Evidence| e.refused.is_none() && !e.former_primary && reach(e) > reach(own);
    match entry.evidence.iter().find(ahead) {
        Some(better) if target != Some(node) => broken(format!(
            "{} reported {}, it only {}",
            better.member, better.end_of_wal, own.end_of_wal
        )),
        Some(_) | None => Ok(()),
    }
}

/// P2: an epoch opens with every write that was acknowledged under synchronous replication. `lost`
/// is how many it lacks, excluding those whose loss an operator accepted.
pub const fn synchronous_kept(epoch: Epoch, lost: usize) -> Result<(), Violation> {
    match lost {
        0 => Ok(()),
        lost => Err(Violation::SynchronousLoss { epoch, lost }),
    }
}

/// P2, where commits wait for every data member: no data member accepts connections without all
/// acknowledged writes. `lost` is how many of these it lacks. Neither a restart nor a clone nor a
/// rewind may cost it one.
pub fn synchronous_kept_by(member: &MemberName, lost: usize) -> Result<(), Violation> {
    if lost == 0 {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::SynchronousDataLost { member, lost })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_past_that_was_not_shared_is_seen() {
        let judged = |believed, truly| {
            one_history(&"n2".into(), &"n1".into(), Lsn(believed), Lsn(truly)).is_ok()
        };
        assert_eq!(
            [judged(7, 7), judged(6, 7), judged(8, 7)],
            [true, true, false]
        );
        assert!(started_whole(&"n2".into(), false).is_ok());
        assert!(started_whole(&"n2".into(), true).is_err());
        assert!(one_line_read(&"n2".into(), false).is_ok());
        assert!(one_line_read(&"n2".into(), true).is_err());
        let second = Duration::from_secs(1);
        assert!(new_enough(&"n2".into(), second, second).is_ok());
        assert!(new_enough(&"n2".into(), second * 2, second).is_err());
    }

    #[test]
    fn a_confirmed_write_that_is_missing_breaks_p2() {
        assert!(synchronous_kept(Epoch(2), 0).is_ok());
        assert!(synchronous_kept(Epoch(2), 3).is_err());
        assert!(synchronous_kept_by(&"n2".into(), 0).is_ok());
        assert!(synchronous_kept_by(&"n2".into(), 1).is_err());
    }
}
