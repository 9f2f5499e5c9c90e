//! Checks the required effects of faults: that an epoch ends, that a switchover is requested, and
//! that failover is fast enough after a single fault on the primary.

use std::time::{Duration, Instant};

use serde::Serialize;

use super::Blows;
use crate::nemesis::{Blow, Kind};
use crate::sampler::{Via, Write};
use crate::status::HistoryEntry;

/// The extra time for a failover with latency or slow disks.
const WHEN_SLOW: Duration = Duration::from_secs(30);

/// The switchovers of a round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Switchovers {
    /// All requested switchovers.
    pub ordered: usize,
    /// Those requested during another fault.
    pub meanwhile: usize,
    /// Those that completed. The rest were refused or timed out.
    pub done: usize,
}

/// The faults that the primary could not survive in its epoch.
pub(super) fn fatal(blows: &Blows) -> impl Iterator<Item = (&Blow, u64)> {
    blows.iter().filter_map(|blow| {
        let ends = blow.proved && blow.entry.kind.ends_epoch(blow.entry.length);
        let ends = ends && !blows.iter().any(|other| thaws(other, blow));
        blow.served.filter(|_| ends).map(|epoch| (blow, epoch))
    })
}

/// A process frozen by two faults resumes at the first SIGCONT.
fn thaws(other: &Blow, blow: &Blow) -> bool {
    let both_freeze = other.entry.kind.freezes() && blow.entry.kind.freezes();
    let one_victim = other.victims.iter().any(|name| blow.victims.contains(name));
    let earlier = |end: Instant| end > blow.struck && blow.ended.is_none_or(|own| end < own);
    both_freeze && one_victim && other.ended.is_some_and(earlier)
}

/// Describes the epoch-ending faults that no new journal entry followed.
pub(super) fn without_consequence(blows: &Blows, journal: &[HistoryEntry]) -> Vec<String> {
    fatal(blows)
        .filter(|(_, epoch)| !journal.iter().any(|entry| entry.epoch > *epoch))
        .map(|(blow, epoch)| {
            let (kind, length) = (blow.entry.kind.name(), blow.entry.length);
            format!(
                "{kind} of {:?} for {length:?}, which served epoch {epoch}: no other epoch followed",
                blow.victims
            )
        })
        .collect()
}

/// Returns the effective faults, without switchovers.
fn faults(blows: &Blows) -> impl Iterator<Item = &Blow> {
    let struck = |blow: &&Blow| blow.entry.kind != Kind::Switchover && !blow.idle;
    blows.iter().filter(struck)
}

/// Returns why a mixed round failed to overlap a fault with a switchover, if it did.
pub(super) fn unmixed(blows: &Blows) -> Option<&'static str> {
    if faults(blows).next().is_none() {
        return Some("nothing struck but switchovers");
    }
    let alone = switchovers(blows).meanwhile == 0;
    alone.then_some("no switchover was ordered while a fault lasted")
}

pub(super) fn switchovers(blows: &Blows) -> Switchovers {
    let lasted = |at: Instant| {
        let others = faults(blows);
        let mut lasting = others.filter(|b| b.struck <= at && b.ended.is_none_or(|end| at < end));
        lasting.next().is_some()
    };
    let all = || blows.iter().filter(|b| b.entry.kind == Kind::Switchover);
    Switchovers {
        ordered: all().count(),
        meanwhile: all().filter(|b| lasted(b.struck)).count(),
        done: all().filter(|b| b.proved).count(),
    }
}

/// Describes the violation if no later epoch served in time. A failover must not wait for the fault
/// to be healed, because a lost host may never return. The times of `writes` are relative to
/// `origin`.
pub(super) fn too_late(blows: &Blows, writes: &[Write], origin: Instant) -> Option<String> {
    // Another fault may have delayed the failover. Tolerated clock drift, latency and slow disks
    // must not prevent it.
    let slows = |blow: &Blow| matches!(blow.entry.kind, Kind::AllLatency | Kind::AllFsyncSlow);
    let mut others = blows
        .iter()
        .filter(|blow| blow.entry.kind != Kind::ClockRate && !slows(blow));
    let (Some(blow), None) = (others.next(), others.next()) else {
        return None;
    };
    let (_, epoch) = fatal(blows).next()?;
    let mut within = blow.entry.kind.served_again_within()?;
    if blows.iter().any(slows) {
        within += WHEN_SLOW;
    }
    let [victim] = blow.victims.as_slice() else {
        return None;
    };
    let struck = blow.struck.saturating_duration_since(origin);
    let served = writes
        .iter()
        .filter(|write| matches!(write.via, Via::Port(_)))
        .filter(|write| write.epoch.is_some_and(|later| later > epoch))
        .map(|write| write.ended.saturating_sub(struck))
        .min();
    if served.is_some_and(|took| took <= within) {
        return None;
    }
    let (kind, length) = (blow.entry.kind.name(), blow.entry.length);
    Some(format!(
        "{kind} of {victim} for {length:?}, which served epoch {epoch}: no later epoch acknowledged within \
         {within:?}, the first after {served:?}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sampler::Server;

    fn entry(epoch: u64) -> HistoryEntry {
        HistoryEntry {
            epoch,
            ..HistoryEntry::example(2, None)
        }
    }

    fn blow(kind: Kind, struck_ms: u64, ended_ms: u64) -> Blow {
        Blow::example(kind, "n1", Instant::now(), struck_ms, ended_ms)
    }

    fn serving(mut blow: Blow) -> Blow {
        blow.served = Some(4);
        blow
    }

    fn in_vain(mut blow: Blow) -> Blow {
        blow.idle = true;
        blow.proved = false;
        blow
    }

    #[test]
    fn an_epoch_that_had_to_end_and_did_not_is_wrong() {
        let killed = || vec![serving(blow(Kind::PostmasterKilled, 100, 100))];
        assert_eq!(without_consequence(&killed(), &[entry(4)]).len(), 1);
        assert!(without_consequence(&killed(), &[entry(4), entry(5)]).is_empty());
        let cut = |length: u64| vec![serving(blow(Kind::HostCut, 100, 100 + length))];
        assert_eq!(without_consequence(&cut(4_000), &[]).len(), 1);
        assert!(without_consequence(&cut(1_000), &[]).is_empty());
    }

    #[test]
    fn nothing_is_claimed_of_a_freeze_that_another_one_ended() {
        let origin = Instant::now();
        let frozen = |victim, struck, ended| {
            let blow = Blow::example(Kind::NodeFrozen, victim, origin, struck, ended);
            serving(blow)
        };
        let of = |second: Blow| vec![frozen("n1", 100, 4_000), second];
        let told = |second| without_consequence(&of(second), &[]).len();
        assert_eq!(told(frozen("n1", 500, 900)), 0);
        assert_eq!(told(frozen("n2", 500, 900)), 1);
        assert_eq!(told(frozen("n1", 4_500, 4_900)), 1);
    }

    #[test]
    fn nothing_is_claimed_of_a_replica_nor_of_what_did_not_strike() {
        let replica = vec![blow(Kind::PostmasterKilled, 100, 100)];
        assert!(without_consequence(&replica, &[]).is_empty());
        let idle = in_vain(serving(blow(Kind::HostCut, 100, 5_000)));
        assert!(without_consequence(&vec![idle], &[]).is_empty());
    }

    #[test]
    fn a_switchover_meanwhile_is_one_that_was_ordered_while_something_lasted() {
        let origin = Instant::now();
        let blow = |kind, struck, ended| Blow::example(kind, "n1", origin, struck, ended);
        let refused = in_vain(blow(Kind::Switchover, 1_500, 1_600));
        let blows = vec![
            blow(Kind::HostCut, 1_000, 2_000),
            refused,
            blow(Kind::Switchover, 2_500, 3_000),
        ];
        let expected = Switchovers {
            ordered: 2,
            meanwhile: 1,
            done: 1,
        };
        assert_eq!(switchovers(&blows), expected);
        assert_eq!(switchovers(&Vec::new()), Switchovers::default());
    }

    #[test]
    fn a_mixed_round_has_a_fault_that_struck_and_a_switchover_meanwhile() {
        let origin = Instant::now();
        let blow = |kind, struck, ended| Blow::example(kind, "n1", origin, struck, ended);
        let cut = || blow(Kind::HostCut, 1_000, 3_000);
        let switchover = |at| blow(Kind::Switchover, at, at + 300);
        assert!(unmixed(&vec![cut(), switchover(1_500)]).is_none());
        // A refused switchover still counts as requested.
        assert!(unmixed(&vec![cut(), in_vain(switchover(1_500))]).is_none());
        for nothing in [
            vec![switchover(1_500)],
            vec![in_vain(cut()), switchover(1_500)],
            vec![cut(), switchover(3_500)],
            vec![cut()],
            // The switchover overlapped only an ineffective fault.
            vec![
                cut(),
                in_vain(blow(Kind::PairCut, 4_000, 9_000)),
                switchover(5_000),
            ],
        ] {
            assert!(unmixed(&nothing).is_some());
        }
    }

    fn write(via: Via, epoch: Option<u64>, ended_ms: u64) -> Write {
        Write {
            via,
            sent: Duration::from_millis(ended_ms - 5),
            ended: Duration::from_millis(ended_ms),
            server: Server {
                address: "n2".to_owned(),
                started_us: 1,
                timeline: 2,
            },
            epoch,
        }
    }

    /// Checks a fault on `n1`, which served epoch 4, against the writes acknowledged through a
    /// port.
    fn blamed(kind: Kind, length_ms: u64, served: &[(u64, u64)]) -> bool {
        let origin = Instant::now();
        let mut blow = Blow::example(kind, "n1", origin, 1_000, 1_000 + length_ms);
        blow.served = Some(4);
        let port = |(epoch, ended): &(u64, u64)| {
            let via = Via::Port("n2".to_owned());
            write(via, Some(*epoch), *ended)
        };
        let writes: Vec<Write> = served.iter().map(port).collect();
        too_late(&vec![blow], &writes, origin).is_some()
    }

    #[test]
    fn a_failover_that_waits_for_the_end_of_the_fault_is_wrong() {
        for kind in [Kind::HostCut, Kind::NodeFrozen, Kind::NodeKilled] {
            assert!(!blamed(kind, 12_000, &[(4, 990), (5, 3_000)]), "{kind:?}");
            assert!(blamed(kind, 12_000, &[(4, 990), (5, 13_500)]), "{kind:?}");
            assert!(blamed(kind, 12_000, &[(4, 990), (4, 3_000)]), "{kind:?}");
            assert!(blamed(kind, 12_000, &[]), "{kind:?}");
        }
        // A shorter fault ends the epoch all the same.
        assert!(blamed(Kind::HostCut, 3_000, &[(5, 15_000)]));
        // One that is shorter than the lease does not.
        assert!(!blamed(Kind::HostCut, 1_000, &[(4, 3_000)]));
    }

    #[test]
    fn only_writes_through_a_port_count_and_only_one_fault_is_judged() {
        let origin = Instant::now();
        let cut = || {
            let mut blow = Blow::example(Kind::HostCut, "n1", origin, 1_000, 13_000);
            blow.served = Some(4);
            blow
        };
        let direct = [write(Via::Direct("n2".to_owned()), Some(5), 3_000)];
        assert!(too_late(&vec![cut()], &direct, origin).is_some());
        let unknown = [write(Via::Port("n2".to_owned()), None, 3_000)];
        assert!(too_late(&vec![cut()], &unknown, origin).is_some());
        assert!(too_late(&vec![cut(), cut()], &direct, origin).is_none());
        let clock = Blow::example(Kind::ClockRate, "n1", origin, 900, 900);
        assert!(too_late(&vec![clock, cut()], &direct, origin).is_some());
        let slow = || Blow::example(Kind::AllLatency, "n1", origin, 900, 50_000);
        let served = |ms| [write(Via::Port("n2".to_owned()), Some(5), ms)];
        assert!(too_late(&vec![slow(), cut()], &served(30_000), origin).is_none());
        assert!(too_late(&vec![slow(), cut()], &served(45_000), origin).is_some());
    }
}
