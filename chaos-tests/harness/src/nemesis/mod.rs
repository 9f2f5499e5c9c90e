//! Fault injection. A seed determines each fault's time, kind, target and duration.
//!
//! The schedule is repeatable, but its outcome need not be: "the primary" is resolved at injection
//! time.

mod inject;
mod kind;
mod schedule;
mod target;

use std::time::Instant;

use anyhow::Context;

use crate::cluster::Cluster;
use inject::Held;

pub use inject::NoEffect;
pub use kind::Kind;
pub use schedule::{Dose, Entry, Schedule};
pub use target::{Lay, Place};

/// Prepares a healthy cluster for the schedule before any client runs, and restores the original
/// primary. Returns the roles that were prepared for.
pub async fn prepare(cluster: &mut Cluster, schedule: &Schedule) -> anyhow::Result<Lay> {
    let lay = Lay::of(cluster).await?;
    for entry in &schedule.entries {
        inject::prepare(cluster, *entry, &lay.names_at(entry.place)).await?;
    }
    inject::switch_to(cluster, &lay.primary).await?;
    Ok(lay)
}

/// An injected fault.
pub struct Blow {
    /// As scheduled.
    pub entry: Entry,
    /// The affected members.
    pub victims: Vec<String>,
    /// When it was injected.
    pub struck: Instant,
    /// When healing started. Frozen processes resume from then on.
    pub ending: Option<Instant>,
    /// When healing finished.
    pub ended: Option<Instant>,
    /// It was healed normally, but had no effect.
    pub idle: bool,
    /// It took effect and was healed normally.
    pub proved: bool,
    /// The epoch for which a victim's gate was open just before.
    pub served: Option<u64>,
    held: Held,
}

impl Blow {
    /// Injects a fault into the members that have its target role in the first snapshot; `now` has
    /// the current primary. Fails if nothing was hit.
    pub async fn strike(
        cluster: &mut Cluster,
        entry: Entry,
        lay: &Lay,
        now: &Lay,
    ) -> anyhow::Result<Self> {
        let victims = lay.names_at(entry.place);
        let hit = now.open.as_ref().filter(|(name, _)| victims.contains(name));
        let served = hit.map(|(_, epoch)| *epoch);
        let struck = Instant::now();
        let held = inject::begin(cluster, entry, &victims)
            .await
            .with_context(|| format!("{} of {victims:?}", entry.kind.name()))?;
        Ok(Self {
            entry,
            victims,
            struck,
            ending: None,
            ended: None,
            idle: false,
            proved: false,
            served,
            held,
        })
    }

    /// When it must be healed.
    pub fn due(&self) -> Instant {
        self.struck + self.entry.length
    }

    /// Returns true if healing only means waiting for it to finish.
    pub const fn ends_itself(&self) -> bool {
        matches!(self.held, Held::Switchover(_))
    }

    /// Heals the fault. Fails if it could not be healed or had no effect. `alone` means that no
    /// other fault interfered.
    pub async fn end(&mut self, cluster: &mut Cluster, alone: bool) -> anyhow::Result<()> {
        if self.ended.is_some() {
            return Ok(());
        }
        let held = std::mem::replace(&mut self.held, Held::Nothing);
        self.ending = Some(Instant::now());
        let outcome = inject::end(cluster, held, alone).await;
        self.ended = Some(Instant::now());
        self.proved = outcome.is_ok();
        self.idle = outcome.as_ref().is_err_and(anyhow::Error::is::<NoEffect>);
        outcome.with_context(|| {
            format!(
                "the end of {} of {:?}",
                self.entry.kind.name(),
                self.victims
            )
        })
    }
}

#[cfg(test)]
impl Blow {
    /// An example that was injected and healed the given milliseconds after `origin`.
    pub(crate) fn example(
        kind: Kind,
        victim: &str,
        origin: Instant,
        struck_ms: u64,
        ended_ms: u64,
    ) -> Self {
        let at = |ms| origin + std::time::Duration::from_millis(ms);
        Self {
            entry: Entry {
                at: std::time::Duration::ZERO,
                kind,
                place: Place::All,
                length: std::time::Duration::from_millis(ended_ms - struck_ms),
                dose: Dose::None,
            },
            victims: vec![victim.to_owned()],
            struck: at(struck_ms),
            ending: Some(at(ended_ms)),
            ended: Some(at(ended_ms)),
            idle: false,
            proved: true,
            served: None,
            held: Held::Nothing,
        }
    }
}
