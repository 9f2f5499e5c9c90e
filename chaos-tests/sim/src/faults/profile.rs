//! The fault profile of a run, and the fault plan drawn from it in advance. Each fault has its own
//! index and random seed, so removing some faults leaves the rest of the run unchanged.

use pgha_core::Settings;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::faults::fault::{Fault, PermanentFault};
use crate::faults::session_proxies::SessionProxies;
use crate::time::{MS, Nanos, SECOND};

/// Makes clocks run up to 40% too fast or too slow.
const EXCESSIVE_DRIFT_FACTOR: i64 = 400;
/// Synchronous replication is the default of new clusters.
const SYNCHRONOUS_PERCENT: u32 = 70;

/// The kind of run that a seed stands for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// All faults heal in the end, and the whole cluster has to recover.
    #[default]
    Safety,
    /// Only a core of members heals, and commits have to resume in time (P22).
    Liveness,
    /// Like `liveness`, but the seed is the number of a combination of closed links.
    Links,
}

impl Mode {
    /// The profile of a seed in this mode.
    pub fn profile(self, seed: u64) -> Profile {
        let rng = &mut StdRng::seed_from_u64(seed ^ 0x0011_FE55);
        let profile = match self {
            Self::Safety => Profile::from_seed(seed),
            Self::Liveness => {
                // Without earlier faults, more runs have a core that can take over.
                let percent = if rng.random() { 30 } else { 0 };
                let kinds = Fault::KEEPING_DATA
                    .into_iter()
                    .filter(|_| rng.random_ratio(percent, 100));
                Profile {
                    kinds: kinds.collect(),
                    chaos_duration: rng.random_range(12_000..25_000) * MS,
                    fault_interval_ms: rng.random_range(1000..5000),
                    synchronous: rng.random_ratio(90, 100),
                    ..Profile::calm()
                }
            }
            Self::Links => Profile {
                chaos_duration: 11 * SECOND,
                synchronous: true,
                ..Profile::calm()
            },
        };
        Profile {
            mode: self,
            ..profile
        }
    }
}

/// The profile of a run, drawn once.
#[derive(Clone, Debug)]
pub struct Profile {
    /// How the run ends.
    pub mode: Mode,
    /// How long faults are injected.
    pub chaos_duration: Nanos,
    /// Milliseconds between two faults, on average.
    pub fault_interval_ms: u64,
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
    pub excessive_drift: bool,
    /// Most changes of settings by operators switch between short leases and long ones.
    pub long_leases: bool,
    /// The fault that remains on one member after all others have healed.
    pub permanent_fault: Option<PermanentFault>,
    /// Operators stop and start members, pause the cluster, and plan switchovers.
    pub operations: bool,
    /// The cluster starts with one voter, which then makes the others voters.
    pub begins_alone: bool,
    /// Some standbys ignore new settings or wait in an incomplete record until they are restarted,
    /// or keep their WAL receiver until they are killed.
    pub ignores_reloads: bool,
    /// Servers have so many sessions that a fast shutdown takes long.
    pub is_large: bool,
    /// Users consume changes through a slot, run bulk loads, and connect through poolers.
    pub user_workloads: bool,
    /// Disks fill up and are freed again.
    pub full_disks: bool,
    /// Hosts have temporary collation mismatches, and pages become corrupt.
    pub integrity_problems: bool,
    /// Operators change the major version of PostgreSQL.
    pub upgrades: bool,
    /// Includes [`Fault::Recovery`].
    pub recoveries: bool,
    /// The proxies that delay planned stops.
    pub session_proxies: SessionProxies,
}

impl Profile {
    /// A profile without random faults.
    pub fn calm() -> Self {
        Self {
            mode: Mode::Safety,
            chaos_duration: 0,
            fault_interval_ms: 0,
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
            excessive_drift: false,
            long_leases: false,
            permanent_fault: None,
            operations: false,
            begins_alone: false,
            ignores_reloads: false,
            is_large: false,
            user_workloads: false,
            full_disks: false,
            integrity_problems: false,
            upgrades: false,
            recoveries: false,
            session_proxies: SessionProxies::Absent,
        }
    }

    /// A profile with frequent faults of only these kinds.
    pub fn calm_except(kinds: Vec<Fault>) -> Self {
        Self {
            chaos_duration: 20 * SECOND,
            fault_interval_ms: 500,
            kinds,
            ..Self::calm()
        }
    }

    /// Whether the primary must keep its role through every fault of this run (P11).
    pub fn spares_primary(&self) -> bool {
        self.has_only(&Fault::HARMLESS_TO_PRIMARY) || self.has_only(&Fault::SHARED_OUTAGES)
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
        self.mode == Mode::Safety
            && !self.kinds.is_empty()
            && self.kinds.iter().all(|kind| kinds.contains(kind))
            && percents.iter().all(|percent| *percent == 0)
            && self.once.is_none()
            && !self.operations
            && !self.full_disks
            && !self.integrity_problems
            && !self.upgrades
            && !self.recoveries
            && !self.excessive_drift
    }

    /// The factor by which clocks exceed their allowed error.
    pub(crate) fn drift_factor(&self) -> i64 {
        if self.excessive_drift {
            EXCESSIVE_DRIFT_FACTOR
        } else {
            1
        }
    }

    /// The profile for a seed. One run in 30 has only faults that are harmless to the primary, and
    /// 4% have only hiccups. 1% each have a crash recovery that times out, failovers with blocked
    /// replay, or a replica that is cut off for long.
    pub fn from_seed(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed ^ 0x000F_1E1D);
        let profile = match rng.random_range(0..300) {
            0..10 => Self {
                long_leases: true,
                ..Self::calm_except(Fault::HARMLESS_TO_PRIMARY.to_vec())
            },
            10..13 => Self::with_endless_recovery(rng),
            13..16 => Self::calm_except(vec![Fault::ReplayHeld, Fault::NodeDies]),
            16..19 => Self::with_lost_replica(),
            19..25 => Self::with_hiccups(&Fault::SHARED_OUTAGES),
            25..31 => Self::with_hiccups(&Fault::HICCUPS),
            _ => {
                let drawn = Self::draw(rng);
                // Not drawn at random, so that the rest of the seed stays the same. These users
                // allow any loss.
                let default_max_lag = Settings::default().max_lag_on_failover;
                let user_workloads = seed % 4 == 3 && drawn.max_lag == default_max_lag;
                let integrity_problems = seed % 8 == 6;
                Self {
                    user_workloads,
                    full_disks: seed % 8 == 5,
                    is_large: seed % 13 == 4,
                    integrity_problems,
                    // The model of a shadow instance has neither user slots nor pages.
                    upgrades: seed % 7 == 3 && !user_workloads && !integrity_problems,
                    recoveries: seed % 7 == 5 && !user_workloads && !integrity_problems,
                    session_proxies: SessionProxies::for_seed(seed),
                    ..drawn
                }
            }
        };
        Self {
            synchronous: rng.random_ratio(SYNCHRONOUS_PERCENT, 100),
            ..profile
        }
    }

    fn with_endless_recovery(rng: &mut StdRng) -> Self {
        let at = rng.random_range(4..10) * SECOND;
        let (fault, seconds) = match at < 8 * SECOND {
            true => (Fault::RecoveryStalls, 140),
            false => (Fault::DataDiskHangs, 60),
        };
        Self {
            chaos_duration: at + seconds * SECOND,
            fault_interval_ms: 5000,
            once: Some((fault, at)),
            ..Self::calm_except(Fault::HARMLESS_TO_PRIMARY.to_vec())
        }
    }

    pub(crate) fn with_hiccups(kinds: &[Fault]) -> Self {
        Self {
            chaos_duration: 60 * SECOND,
            fault_interval_ms: 3000,
            ..Self::calm_except(kinds.to_vec())
        }
    }

    pub(crate) fn with_lost_replica() -> Self {
        Self {
            chaos_duration: 60 * SECOND,
            once: Some((Fault::ReplicaLost, 5 * SECOND)),
            fault_interval_ms: 5000,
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
            mode: Mode::Safety,
            chaos_duration: rng.random_range(10..50) * SECOND,
            fault_interval_ms: rng.random_range(300..5000),
            drop_percent: percent(rng, 15),
            duplicate_percent: percent(rng, 10),
            slow_percent: percent(rng, 10),
            slow_ms: rng.random_range(30..800),
            job_fails_percent: percent(rng, 15),
            start_fails_percent: percent(rng, 10),
            removes_wal: rng.random_range(0..3) == 0,
            synchronous: false,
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
            excessive_drift: rng.random_range(0..8) == 0,
            long_leases: rng.random_range(0..5) == 0,
            permanent_fault: (rng.random_range(0..5) < 2)
                .then(|| PermanentFault::ALL[rng.random_range(0..PermanentFault::ALL.len())]),
            operations: rng.random_range(0..4) == 0,
            begins_alone: rng.random_range(0..10) == 0,
            ignores_reloads: rng.random_range(0..6) == 0,
            is_large: false,
            user_workloads: false,
            full_disks: false,
            integrity_problems: false,
            upgrades: false,
            recoveries: false,
            session_proxies: SessionProxies::Absent,
        }
    }
}

/// One fault of the plan.
#[derive(Clone, Debug)]
pub struct PlannedFault {
    /// The injection time.
    pub at: Nanos,
    /// The kind of fault.
    pub fault: Fault,
    /// The random seed that determines the fault's target and duration.
    pub seed: u64,
}

/// The faults of a run with this seed.
pub fn draw(seed: u64, profile: &Profile) -> Vec<PlannedFault> {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x5EED);
    let mut at = rng.random_range(500..8000) * MS;
    let mut plan = Vec::new();
    while at < profile.chaos_duration && !profile.kinds.is_empty() {
        plan.push(PlannedFault {
            at,
            fault: profile.kinds[rng.random_range(0..profile.kinds.len())],
            seed: rng.random(),
        });
        at += rng.random_range(1..=2 * profile.fault_interval_ms) * MS;
    }
    if let Some((fault, at)) = profile.once.filter(|(_, at)| *at < profile.chaos_duration) {
        let fault_seed = rng.random();
        plan.push(PlannedFault {
            at,
            fault,
            seed: fault_seed,
        });
    }
    if profile.operations {
        plan.extend(operations(
            seed ^ 0x000D_E2ED,
            Fault::Order,
            profile.chaos_duration,
        ));
    }
    if profile.recoveries {
        plan.extend(operations(
            seed ^ 0x000B_AC09,
            Fault::Recovery,
            profile.chaos_duration,
        ));
    }
    if profile.upgrades {
        plan.extend(operations(
            seed ^ 0x0007_2175,
            Fault::Upgrade,
            profile.chaos_duration,
        ));
    }
    plan
}

/// Plans the operator's operations. Uses its own random source, so that the other faults of the
/// seed stay the same.
fn operations(seed: u64, fault: Fault, chaos: Nanos) -> Vec<PlannedFault> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut at = rng.random_range(1000..6000) * MS;
    let mut plan = Vec::new();
    while at < chaos {
        plan.push(PlannedFault {
            at,
            fault,
            seed: rng.random(),
        });
        at += rng.random_range(300..5000) * MS;
    }
    plan
}
