//! What every action needs: random choices, a target, and ways to run and undo commands.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use tokio::time::sleep;

use crate::journal::{Invocation, Outcome};
use crate::operator::RETRY_INTERVAL;
use crate::world::{Host, World};

const KILL_PROBABILITY: f64 = 0.2;
/// An upper bound for [`Actor::outage`].
pub(super) const LONGEST_FAULT: Duration = Duration::from_secs(20);

/// One run of an action.
pub(crate) struct Actor<'a> {
    pub(super) world: &'a World<'a>,
    pub(super) rng: StdRng,
    /// The host that a trigger has chosen.
    target: Option<&'a Host>,
}

impl<'a> Actor<'a> {
    pub(crate) fn new(world: &'a World<'a>, seed: u64) -> Self {
        Self {
            world,
            rng: StdRng::seed_from_u64(seed),
            target: None,
        }
    }

    /// An actor for a part of this action.
    pub(super) fn fork(&mut self) -> Self {
        Self::new(self.world, self.rng.random())
    }

    pub(super) fn aimed_at(&mut self, host: &'a Host) -> Self {
        Self {
            target: Some(host),
            ..self.fork()
        }
    }

    pub(super) fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    pub(super) fn choose<T: Copy>(&mut self, options: &[T]) -> T {
        options[self.pick(options.len())]
    }

    /// A number below `count`.
    pub(super) fn pick(&mut self, count: usize) -> usize {
        self.rng.random_range(0..count)
    }

    pub(super) fn millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.rng.random_range(range))
    }

    /// The length of a fault: mostly near the lease, and sometimes far beyond it.
    pub(super) fn outage(&mut self) -> Duration {
        let longest = self.choose(&[2_000, 3_000, 6_000, 18_000]);
        self.millis(500..longest)
    }

    /// Chooses any member, and the primary with the given probability.
    pub(super) fn host(&mut self, primary: f64) -> &'a Host {
        self.host_among(&self.world.hosts, primary)
    }

    pub(super) fn data_host(&mut self, primary: f64) -> &'a Host {
        self.host_among(self.world.data_hosts(), primary)
    }

    fn host_among(&mut self, hosts: &'a [Host], probability: f64) -> &'a Host {
        let primary = self.world.primary().map_or(0, |host| host.index);
        let offset = self.rng.random_range(1..hosts.len());
        let offset = if self.chance(probability) { 0 } else { offset };
        self.target
            .unwrap_or_else(|| &hosts[(primary + offset) % hosts.len()])
    }

    /// Runs a mutating command, and sometimes kills it halfway.
    pub(super) async fn command(&mut self, line: &str) -> anyhow::Result<Invocation> {
        let longest = self.choose(&[300, 3_000]);
        let limit = match self.chance(KILL_PROBABILITY) {
            true => self.millis(30..longest),
            false => Duration::MAX,
        };
        let first = self.host(0.3);
        self.world.operator_at(first).run_at_most(line, limit).await
    }

    /// Checks an outcome against the status: `done` must have taken effect, and `refused` must not.
    /// The caller's claim must keep other actions from changing the same thing.
    pub(super) async fn check_effect(
        &self,
        invocation: &Invocation,
        has_effect: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<()> {
        if !matches!(invocation.outcome, Outcome::Done | Outcome::Refused) {
            return Ok(());
        }
        // One member may lag behind the Raft log, so all must contradict the outcome.
        for host in &self.world.hosts {
            match self.world.operator_at(host).status().await {
                Ok(status) if has_effect(&status) != invocation.is_done() => {
                    sleep(RETRY_INTERVAL).await;
                }
                _ => return Ok(()),
            }
        }
        // An earlier request that arrived late may be the cause.
        let is_explained = !self.world.late_undos.borrow().is_empty() && !invocation.is_done();
        anyhow::ensure!(
            is_explained,
            "`status` contradicts the outcome {:?} of {invocation}",
            invocation.outcome
        );
        Ok(())
    }

    /// Leaves a change in place for a while, then repeats `undo` until the change is gone.
    /// Returns the last invocation of `undo`, if one was needed.
    pub(super) async fn hold_and_undo(
        &mut self,
        change: &Invocation,
        undo: &str,
        has_effect: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Option<Invocation>> {
        let world = self.world;
        let checked = self.check_effect(change, &has_effect).await;
        if change.outcome == Outcome::Refused && checked.is_ok() {
            return Ok(None);
        }
        world.journal.check("outcomes", checked);
        if change.outcome == Outcome::Unknown {
            world.late_undos.borrow_mut().push(undo.to_owned());
        }
        world.hold(self.millis(500..6_000)).await;
        loop {
            let undone = self.command(undo).await?;
            let was_unnecessary = undone.result["reason"] == "not_possible"
                && world
                    .operator()
                    .status()
                    .await
                    .is_ok_and(|status| !has_effect(&status));
            if undone.is_done() || was_unnecessary {
                return Ok(Some(undone));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}
