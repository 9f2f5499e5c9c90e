//! A run in progress: a world and its checkers.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::rc::Rc;

use crate::checkers::Checkers;
use crate::checkers::coverage::{CHANGES_MIN, EVENTFUL};
use crate::checkers::failure::Failure;
use crate::checkers::healthy::unhealthy_reason;
use crate::checkers::leases::gates;
use crate::checkers::recovery::RecoveryAction;
use crate::faults::profile::Profile;
use crate::model::event::Event;
use crate::model::{Options, Shape, World};
use crate::time::Nanos;

/// More events than this at one instant indicate a livelock.
const EVENTS_PER_INSTANT_MAX: u32 = 10_000;

/// A simulated world and its checkers.
pub struct Simulation {
    /// The world.
    pub world: World,
    checkers: Rc<RefCell<Checkers>>,
}

impl Simulation {
    /// Creates a run that is fully determined by `seed`.
    pub fn new(seed: u64, shape: Shape, options: &Options) -> Self {
        let checkers = Rc::<RefCell<Checkers>>::default();
        checkers.borrow_mut().digest = options.digests.then(DefaultHasher::new);
        let world = World::new(seed, shape, options, checkers.clone());
        Self { world, checkers }
    }

    /// Creates a run whose only faults come from a script.
    pub fn scripted(seed: u64, shape: Shape, tracing: bool) -> Self {
        Self::with_profile(seed, shape, Profile::calm(), tracing)
    }

    /// Like [`Self::scripted`], with one voter at first.
    pub fn growing(seed: u64, shape: Shape) -> Self {
        let profile = Profile {
            begins_alone: true,
            ..Profile::calm()
        };
        Self::with_profile(seed, shape, profile, false)
    }

    fn with_profile(seed: u64, shape: Shape, profile: Profile, tracing: bool) -> Self {
        let checkers = Rc::<RefCell<Checkers>>::default();
        let world = World::scripted(seed, shape, profile, tracing, checkers.clone());
        Self { world, checkers }
    }

    /// Processes the next event. Returns false when the run is over.
    pub fn step(&mut self) -> bool {
        let before = self.world.now;
        let Some(event) = self.world.next_event() else {
            return false;
        };
        self.checkers().check_livelock(&self.world, before, &event);
        let is_tick = matches!(event, Event::RaftTick);
        self.world.dispatch(event);
        if is_tick {
            self.watch_recovery();
        }
        let mut checkers = self.checkers();
        if is_tick {
            checkers.check_stopped(&self.world);
        }
        checkers.primary_runs.note_wal(&self.world);
        checkers.check_leases(&self.world);
        checkers.failure.is_none() && !checkers.is_over(&self.world)
    }

    fn watch_recovery(&mut self) {
        if let Some(lasting) = &self.world.lasting {
            let lost = self.checkers().watch_progress(&self.world, lasting);
            return lost
                .into_iter()
                .for_each(|node| self.world.crash(node, true));
        }
        let next = self.checkers().watch_recovery(&self.world);
        match next {
            RecoveryAction::Wait => {}
            RecoveryAction::HealLastMember => self.world.heal_permanent_fault(),
            RecoveryAction::CallOperator => self.world.unblock_by_operator(),
        }
    }

    /// Whether there is a primary that serves, and every other member follows it.
    pub fn is_healthy(&self) -> bool {
        unhealthy_reason(&self.world).is_none()
    }

    /// Whether no gate lets a write through.
    pub fn has_no_open_gate(&self) -> bool {
        !gates(&self.world).any(|gate| gate.is_open())
    }

    fn checkers(&self) -> RefMut<'_, Checkers> {
        self.checkers.borrow_mut()
    }

    /// See [`Options::digests`].
    pub fn digest(&self) -> Option<u64> {
        self.checkers().digest.as_ref().map(Hasher::finish)
    }

    /// Whether anything went wrong.
    pub fn has_failed(&self) -> bool {
        self.checkers().failure.is_some()
    }

    /// Takes the recorded failure, if any. The run can continue afterwards.
    pub fn take_failure(&mut self) -> Option<Failure> {
        self.checkers().failure.take()
    }

    /// Checks the losses so far, and returns the numbers of acknowledged and of lost writes.
    pub fn count_writes(&mut self) -> (usize, usize) {
        self.checkers().check_losses(&self.world);
        self.writes()
    }

    /// Like [`Self::count_writes`], while a former primary may have yet to report its loss.
    pub fn writes(&self) -> (usize, usize) {
        let checkers = self.checkers();
        let lost = checkers
            .writes
            .iter()
            .filter(|write| write.lost_in.is_some());
        (checkers.writes.len(), lost.count())
    }

    /// Runs the final checks, and returns the failure, if any, and the outcome counts.
    pub fn finish(self) -> (Option<Failure>, BTreeMap<String, u64>) {
        let mut checkers = self.checkers();
        if checkers.failure.is_none() {
            checkers.check_losses(&self.world);
        }
        if checkers.openings.changes_of_primary() >= CHANGES_MIN {
            checkers.count(EVENTFUL);
        }
        (
            checkers.failure.take(),
            std::mem::take(&mut checkers.counts),
        )
    }
}

impl Checkers {
    /// Fails a run that spins: time does not advance any more.
    fn check_livelock(&mut self, world: &World, before: Nanos, event: &Event) {
        self.events_at_instant = match world.now == before {
            true => self.events_at_instant + 1,
            false => 0,
        };
        if self.events_at_instant > EVENTS_PER_INSTANT_MAX {
            let event = format!("{event:?}");
            self.fail(world, Failure::Livelock { event });
        }
    }
}
