//! Draws the random parameters of each kind of fault.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::{Entry, Intensity};
use crate::nemesis::kind::FaultLength;
use crate::nemesis::{FaultTarget, Kind};

/// Faults of a mixed round.
const MIXED_FAULTS: std::ops::RangeInclusive<usize> = 3..=5;
/// A fault of a mixed round that lasts this long leaves time to request a switchover during it.
const OVERLAP_LENGTH_MIN: Duration = Duration::from_secs(1);
/// The window in which the faults of a mixed round are injected.
const MIXED_WINDOW_MS: u64 = 8_000;
/// The drift of each clock; leases tolerate 1000 (`rho`).
const CLOCK_ERROR_PPM: u32 = 500;

pub(super) fn entry(kind: Kind, rng: &mut StdRng) -> Entry {
    Entry {
        at: ms(rng, 300, 1_500),
        kind,
        place: target(kind, rng),
        length: length(kind, rng),
        dose: intensity(kind, rng),
    }
}

/// Mostly the primary: there is more to lose.
fn target(kind: Kind, rng: &mut StdRng) -> FaultTarget {
    let replica = rng.random_range(0..2);
    let any = match rng.random_range(0..10) {
        0..=5 => FaultTarget::Primary,
        6..=7 => FaultTarget::RaftLeader,
        _ => FaultTarget::Replica(replica),
    };
    match kind {
        _ if kind.rule().targets_any_member => any,
        Kind::AllKilled
        | Kind::AllFrozen
        | Kind::AllPaused
        | Kind::NetworkBlip
        | Kind::AllFsyncSlow
        | Kind::AllLatency
        | Kind::AllPacketLoss => FaultTarget::All,
        Kind::PairCut if rng.random_bool(0.7) => FaultTarget::PrimaryAndReplica(replica),
        Kind::PairCut => FaultTarget::Replicas,
        Kind::PromotedByHand | Kind::CloneInterrupted => FaultTarget::Replica(replica),
        // The primary has the sessions, needs space to write, and rewinds after a failover.
        _ => FaultTarget::Primary,
    }
}

fn length(kind: Kind, rng: &mut StdRng) -> Duration {
    match kind.rule().length {
        // Draw no number, or the rest of the schedule would change.
        FaultLength::Between(_, 0) => Duration::ZERO,
        FaultLength::Between(from, to) => ms(rng, from, to),
        FaultLength::AroundLease if rng.random_bool(0.3) => ms(rng, 200, 1_500),
        FaultLength::AroundLease => ms(rng, 1_500, 8_000),
    }
}

/// Returns the length for the first round, which must not miss the fault's main effect by chance.
/// PostgreSQL is declared hung after ten seconds (`primary_hang_ms`), and its epoch ends some
/// seconds later.
pub(super) fn first_length(kind: Kind, rng: &mut StdRng) -> Option<Duration> {
    match kind {
        Kind::PostmasterFrozen => Some(ms(rng, 12_000, 14_000)),
        Kind::PostgresFrozen => Some(ms(rng, 17_000, 18_000)),
        // Another member must serve during the fault, not only after it.
        Kind::SidecarKilled
        | Kind::NodeKilled
        | Kind::SidecarFrozen
        | Kind::GuardFrozen
        | Kind::NodeFrozen
        | Kind::HostCut
        | Kind::SendingCut
        | Kind::ReceivingCut
        | Kind::RaftCut => Some(ms(rng, 10_500, 12_000)),
        _ => None,
    }
}

fn intensity(kind: Kind, rng: &mut StdRng) -> Intensity {
    match kind {
        Kind::PacketLoss => Intensity::Percent(rng.random_range(10..=30)),
        Kind::AllPacketLoss => Intensity::Percent(rng.random_range(1..=5)),
        Kind::Latency => Intensity::Delay(ms(rng, 40, 2_000)),
        Kind::AllLatency => Intensity::Delay(ms(rng, 150, 300)),
        Kind::AllFsyncSlow => Intensity::Delay(ms(rng, 200, 1_000)),
        Kind::StoreDamaged => Intensity::Percent(rng.random_range(0..100)),
        Kind::PostgresFsyncSlow | Kind::StoreFsyncSlow => Intensity::Delay(ms(rng, 200, 2_000)),
        Kind::WallClockStep => {
            let seconds = rng.random_range(60..=7_200);
            Intensity::Seconds(if rng.random_bool(0.5) {
                seconds
            } else {
                -seconds
            })
        }
        // Large enough to stand out from the noise of a busy machine.
        Kind::WallClockRate => {
            Intensity::RatePpm(*[500_000, 2_000_000].choose(rng).unwrap_or(&2_000_000))
        }
        _ => Intensity::None,
    }
}

/// Clock drift within the lease tolerance, while the primary is lost. Usually the primary has the
/// slow clock: it then trusts its lease longest, while the voters' grants expire soonest.
pub(super) fn clock_rates(rng: &mut StdRng) -> Vec<Entry> {
    let [slow, fast] = [1_000_000 - CLOCK_ERROR_PPM, 1_000_000 + CLOCK_ERROR_PPM];
    let (primary, replicas) = if rng.random_bool(0.8) {
        (slow, fast)
    } else {
        (fast, slow)
    };
    let at = ms(rng, 300, 1_000);
    let clock = |place, rate| Entry {
        at,
        kind: Kind::ClockRate,
        place,
        length: Duration::ZERO,
        dose: Intensity::RatePpm(rate),
    };
    let lost = [
        Kind::HostCut,
        Kind::RaftCut,
        Kind::NodeKilled,
        Kind::NodeFrozen,
    ];
    let lost = *lost.choose(rng).unwrap_or(&Kind::HostCut);
    vec![
        clock(FaultTarget::Primary, primary),
        clock(FaultTarget::Replicas, replicas),
        Entry {
            at: at + ms(rng, 200, 1_000),
            kind: lost,
            place: FaultTarget::Primary,
            length: ms(rng, 2_500, 8_000),
            dose: Intensity::None,
        },
    ]
}

/// The primary's host is lost during `condition`, and both outlast the time allowed for the
/// failover.
pub(super) fn failover_during(condition: Kind, rng: &mut StdRng) -> Vec<Entry> {
    let mut condition = Entry {
        length: Duration::from_secs(47),
        ..entry(condition, rng)
    };
    // Election and promotion wait for some 50 flushes, which have to fit into the time allowed.
    if let Intensity::Delay(delay) = &mut condition.dose {
        *delay = (*delay).min(Duration::from_millis(400));
    }
    let lost = Entry {
        at: condition.at + ms(rng, 3_000, 5_000),
        kind: Kind::NodeKilled,
        place: FaultTarget::Primary,
        length: Duration::from_secs(41),
        dose: Intensity::None,
    };
    vec![condition, lost]
}

/// Cuts and heals the network at about the period of leases and elections.
pub(super) fn flapping(rng: &mut StdRng) -> Vec<Entry> {
    let place = target(Kind::FlappingCut, rng);
    let mut at = ms(rng, 300, 1_000);
    (0..rng.random_range(4..=7))
        .map(|_| {
            let length = ms(rng, 100, 2_500);
            let entry = Entry {
                at,
                kind: Kind::HostCut,
                place,
                length,
                dose: Intensity::None,
            };
            at += length + ms(rng, 100, 900);
            entry
        })
        .collect()
}

/// Several faults, and a switchover while one of them lasts.
pub(super) fn mixed(rng: &mut StdRng) -> Vec<Entry> {
    let mut entries: Vec<Entry> = (0..rng.random_range(MIXED_FAULTS))
        .filter_map(|_| Kind::MIXABLE.choose(rng).copied())
        .collect::<Vec<_>>()
        .into_iter()
        .map(|kind| Entry {
            at: ms(rng, 200, MIXED_WINDOW_MS),
            ..entry(kind, rng)
        })
        .collect();
    let lasts = |entry: &&Entry| entry.length >= OVERLAP_LENGTH_MIN;
    let lasting: Vec<Entry> = entries.iter().filter(lasts).copied().collect();
    let during = lasting.choose(rng).copied().unwrap_or_else(|| {
        // None of the drawn faults lasts long enough.
        let cut = entry(Kind::HostCut, rng);
        entries.push(cut);
        cut
    });
    entries.push(Entry {
        at: during.at + during.length.mul_f64(rng.random_range(0.1..0.7)),
        ..entry(Kind::Switchover, rng)
    });
    entries
}

fn ms(rng: &mut StdRng, from: u64, to: u64) -> Duration {
    Duration::from_millis(rng.random_range(from..=to))
}
