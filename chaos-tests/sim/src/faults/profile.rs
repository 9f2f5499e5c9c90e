//! The fault profile of a run, and the fault plan drawn from it in advance. Each fault has its own
//! index and random seed, so removing some faults leaves the rest of the run unchanged.

use pgha_core::Settings;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::faults::fault::{Fault, Trouble};
use crate::time::{MS, Nanos, SECOND};

/// Makes clocks run up to 40% too fast or too slow.
const WILD_TIMES: i64 = 400;

/// The profile of a run, drawn once.
#[derive(Clone, Debug)]
pub struct Profile {
    /// How long faults are injected.
    pub chaos: Nanos,
    /// Milliseconds between two faults, on average.
    pub pause_ms: u64,
    /// The percentage of messages that are lost.
    pub drop_percent: u32,
    /// The percentage of messages that are duplicated.
    pub duplicate_percent: u32,
    /// The percentage of messages that are delayed.
    pub slow_percent: u32,
    /// The maximum delay of a delayed message.
    pub slow_ms: u64,
    /// The percentage of jobs that fail.
    pub job_fails_percent: u32,
    /// The percentage of PostgreSQL starts that fail.
    pub start_fails_percent: u32,
    /// Checkpoints remove WAL that no slot keeps.
    pub removes_wal: bool,
    /// Commits wait for standbys.
    pub synchronous: bool,
    /// `max_lag_on_failover` of the cluster's first settings.
    pub max_lag: u64,
    /// A fault that is injected once, and its time.
    pub once: Option<(Fault, Nanos)>,
    /// The kinds of fault that occur.
    pub kinds: Vec<Fault>,
    /// Clocks drift far more than the lease allows for. Only the checks that depend on clocks are
    /// skipped.
    pub wild_clocks: bool,
    /// Most changes of settings by operators switch between short leases and long ones.
    pub long_leases: bool,
    /// The fault that remains on one member after all others have healed.
    pub trouble: Option<Trouble>,
    /// Operators stop and start members, pause the cluster, and plan switchovers.
    pub orders: bool,
    /// The cluster starts with one voter, which then makes the others voters.
    pub begins_alone: bool,
    /// Some standbys ignore new settings until they are restarted.
    pub clings: bool,
    /// Users consume changes through a slot, run bulk loads, and connect through poolers.
    pub users: bool,
    /// Disks fill up and are freed again.
    pub full_disks: bool,
    /// Hosts have temporary collation mismatches, and pages become corrupt.
    pub flaws: bool,
    /// Operators change the major version of PostgreSQL.
    pub upgrades: bool,
}

impl Profile {
    /// A profile without random faults.
    pub fn calm() -> Self {
        Self {
            chaos: 0,
            pause_ms: 0,
            drop_percent: 0,
            duplicate_percent: 0,
            slow_percent: 0,
            slow_ms: 1,
            job_fails_percent: 0,
            start_fails_percent: 0,
            removes_wal: false,
            synchronous: false,
            max_lag: Settings::default().max_lag_on_failover,
            once: None,
            kinds: Vec::new(),
            wild_clocks: false,
            long_leases: false,
            trouble: None,
            orders: false,
            begins_alone: false,
            clings: false,
            users: false,
            full_disks: false,
            flaws: false,
            upgrades: false,
        }
    }

    /// A profile with frequent faults of only these kinds.
    pub fn calm_but(kinds: Vec<Fault>) -> Self {
        Self {
            chaos: 20 * SECOND,
            pause_ms: 500,
            kinds,
            ..Self::calm()
        }
    }

    /// Whether the primary must keep its role through every fault of this run (P11).
    pub fn spares_primary(&self) -> bool {
        self.has_only(&Fault::SPARE_PRIMARIES) || self.has_only(&Fault::SHARED_OUTAGES)
    }

    /// Whether sessions must survive every fault of this run (P15).
    pub fn keeps_sessions(&self) -> bool {
        self.has_only(&Fault::HICCUPS)
    }

    /// Whether this run has faults of only these kinds.
    fn has_only(&self, kinds: &[Fault]) -> bool {
        let percents = [
            self.drop_percent,
            self.slow_percent,
            self.job_fails_percent,
            self.start_fails_percent,
        ];
        !self.kinds.is_empty()
            && self.kinds.iter().all(|kind| kinds.contains(kind))
            && percents.iter().all(|percent| *percent == 0)
            && self.once.is_none()
            && !self.orders
            && !self.full_disks
            && !self.flaws
            && !self.upgrades
            && !self.wild_clocks
    }

    /// The factor by which clocks exceed their allowed error.
    pub(crate) fn clock_rate_times(&self) -> i64 {
        if self.wild_clocks { WILD_TIMES } else { 1 }
    }

    /// The profile for a seed. One run in 30 has only faults that are harmless to the primary, and
    /// 4% have only hiccups. 1% each have a crash recovery that times out, failovers with blocked
    /// replay, or a replica that is cut off for long.
    pub fn of(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed ^ 0x000F_1E1D);
        match rng.random_range(0..300) {
            0..10 => Self {
                long_leases: true,
                ..Self::calm_but(Fault::SPARE_PRIMARIES.to_vec())
            },
            10..13 => Self::with_endless_recovery(rng),
            13..16 => Self::calm_but(vec![Fault::ReplayHeld, Fault::NodeDies]),
            16..19 => Self::with_lost_replica(),
            19..25 => Self::with_hiccups(&Fault::SHARED_OUTAGES, rng.random()),
            25..31 => Self::with_hiccups(&Fault::HICCUPS, rng.random()),
            _ => {
                let drawn = Self::draw(rng);
                // Not drawn at random, so that the rest of the seed stays the same. These users
                // allow any loss.
                let usual = Settings::default().max_lag_on_failover;
                let users = seed % 4 == 3 && !drawn.synchronous && drawn.max_lag == usual;
                let flaws = seed % 8 == 6;
                Self {
                    users,
                    full_disks: seed % 8 == 5,
                    flaws,
                    // The model of a shadow instance has neither user slots nor pages.
                    upgrades: seed % 7 == 3 && !users && !flaws,
                    ..drawn
                }
            }
        }
    }

    fn with_endless_recovery(rng: &mut StdRng) -> Self {
        let at = rng.random_range(4..10) * SECOND;
        let (fault, seconds) = match at < 8 * SECOND {
            true => (Fault::RecoveryStalls, 140),
            false => (Fault::DataDiskHangs, 60),
        };
        Self {
            chaos: at + seconds * SECOND,
            pause_ms: 5000,
            once: Some((fault, at)),
            ..Self::calm_but(Fault::SPARE_PRIMARIES.to_vec())
        }
    }

    pub(crate) fn with_hiccups(kinds: &[Fault], synchronous: bool) -> Self {
        Self {
            chaos: 60 * SECOND,
            pause_ms: 3000,
            synchronous,
            ..Self::calm_but(kinds.to_vec())
        }
    }

    pub(crate) fn with_lost_replica() -> Self {
        Self {
            chaos: 60 * SECOND,
            once: Some((Fault::ReplicaLost, 5 * SECOND)),
            pause_ms: 5000,
            kinds: vec![Fault::Settings],
            ..Self::calm()
        }
    }

    /// Draws random fault kinds and rates.
    fn draw(rng: &mut StdRng) -> Self {
        let kinds: Vec<Fault> = Fault::ALL
            .into_iter()
            .filter(|fault| !Fault::RARE.contains(fault))
            .filter(|_| rng.random_range(0..100) < 50)
            .collect();
        let calm = rng.random_range(0..3) == 0;
        let percent = |rng: &mut StdRng, most: u32| {
            if calm { 0 } else { rng.random_range(0..=most) }
        };
        Self {
            chaos: rng.random_range(10..50) * SECOND,
            pause_ms: rng.random_range(300..5000),
            drop_percent: percent(rng, 15),
            duplicate_percent: percent(rng, 10),
            slow_percent: percent(rng, 10),
            slow_ms: rng.random_range(30..800),
            job_fails_percent: percent(rng, 15),
            start_fails_percent: percent(rng, 10),
            removes_wal: rng.random_range(0..3) == 0,
            synchronous: rng.random_range(0..5) == 0,
            // The default is more than a run writes.
            max_lag: match rng.random_range(0..3) {
                0 => rng.random_range(0..10_000),
                _ => Settings::default().max_lag_on_failover,
            },
            once: (rng.random_range(0..6) == 0)
                .then(|| (Fault::QuorumLost, rng.random_range(4..30) * SECOND)),
            kinds: if kinds.is_empty() {
                vec![Fault::NodeDies]
            } else {
                kinds
            },
            wild_clocks: rng.random_range(0..8) == 0,
            long_leases: rng.random_range(0..5) == 0,
            trouble: (rng.random_range(0..5) < 2)
                .then(|| Trouble::ALL[rng.random_range(0..Trouble::ALL.len())]),
            orders: rng.random_range(0..4) == 0,
            begins_alone: rng.random_range(0..10) == 0,
            clings: rng.random_range(0..6) == 0,
            users: false,
            full_disks: false,
            flaws: false,
            upgrades: false,
        }
    }
}

/// One fault of the plan.
#[derive(Clone, Debug)]
pub struct Planned {
    /// The injection time.
    pub at: Nanos,
    /// The kind of fault.
    pub fault: Fault,
    /// The random seed that determines the fault's target and duration.
    pub luck: u64,
}

/// The faults of a run with this seed.
pub fn draw(seed: u64, profile: &Profile) -> Vec<Planned> {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x5EED);
    let mut at = rng.random_range(500..8000) * MS;
    let mut plan = Vec::new();
    while at < profile.chaos {
        plan.push(Planned {
            at,
            fault: profile.kinds[rng.random_range(0..profile.kinds.len())],
            luck: rng.random(),
        });
        at += rng.random_range(1..=2 * profile.pause_ms) * MS;
    }
    if let Some((fault, at)) = profile.once.filter(|(_, at)| *at < profile.chaos) {
        let luck = rng.random();
        plan.push(Planned { at, fault, luck });
    }
    if profile.orders {
        plan.extend(orders(seed ^ 0x000D_E2ED, Fault::Order, profile.chaos));
    }
    if profile.upgrades {
        plan.extend(orders(seed ^ 0x0007_2175, Fault::Upgrade, profile.chaos));
    }
    plan
}

/// Plans the operator's operations. Uses its own random source, so that the other faults of the
/// seed stay the same.
fn orders(seed: u64, fault: Fault, chaos: Nanos) -> Vec<Planned> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut at = rng.random_range(1000..6000) * MS;
    let mut plan = Vec::new();
    while at < chaos {
        plan.push(Planned {
            at,
            fault,
            luck: rng.random(),
        });
        at += rng.random_range(300..5000) * MS;
    }
    plan
}
