//! Measures the downtime of a change of primary. Every member tracks when a primary last could
//! acknowledge commits, and the next primary takes the difference. No decision depends on the
//! result. Whether a primary can acknowledge commits is the rule of `member::serving`.

use std::time::Duration;

use crate::decide::member::serving::stopped_at;
use crate::decide::timers::{LATE_AFTER, REPORT_INTERVAL};
use crate::decide::{Input, Rationale, ReceivedReport};
use crate::downtime::{Basis, LastWritable};
use crate::journal::{Cause, JournalEntry};
use crate::{Epoch, MemberName, Mono};

/// Converting one time from successive reports gives results this far apart.
const JITTER: Duration = Duration::from_millis(20);

/// The next value of [`crate::decide::Epochs::last_writable`], which the caller stores after each decision.
pub fn last_writable(input: &Input<'_>, why: &Rationale) -> Option<LastWritable> {
    let (local, mut last) = (input.local, input.local.epochs.last_writable);
    let confirmed_at = local.synchronous.confirmed_at;
    let requested_at = local.run.stopping.map(|(_, at)| at);
    let drain = local.planned.draining_since.or(requested_at);
    if let Some(own) = last.as_mut().filter(|it| it.basis == Basis::Serving)
        && let Some(at) = stopped_at(input, why, own.epoch)
    {
        // A frozen sidecar passed no acknowledgements, whatever it finds on waking.
        let was_frozen = at.since(own.at) >= LATE_AFTER;
        // Clients that a pooler or proxy holds have waited since the last commit of the drain.
        let committed_at = local.wal.advanced_at.max(confirmed_at);
        let drained = drain.map(|since| since.max(committed_at));
        let at = drained.map_or(at, |drained| drained.min(at));
        own.at = if was_frozen { own.at } else { at };
        own.basis = Basis::Stopped;
    }
    let observed = input.peers.values().filter_map(|it| observe(input, it));
    for seen in unreported(input, last).into_iter().chain(observed) {
        let is_kept = |known: LastWritable| {
            let is_same = known.epoch == seen.epoch
                && (known.at - JITTER..known.at + JITTER).contains(&seen.at);
            let is_final = matches!(known.basis, Basis::SeenStopping | Basis::Unobserved);
            known.epoch > seen.epoch || (is_final && is_same && seen.basis != Basis::Unobserved)
        };
        if !last.is_some_and(is_kept) {
            last = Some(seen);
        }
    }
    let Some(epoch) = local.epochs.gate_open.filter(|it| local.lease.holds(*it)) else {
        return last;
    };
    let served = |last: Option<LastWritable>, at, basis| LastWritable {
        epoch,
        at,
        basis,
        downtime_ms: match last {
            Some(own) if own.epoch == epoch => own.downtime_ms,
            _ => measure(input, last, epoch).and_then(|it| it.as_millis().try_into().ok()),
        },
    };
    // A commit that has passed the gate is proof, even if no probe has followed it.
    if (local.epochs.gate_opened_at).is_some_and(|at| at < confirmed_at)
        && (local.lease.deadlines).is_none_or(|it| confirmed_at < it.hold)
        && last.is_none_or(|it| (it.epoch, it.at) < (epoch, confirmed_at))
    {
        last = Some(served(last, confirmed_at, Basis::Stopped));
    }
    // A stopping primary admits no clients, and new WAL may be its own. So only such proof ends an
    // outage from before the drain.
    let is_earlier_outage = |own: LastWritable| {
        own.epoch == epoch && own.basis == Basis::Stopped && drain >= Some(own.at + LATE_AFTER)
    };
    if stopped_at(input, why, epoch).is_some()
        || requested_at.is_some() && last.is_some_and(is_earlier_outage)
    {
        return last;
    }
    Some(served(last, input.now, Basis::Serving))
}

/// Observers report only once the epoch has ended, because their time changes with each contact.
pub(super) fn report(input: &Input<'_>, why: &Rationale) -> Option<LastWritable> {
    let is_needed = |it: &LastWritable| it.is_firsthand() || it.epoch < input.state.epoch;
    let mut last = last_writable(input, why).filter(is_needed)?;
    if last.basis == Basis::Serving {
        // Each change of a report wakes every member.
        last.at = Mono::ZERO;
    }
    Some(last)
}

/// What the report of a current or former primary shows, on this member's clock.
fn observe(input: &Input<'_>, peer: &ReceivedReport) -> Option<LastWritable> {
    let reported = peer.report.last_writable?;
    let heard = peer.sent.local;
    let next_report = heard + REPORT_INTERVAL;
    // Renewals are more frequent than reports.
    let renewed = renewed_at(input, reported.epoch);
    let (at, basis) = match reported.basis {
        Basis::Serving => {
            let known = input.local.epochs.last_writable.map(|it| it.at);
            let at = renewed
                .max(known)
                .filter(|at| (heard..next_report).contains(at));
            match peer.refused_at.is_some_and(|at| at < next_report) {
                true => (at.unwrap_or(heard), Basis::SeenStopping),
                false => (at.unwrap_or(heard), Basis::LastContact),
            }
        }
        Basis::Stopped => {
            let at = input.now - peer.sent.age_of(reported.at, input.now);
            // A stall or a suspension may have ended since.
            match peer.report.runs_primary() && peer.refused_at.is_none_or(|at| at >= next_report) {
                true => (at, Basis::LastContact),
                false => (at, Basis::SeenStopping),
            }
        }
        Basis::SeenStopping | Basis::LastContact | Basis::Unobserved => return None,
    };
    // It kept its lease while reports were missing, so `at` may be too early.
    let known_until = (next_report + REPORT_INTERVAL).max(at + LATE_AFTER);
    let is_unobserved = renewed > Some(known_until) && input.state.epoch == reported.epoch;
    let basis = if is_unobserved {
        Basis::Unobserved
    } else {
        basis
    };
    // The clock cannot express a time before this host booted.
    (at > Mono::ZERO).then_some(LastWritable {
        at,
        basis,
        downtime_ms: None,
        ..reported
    })
}

/// A primary that has kept its lease for long without a report may have begun to serve.
fn unreported(input: &Input<'_>, last: Option<LastWritable>) -> Option<LastWritable> {
    let record = input.state.primary()?;
    let heard = input.peers.get(&record.node).map(|it| it.sent.local);
    let at = heard.unwrap_or_default().max(input.since.phase);
    let is_unreported = record.node != input.me.name
        && last.is_none_or(|it| it.epoch < record.epoch)
        && renewed_at(input, record.epoch) > Some(at + LATE_AFTER);
    is_unreported.then_some(LastWritable {
        epoch: record.epoch,
        at,
        basis: Basis::Unobserved,
        downtime_ms: None,
    })
}

/// When this member last renewed the lease of `epoch`.
fn renewed_at(input: &Input<'_>, epoch: Epoch) -> Option<Mono> {
    let grant = &input.local.grant;
    let silent_at = grant.silent_at?;
    (grant.promised && grant.epoch == epoch)
        .then(|| silent_at - input.state.settings.lease().silent_after())
}

/// Whether the primary of `entry` may have served although the journal does not say so. It serves before
/// that is committed, and its observers may all have restarted since. Standbys attach only after it has opened.
fn may_have_served(entry: &JournalEntry, next: &JournalEntry) -> bool {
    let is_lost = matches!(
        next.cause,
        Cause::HolderRestarted | Cause::Expired { .. } | Cause::QuorumRecovered { .. }
    );
    entry.primary.is_some() && (entry.opened || !entry.is_synchronous) && is_lost
}

/// For how long no primary before that of `epoch` has acknowledged commits, if that is known.
fn measure(input: &Input<'_>, own: Option<LastWritable>, epoch: Epoch) -> Option<Duration> {
    let reported = input.peers.iter().filter_map(|(name, peer)| {
        let last = input.fresh(name)?.last_writable?;
        Some((name, last, peer.sent.age_of(last.at, input.now)))
    });
    let own = own.map(|last| (&input.me.name, last, input.now.since(last.at)));
    let mut known: Vec<_> = reported.chain(own).collect();
    let newest = known.iter().map(|(_, last, _)| last.epoch).max()?;
    known.retain(|(_, last, _)| last.epoch == newest && last.basis != Basis::Serving);
    // If one member saw the primary keep its lease unobserved, what others saw at that time is
    // outdated too.
    let unobserved = known.iter().filter(|it| it.1.basis == Basis::Unobserved);
    if let Some(since) = unobserved.map(|(.., age)| *age).min() {
        known.retain(|(_, last, age)| last.is_firsthand() || *age + LATE_AFTER < since);
    }

    // No member remembers a later primary that served, or the cluster was meant to have none.
    let is_unmeasurable = |entry: &JournalEntry| {
        let has_served = entry.epoch < epoch && entry.opened && !entry.awaits_writes;
        entry.epoch > newest && (has_served || entry.cause == Cause::ClusterPromoted)
    };
    let journal = &input.state.journal;
    let mut later = journal.windows(2).filter(|it| it[0].epoch > newest);
    if journal.iter().any(is_unmeasurable) || later.any(|it| may_have_served(&it[0], &it[1])) {
        return None;
    }
    if let Some((.., age)) = known.iter().find(|(_, last, _)| last.is_firsthand()) {
        return Some(*age);
    }
    // The primary cannot have kept its lease after losing contact with a quorum.
    let knows = |voter: &MemberName| known.iter().any(|(name, ..)| *name == voter);
    let raft = input.raft;
    let is_certain = raft
        .quorums
        .reached(|id| raft.voters.get(&id).is_some_and(knows))
        || known
            .iter()
            .any(|(_, last, _)| last.basis == Basis::SeenStopping);
    known
        .iter()
        .map(|(.., age)| *age)
        .min()
        .filter(|_| is_certain)
}
