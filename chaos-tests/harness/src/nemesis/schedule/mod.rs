//! Generates a fault schedule from a seed.

mod draw;

use std::fmt;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use serde::Serialize;

use super::{FaultTarget, Kind};

/// The intensity of a fault, for kinds that have one.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Intensity {
    /// The kind has no intensity.
    None,
    /// A percentage: the share of frames, or the position in the store.
    Percent(u8),
    /// Each flush or round trip takes so much longer.
    Delay(Duration),
    /// Clock offset in seconds.
    Seconds(i64),
    /// Clock rate in parts per million of the real rate.
    RatePpm(u32),
}

impl Intensity {
    pub(super) fn delay(self) -> anyhow::Result<Duration> {
        match self {
            Self::Delay(delay) => Ok(delay),
            _ => anyhow::bail!("{self:?} is not a delay"),
        }
    }

    pub(super) fn percent(self) -> anyhow::Result<u8> {
        match self {
            Self::Percent(percent) => Ok(percent),
            _ => anyhow::bail!("{self:?} is not a percentage"),
        }
    }
}

/// One fault.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Entry {
    /// Injection time, relative to the start of the load.
    pub at: Duration,
    /// The kind of fault.
    pub kind: Kind,
    /// The members that it targets.
    pub place: FaultTarget,
    /// How long it lasts. For a kill, the time until the restart.
    pub length: Duration,
    /// Its intensity.
    pub dose: Intensity,
}

/// What happens in one round.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Schedule {
    /// The random seed.
    pub seed: u64,
    /// The kind of fault under test.
    pub kind: Kind,
    /// The faults, by injection time.
    pub entries: Vec<Entry>,
}

impl Schedule {
    /// Generates the schedule for a kind, seed and round, deterministically.
    pub fn generate(kind: Kind, seed: u64, round: u64) -> Self {
        // Each kind and round has its own random stream, so adding a kind changes no other
        // schedule.
        let name = kind
            .name()
            .bytes()
            .fold(0, |sum, byte| mix(sum, byte.into(), 1));
        let mut rng = StdRng::seed_from_u64(mix(seed, name, round));
        let mut entries = match kind {
            Kind::ClockRate => draw::clock_rates(&mut rng),
            Kind::FlappingCut => draw::flapping(&mut rng),
            Kind::DistantFailover => draw::failover_during(Kind::AllLatency, &mut rng),
            Kind::SlowDiskFailover => draw::failover_during(Kind::AllFsyncSlow, &mut rng),
            Kind::Mixed => draw::mixed(&mut rng),
            _ => vec![draw::entry(kind, &mut rng)],
        };
        if round == 0 && kind.rule().targets_any_member {
            // However few rounds there are, one of them hits the primary.
            for entry in &mut entries {
                entry.place = FaultTarget::Primary;
                entry.length = draw::first_length(kind, &mut rng).unwrap_or(entry.length);
            }
        }
        entries.sort_by_key(|entry| entry.at);
        Self {
            seed,
            kind,
            entries,
        }
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "seed {}:", self.seed)?;
        for entry in &self.entries {
            let (at, length) = (entry.at.as_secs_f64(), entry.length.as_secs_f64());
            let (kind, place) = (entry.kind.name(), entry.place);
            write!(f, " [{at:.2} s {kind}, {place}, {length:.2} s")?;
            match entry.dose {
                Intensity::None => {}
                Intensity::Percent(percent) => write!(f, ", {percent} %")?,
                Intensity::Delay(delay) => write!(f, ", {delay:?} more")?,
                Intensity::Seconds(seconds) => write!(f, ", {seconds:+} s")?,
                Intensity::RatePpm(rate) => write!(f, ", rate {}", f64::from(rate) / 1e6)?,
            }
            f.write_str("]")?;
        }
        Ok(())
    }
}

const fn mix(seed: u64, kind: u64, round: u64) -> u64 {
    seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .wrapping_add(kind.wrapping_mul(0xbf58_476d_1ce4_e5b9))
        .wrapping_add(round.wrapping_mul(0x94d0_49bb_1331_11eb))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::ValueEnum;

    #[test]
    fn a_seed_determines_the_schedule() {
        for kind in Kind::value_variants() {
            for round in 0..50 {
                let drawn = Schedule::generate(*kind, 7, round);
                assert_eq!(drawn, Schedule::generate(*kind, 7, round));
                assert!(!drawn.entries.is_empty(), "{kind:?}");
                assert!(drawn.entries.is_sorted_by_key(|entry| entry.at));
            }
        }
        let texts: std::collections::BTreeSet<String> = (0..50)
            .map(|round| Schedule::generate(Kind::Mixed, 7, round).to_string())
            .collect();
        assert_eq!(texts.len(), 50, "rounds repeat each other");
    }

    #[test]
    fn every_target_and_mixable_kind_is_drawn() {
        let drawn: Vec<Entry> = (0..500)
            .flat_map(|round| Schedule::generate(Kind::Mixed, 1, round).entries)
            .collect();
        for kind in Kind::MIXABLE {
            assert!(drawn.iter().any(|entry| entry.kind == kind), "{kind:?}");
        }
        for place in [
            FaultTarget::Primary,
            FaultTarget::Replica(1),
            FaultTarget::RaftLeader,
            FaultTarget::Replicas,
        ] {
            assert!(drawn.iter().any(|entry| entry.place == place), "{place}");
        }
    }

    #[test]
    fn every_mixed_round_has_a_switchover_while_another_fault_lasts() {
        for seed in 0..300 {
            for round in 0..3 {
                let schedule = Schedule::generate(Kind::Mixed, seed, round);
                let (switchovers, faults): (Vec<&Entry>, Vec<&Entry>) = schedule
                    .entries
                    .iter()
                    .partition(|entry| entry.kind == Kind::Switchover);
                let meanwhile = |at| faults.iter().any(|f| f.at < at && at < f.at + f.length);
                assert!(switchovers.iter().any(|s| meanwhile(s.at)), "{schedule}");
            }
        }
    }

    #[test]
    fn the_first_round_hits_the_primary() {
        for kind in Kind::value_variants() {
            let places: Vec<FaultTarget> = (0..5)
                .flat_map(|seed| Schedule::generate(*kind, seed, 0).entries)
                .map(|entry| entry.place)
                .collect();
            let primary = places.iter().all(|place| *place == FaultTarget::Primary);
            assert!(
                primary || !kind.rule().targets_any_member,
                "{kind:?}: {places:?}"
            );
        }
    }

    #[test]
    fn the_first_round_outlasts_the_hang_timeout() {
        for kind in [Kind::PostmasterFrozen, Kind::PostgresFrozen] {
            for seed in 0..20 {
                let [entry] = Schedule::generate(kind, seed, 0).entries[..] else {
                    panic!("one fault");
                };
                assert!(entry.length > Duration::from_secs(11), "{entry:?}");
            }
        }
    }
}
