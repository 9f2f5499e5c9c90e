//! Checks the required effects of faults: that an epoch ends, that a switchover is requested, and
//! that failover is fast enough after a single fault on the primary.

use std::time::{Duration, Instant};

use serde::Serialize;

use super::Injections;
use crate::nemesis::{Injection, Kind};
use crate::sampler::{Via, Write};
use crate::status::HistoryEntry;

/// The extra time for a failover with latency or slow disks.
const SLOW_FAILOVER_ALLOWANCE: Duration = Duration::from_secs(30);

/// The switchovers of a round.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Switchovers {
    /// All requested switchovers.
    #[serde(rename = "ordered")]
    pub requested: usize,
    /// Those requested during another fault.
    pub meanwhile: usize,
    /// Those that completed. The rest were refused or timed out.
    pub done: usize,
}

/// The faults that the primary could not survive in its epoch.
pub(super) fn epoch_ending_faults(
    injections: &Injections,
) -> impl Iterator<Item = (&Injection, u64)> {
    injections.iter().filter_map(|injection| {
        let ends = injection.succeeded && injection.entry.kind.ends_epoch(injection.entry.length);
        let ends = ends && !injections.iter().any(|other| thaws_early(other, injection));
        injection
            .served_epoch
            .filter(|_| ends)
            .map(|epoch| (injection, epoch))
    })
}

/// A process frozen by two faults resumes at the first SIGCONT.
fn thaws_early(other: &Injection, injection: &Injection) -> bool {
    let both_freeze = other.entry.kind.is_freeze() && injection.entry.kind.is_freeze();
    let one_victim = other
        .victims
        .iter()
        .any(|name| injection.victims.contains(name));
    let earlier = |end: Instant| {
        end > injection.injected_at && injection.healed_at.is_none_or(|own| end < own)
    };
    both_freeze && one_victim && other.healed_at.is_some_and(earlier)
}

/// Describes the epoch-ending faults that no new journal entry followed.
pub(super) fn missing_failovers(injections: &Injections, journal: &[HistoryEntry]) -> Vec<String> {
    epoch_ending_faults(injections)
        .filter(|(_, epoch)| !journal.iter().any(|entry| entry.epoch > *epoch))
        .map(|(injection, epoch)| {
            let (kind, length) = (injection.entry.kind.name(), injection.entry.length);
            format!(
                "{kind} of {:?} for {length:?}, which served epoch {epoch}: no other epoch followed",
                injection.victims
            )
        })
        .collect()
}

/// Returns the effective faults, without switchovers.
fn faults(injections: &Injections) -> impl Iterator<Item = &Injection> {
    let injected = |injection: &&Injection| {
        injection.entry.kind != Kind::Switchover && !injection.had_no_effect
    };
    injections.iter().filter(injected)
}

/// Returns why a mixed round failed to overlap a fault with a switchover, if it did.
pub(super) fn not_mixed_reason(injections: &Injections) -> Option<&'static str> {
    if faults(injections).next().is_none() {
        return Some("nothing struck but switchovers");
    }
    let alone = switchovers(injections).meanwhile == 0;
    alone.then_some("no switchover was ordered while a fault lasted")
}

pub(super) fn switchovers(injections: &Injections) -> Switchovers {
    let lasted = |at: Instant| {
        let others = faults(injections);
        let mut active =
            others.filter(|b| b.injected_at <= at && b.healed_at.is_none_or(|end| at < end));
        active.next().is_some()
    };
    let all = || {
        injections
            .iter()
            .filter(|b| b.entry.kind == Kind::Switchover)
    };
    Switchovers {
        requested: all().count(),
        meanwhile: all().filter(|b| lasted(b.injected_at)).count(),
        done: all().filter(|b| b.succeeded).count(),
    }
}

/// Describes the violation if no later epoch served in time. A failover must not wait for the fault
/// to be healed, because a lost host may never return. The times of `writes` are relative to
/// `origin`.
pub(super) fn late_failover(
    injections: &Injections,
    writes: &[Write],
    origin: Instant,
) -> Option<String> {
    // Another fault may have delayed the failover. Tolerated clock drift, latency and slow disks
    // must not prevent it.
    let slows = |injection: &Injection| {
        matches!(injection.entry.kind, Kind::AllLatency | Kind::AllFsyncSlow)
    };
    let mut others = injections
        .iter()
        .filter(|injection| injection.entry.kind != Kind::ClockRate && !slows(injection));
    let (Some(injection), None) = (others.next(), others.next()) else {
        return None;
    };
    let (_, epoch) = epoch_ending_faults(injections).next()?;
    let mut within = injection.entry.kind.failover_limit()?;
    if injections.iter().any(slows) {
        within += SLOW_FAILOVER_ALLOWANCE;
    }
    let [victim] = injection.victims.as_slice() else {
        return None;
    };
    let injected = injection.injected_at.saturating_duration_since(origin);
    let served = writes
        .iter()
        .filter(|write| matches!(write.via, Via::Port(_)))
        .filter(|write| write.epoch.is_some_and(|later| later > epoch))
        .map(|write| write.ended.saturating_sub(injected))
        .min();
    if served.is_some_and(|took| took <= within) {
        return None;
    }
    let (kind, length) = (injection.entry.kind.name(), injection.entry.length);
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

    fn injection(kind: Kind, injected_ms: u64, ended_ms: u64) -> Injection {
        Injection::example(kind, "n1", Instant::now(), injected_ms, ended_ms)
    }

    fn serving(mut injection: Injection) -> Injection {
        injection.served_epoch = Some(4);
        injection
    }

    fn ineffective(mut injection: Injection) -> Injection {
        injection.had_no_effect = true;
        injection.succeeded = false;
        injection
    }

    #[test]
    fn an_epoch_that_had_to_end_and_did_not_is_wrong() {
        let killed = || vec![serving(injection(Kind::PostmasterKilled, 100, 100))];
        assert_eq!(missing_failovers(&killed(), &[entry(4)]).len(), 1);
        assert!(missing_failovers(&killed(), &[entry(4), entry(5)]).is_empty());
        let cut = |length: u64| vec![serving(injection(Kind::HostCut, 100, 100 + length))];
        assert_eq!(missing_failovers(&cut(4_000), &[]).len(), 1);
        assert!(missing_failovers(&cut(1_000), &[]).is_empty());
    }

    #[test]
    fn a_freeze_thawed_early_requires_no_failover() {
        let origin = Instant::now();
        let frozen = |victim, injected, ended| {
            let injection = Injection::example(Kind::NodeFrozen, victim, origin, injected, ended);
            serving(injection)
        };
        let of = |second: Injection| vec![frozen("n1", 100, 4_000), second];
        let violations = |second| missing_failovers(&of(second), &[]).len();
        assert_eq!(violations(frozen("n1", 500, 900)), 0);
        assert_eq!(violations(frozen("n2", 500, 900)), 1);
        assert_eq!(violations(frozen("n1", 4_500, 4_900)), 1);
    }

    #[test]
    fn replica_and_ineffective_faults_require_no_failover() {
        let replica = vec![injection(Kind::PostmasterKilled, 100, 100)];
        assert!(missing_failovers(&replica, &[]).is_empty());
        let idle = ineffective(serving(injection(Kind::HostCut, 100, 5_000)));
        assert!(missing_failovers(&vec![idle], &[]).is_empty());
    }

    #[test]
    fn switchovers_during_a_fault_are_counted() {
        let origin = Instant::now();
        let injection =
            |kind, injected, ended| Injection::example(kind, "n1", origin, injected, ended);
        let refused = ineffective(injection(Kind::Switchover, 1_500, 1_600));
        let injections = vec![
            injection(Kind::HostCut, 1_000, 2_000),
            refused,
            injection(Kind::Switchover, 2_500, 3_000),
        ];
        let expected = Switchovers {
            requested: 2,
            meanwhile: 1,
            done: 1,
        };
        assert_eq!(switchovers(&injections), expected);
        assert_eq!(switchovers(&Vec::new()), Switchovers::default());
    }

    #[test]
    fn a_mixed_round_needs_a_switchover_during_an_effective_fault() {
        let origin = Instant::now();
        let injection =
            |kind, injected, ended| Injection::example(kind, "n1", origin, injected, ended);
        let cut = || injection(Kind::HostCut, 1_000, 3_000);
        let switchover = |at| injection(Kind::Switchover, at, at + 300);
        assert!(not_mixed_reason(&vec![cut(), switchover(1_500)]).is_none());
        // A refused switchover still counts as requested.
        assert!(not_mixed_reason(&vec![cut(), ineffective(switchover(1_500))]).is_none());
        for nothing in [
            vec![switchover(1_500)],
            vec![ineffective(cut()), switchover(1_500)],
            vec![cut(), switchover(3_500)],
            vec![cut()],
            // The switchover overlapped only an ineffective fault.
            vec![
                cut(),
                ineffective(injection(Kind::PairCut, 4_000, 9_000)),
                switchover(5_000),
            ],
        ] {
            assert!(not_mixed_reason(&nothing).is_some());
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
    fn is_violation(kind: Kind, length_ms: u64, served: &[(u64, u64)]) -> bool {
        let origin = Instant::now();
        let mut injection = Injection::example(kind, "n1", origin, 1_000, 1_000 + length_ms);
        injection.served_epoch = Some(4);
        let port = |(epoch, ended): &(u64, u64)| {
            let via = Via::Port("n2".to_owned());
            write(via, Some(*epoch), *ended)
        };
        let writes: Vec<Write> = served.iter().map(port).collect();
        late_failover(&vec![injection], &writes, origin).is_some()
    }

    #[test]
    fn a_failover_that_waits_for_the_end_of_the_fault_is_wrong() {
        for kind in [Kind::HostCut, Kind::NodeFrozen, Kind::NodeKilled] {
            assert!(
                !is_violation(kind, 12_000, &[(4, 990), (5, 3_000)]),
                "{kind:?}"
            );
            assert!(
                is_violation(kind, 12_000, &[(4, 990), (5, 13_500)]),
                "{kind:?}"
            );
            assert!(
                is_violation(kind, 12_000, &[(4, 990), (4, 3_000)]),
                "{kind:?}"
            );
            assert!(is_violation(kind, 12_000, &[]), "{kind:?}");
        }
        // A shorter fault ends the epoch all the same.
        assert!(is_violation(Kind::HostCut, 3_000, &[(5, 15_000)]));
        // One that is shorter than the lease does not.
        assert!(!is_violation(Kind::HostCut, 1_000, &[(4, 3_000)]));
    }

    #[test]
    fn only_port_writes_and_single_faults_are_checked() {
        let origin = Instant::now();
        let cut = || {
            let mut injection = Injection::example(Kind::HostCut, "n1", origin, 1_000, 13_000);
            injection.served_epoch = Some(4);
            injection
        };
        let direct = [write(Via::Direct("n2".to_owned()), Some(5), 3_000)];
        assert!(late_failover(&vec![cut()], &direct, origin).is_some());
        let unknown = [write(Via::Port("n2".to_owned()), None, 3_000)];
        assert!(late_failover(&vec![cut()], &unknown, origin).is_some());
        assert!(late_failover(&vec![cut(), cut()], &direct, origin).is_none());
        let clock = Injection::example(Kind::ClockRate, "n1", origin, 900, 900);
        assert!(late_failover(&vec![clock, cut()], &direct, origin).is_some());
        let slow = || Injection::example(Kind::AllLatency, "n1", origin, 900, 50_000);
        let served = |ms| [write(Via::Port("n2".to_owned()), Some(5), ms)];
        assert!(late_failover(&vec![slow(), cut()], &served(30_000), origin).is_none());
        assert!(late_failover(&vec![slow(), cut()], &served(45_000), origin).is_some());
    }
}
