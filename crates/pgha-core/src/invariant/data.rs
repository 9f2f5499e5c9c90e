//! Invariants about data directories: which one is promoted and what it must contain (P2, P4), and
//! which may be started and read (P7, P8, P12).

use std::time::Duration;

use super::Violation;
use crate::journal::{Evidence, JournalEntry};
use crate::{Epoch, Lsn, MemberName, StartKind};

/// P7: a member that streams from `upstream`, or rewinds to it, really shares the history that it
/// assumes. Compares the believed end of the shared history with the actual one.
pub fn check_shared_history(
    receiver: &MemberName,
    upstream: &MemberName,
    believed: Lsn,
    actual: Lsn,
) -> Result<(), Violation> {
    if believed <= actual {
        return Ok(());
    }
    Err(Violation::MixedHistories {
        receiver: receiver.clone(),
        at: believed,
        upstream: upstream.clone(),
    })
}

/// P8: PostgreSQL starts only on complete data. `marker` means that a clone, rewind or initdb is
/// unfinished.
pub fn check_complete_data(member: &MemberName, marker: bool) -> Result<(), Violation> {
    if !marker {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::Marker { member })
}

/// P12: readers see only the cluster's timeline history. `foreign` means that this member's port
/// shows them another.
pub fn check_read_history(member: &MemberName, foreign: bool) -> Result<(), Violation> {
    if !foreign {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::ForkRead { member })
}

/// P13: data with a known integrity problem serves no client and replaces no other data. The flag
/// describes the data that `member` relies on for what it `does`.
pub fn check_integrity(
    member: &MemberName,
    does: &'static str,
    has_problem: bool,
) -> Result<(), Violation> {
    if !has_problem {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::IntegrityIgnored { member, does })
}

/// P12: load balancers route to a replica only while it receives the primary's writes, and for a
/// limited time after. `age` is the time since anything last arrived.
pub fn check_read_freshness(
    member: &MemberName,
    age: Duration,
    limit: Duration,
) -> Result<(), Violation> {
    if age <= limit {
        return Ok(());
    }
    let member = member.clone();
    Err(Violation::StaleRead { member, age })
}

/// P4: a member that an automatic election promoted was fit, and no fit member that reported was
/// ahead of it. `target` is the member that an operator asked for.
pub fn check_promotion(entry: &JournalEntry, target: Option<&MemberName>) -> Result<(), Violation> {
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
            "{} reported {}, but the promoted member only {}",
            better.member, better.end_of_wal, own.end_of_wal
        )),
        Some(_) | None => Ok(()),
    }
}

/// P2: an epoch opens with every write that was acknowledged under synchronous replication. `lost`
/// is how many it lacks, excluding those whose loss an operator accepted.
pub const fn check_synchronous_writes(epoch: Epoch, lost: usize) -> Result<(), Violation> {
    match lost {
        0 => Ok(()),
        lost => Err(Violation::SynchronousLoss { epoch, lost }),
    }
}

/// P2, where commits wait for every data member: no data member accepts connections without all
/// acknowledged writes. `lost` is how many of these it lacks. Neither a restart nor a clone nor a
/// rewind may cost it one.
pub fn check_synchronous_writes_on(member: &MemberName, lost: usize) -> Result<(), Violation> {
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
    fn unshared_history_is_detected() {
        let passes = |believed, actual| {
            check_shared_history(&"n2".into(), &"n1".into(), Lsn(believed), Lsn(actual)).is_ok()
        };
        assert_eq!(
            [passes(7, 7), passes(6, 7), passes(8, 7)],
            [true, true, false]
        );
        assert!(check_complete_data(&"n2".into(), false).is_ok());
        assert!(check_complete_data(&"n2".into(), true).is_err());
        assert!(check_read_history(&"n2".into(), false).is_ok());
        assert!(check_read_history(&"n2".into(), true).is_err());
        let second = Duration::from_secs(1);
        assert!(check_read_freshness(&"n2".into(), second, second).is_ok());
        assert!(check_read_freshness(&"n2".into(), second * 2, second).is_err());
    }

    #[test]
    fn a_confirmed_write_that_is_missing_breaks_p2() {
        assert!(check_synchronous_writes(Epoch(2), 0).is_ok());
        assert!(check_synchronous_writes(Epoch(2), 3).is_err());
        assert!(check_synchronous_writes_on(&"n2".into(), 0).is_ok());
        assert!(check_synchronous_writes_on(&"n2".into(), 1).is_err());
    }
}
