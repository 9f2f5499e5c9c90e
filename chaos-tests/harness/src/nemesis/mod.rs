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
use inject::ActiveFault;

pub use inject::NoEffect;
pub use kind::Kind;
pub use schedule::{Entry, Intensity, Schedule};
pub use target::{FaultTarget, Roles};

/// Prepares a healthy cluster for the schedule before any client runs, and restores the original
/// primary. Returns the roles that were prepared for.
pub async fn prepare(cluster: &mut Cluster, schedule: &Schedule) -> anyhow::Result<Roles> {
    let roles = Roles::of(cluster).await?;
    for entry in &schedule.entries {
        inject::prepare(cluster, *entry, &roles.resolve(entry.place)).await?;
    }
    inject::switch_to(cluster, &roles.primary).await?;
    Ok(roles)
}

/// An injected fault.
pub struct Injection {
    /// As scheduled.
    pub entry: Entry,
    /// The affected members.
    pub victims: Vec<String>,
    /// When it was injected.
    pub injected_at: Instant,
    /// When healing started. Frozen processes resume from then on.
    pub heal_started_at: Option<Instant>,
    /// When healing finished.
    pub healed_at: Option<Instant>,
    /// It was healed normally, but had no effect.
    pub had_no_effect: bool,
    /// It took effect and was healed normally.
    pub succeeded: bool,
    /// The epoch for which a victim's gate was open just before.
    pub served_epoch: Option<u64>,
    active: ActiveFault,
}

impl Injection {
    /// Injects a fault into the members that have its target role in the first snapshot; `now` has
    /// the current primary. Fails if nothing was hit.
    pub async fn inject(
        cluster: &mut Cluster,
        entry: Entry,
        roles: &Roles,
        now: &Roles,
    ) -> anyhow::Result<Self> {
        let victims = roles.resolve(entry.place);
        let hit = now.open.as_ref().filter(|(name, _)| victims.contains(name));
        let served_epoch = hit.map(|(_, epoch)| *epoch);
        let injected_at = Instant::now();
        let active = inject::start(cluster, entry, &victims)
            .await
            .with_context(|| format!("{} of {victims:?}", entry.kind.name()))?;
        Ok(Self {
            entry,
            victims,
            injected_at,
            heal_started_at: None,
            healed_at: None,
            had_no_effect: false,
            succeeded: false,
            served_epoch,
            active,
        })
    }

    /// When it must be healed.
    pub fn due(&self) -> Instant {
        self.injected_at + self.entry.length
    }

    /// Returns true if healing only means waiting for it to finish.
    pub const fn is_self_healing(&self) -> bool {
        matches!(self.active, ActiveFault::Switchover(_))
    }

    /// Heals the fault. Fails if it could not be healed or had no effect. `alone` means that no
    /// other fault interfered.
    pub async fn heal(&mut self, cluster: &mut Cluster, alone: bool) -> anyhow::Result<()> {
        if self.healed_at.is_some() {
            return Ok(());
        }
        let active = std::mem::replace(&mut self.active, ActiveFault::Nothing);
        self.heal_started_at = Some(Instant::now());
        let outcome = inject::heal(cluster, active, alone).await;
        self.healed_at = Some(Instant::now());
        self.succeeded = outcome.is_ok();
        self.had_no_effect = outcome.as_ref().is_err_and(anyhow::Error::is::<NoEffect>);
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
impl Injection {
    /// An example that was injected and healed the given milliseconds after `origin`.
    pub(crate) fn example(
        kind: Kind,
        victim: &str,
        origin: Instant,
        injected_ms: u64,
        healed_ms: u64,
    ) -> Self {
        let at = |ms| origin + std::time::Duration::from_millis(ms);
        Self {
            entry: Entry {
                at: std::time::Duration::ZERO,
                kind,
                place: FaultTarget::All,
                length: std::time::Duration::from_millis(healed_ms - injected_ms),
                dose: Intensity::None,
            },
            victims: vec![victim.to_owned()],
            injected_at: at(injected_ms),
            heal_started_at: Some(at(healed_ms)),
            healed_at: Some(at(healed_ms)),
            had_no_effect: false,
            succeeded: true,
            served_epoch: None,
            active: ActiveFault::Nothing,
        }
    }
}
