//! The features that a seed turns on together.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum;
use rand::RngExt;

/// A property of the cluster or of its clients. At most one synchronous mode applies at the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Feature {
    Async,
    Sync,
    Strict,
    Secret,
    Tls,
    Backups,
    Pooler,
    KeptSessions,
    /// A consumer that reads its slot every few seconds, so that a lost slot costs rows.
    Consumer,
    /// `pg_recvlogical`, whose slot is always active.
    StreamingConsumer,
    Witness,
    DelayedReplica,
    PriorityZero,
    Tablespace,
    StandbyCluster,
    /// A `pre_promote` script, with which an action can prolong a promotion.
    PromotionHook,
    NewerPostgres,
    /// pgbench at saturation, and hundreds of idle sessions.
    HeavyLoad,
    /// Two data sites, and a witness in a third.
    Sites,
    NewerPgbackrest,
    /// pgBackRest's `archive-async`.
    AsyncArchiving,
}

const SYNC_MODES: [Feature; 3] = [Feature::Async, Feature::Sync, Feature::Strict];

impl Feature {
    /// Features that add a member or load are rarer, because they use the most processor time.
    const fn probability(self) -> f64 {
        match self {
            Self::Async
            | Self::Sync
            | Self::Strict
            | Self::Sites
            | Self::NewerPgbackrest
            | Self::AsyncArchiving => 0.0,
            Self::Witness
            | Self::DelayedReplica
            | Self::PriorityZero
            | Self::StandbyCluster
            | Self::HeavyLoad => 0.25,
            Self::StreamingConsumer | Self::Tablespace | Self::NewerPostgres => 0.35,
            Self::Tls | Self::Backups | Self::PromotionHook => 0.5,
            Self::Secret | Self::Pooler | Self::KeptSessions | Self::Consumer => 0.6,
        }
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Features(pub(crate) BTreeSet<Feature>);

impl Features {
    pub(crate) fn draw(seed: u64, rng: &mut impl RngExt) -> Self {
        let mode = draw_sync_mode(rng);
        // Without the generator, so that the other seeds keep their plans.
        let by_seed = [
            (Feature::Sites, seed % 3 == 2),
            (Feature::NewerPgbackrest, seed % 2 == 1),
            (Feature::AsyncArchiving, seed % 4 >= 2),
        ];
        let is_on = |feature: &Feature| match by_seed.iter().find(|(it, _)| it == feature) {
            Some((_, is_on)) => *is_on,
            None => rng.random_bool(feature.probability()),
        };
        let drawn = Feature::value_variants().iter().copied().filter(is_on);
        Self(drawn.chain([mode]).collect())
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.0.contains(&feature) || feature == Feature::Witness && self.has(Feature::Sites)
    }

    /// The first value of `sync.mode`.
    pub(crate) fn sync_mode(&self) -> Feature {
        let mode = SYNC_MODES.into_iter().rfind(|mode| self.has(*mode));
        mode.unwrap_or(Feature::Sync)
    }

    /// Added to every `max_connections`, for the heavy load and the backends that faults orphan.
    pub(crate) fn extra_connections(&self) -> usize {
        if self.has(Feature::HeavyLoad) { 500 } else { 0 }
    }

    /// There are at least 3 voters, and 2 members that can be promoted.
    pub(crate) fn data_members(&self) -> usize {
        let count = |feature| usize::from(self.has(feature));
        let tagged = count(Feature::DelayedReplica) + count(Feature::PriorityZero);
        match self.has(Feature::Sites) {
            // 2+1+1 or 2+2+1.
            true => 3 + tagged.min(1),
            false => (2 + tagged).max(3 - count(Feature::Witness)),
        }
    }

    /// The site of the member with this index, or an empty one.
    pub(crate) fn site(&self, index: usize) -> &'static str {
        match self.has(Feature::Sites) {
            true if index >= self.data_members() => "c",
            true => ["a", "b"][index % 2],
            false => "",
        }
    }

    /// The names of the declared logical slots, by the feature that reads them.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (Feature, &'static str)> {
        let slots = [
            (Feature::Consumer, "polled"),
            (Feature::StreamingConsumer, "streamed"),
        ];
        slots.into_iter().filter(|(feature, _)| self.has(*feature))
    }
}

pub(crate) fn draw_sync_mode(rng: &mut impl RngExt) -> Feature {
    SYNC_MODES[rng.random_range(0..SYNC_MODES.len())]
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.0.iter().map(Feature::to_string).collect();
        f.write_str(&names.join(","))
    }
}
