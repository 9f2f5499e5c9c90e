//! A run in progress: a world and its checkers.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::checkers::Judges;
use crate::checkers::coverage::{CHANGES_MIN, EVENTFUL};
use crate::checkers::failure::Failure;
use crate::checkers::healthy::missing;
use crate::checkers::leases::gates;
use crate::checkers::recovery::Next;
use crate::model::event::Event;
use crate::model::{Options, Shape, World};
use crate::time::Nanos;

/// More events than this at one instant indicate a livelock.
const EVENTS_AT_ONCE_MAX: u32 = 10_000;

/// A simulated world and its checkers.
pub struct Trial {
    /// The world.
    pub world: World,
    judges: Rc<RefCell<Judges>>,
}

impl Trial {
    /// Creates a run that is fully determined by `seed`.
    pub fn new(seed: u64, shape: Shape, options: &Options) -> Self {
        let judges = Rc::<RefCell<Judges>>::default();
        let world = World::new(seed, shape, options, judges.clone());
        Self { world, judges }
    }

    /// Creates a run whose only faults come from a script.
    pub fn scripted(seed: u64, shape: Shape, tracing: bool) -> Self {
        let judges = Rc::<RefCell<Judges>>::default();
        let world = World::scripted(seed, shape, tracing, judges.clone());
        Self { world, judges }
    }

    /// Processes the next event. Returns false when the run is over.
    pub fn step(&mut self) -> bool {
        let before = self.world.now;
        let Some(event) = self.world.next_event() else {
            return false;
        };
        self.judges().count_at_once(&self.world, before, &event);
        let looks = matches!(event, Event::RaftTick);
        self.world.dispatch(event);
        if looks {
            self.watch_recovery();
        }
        let mut judges = self.judges();
        if looks {
            judges.check_stopped(&self.world);
        }
        judges.check_leases(&self.world);
        judges.failure.is_none() && !judges.is_over(&self.world)
    }

    fn watch_recovery(&mut self) {
        let next = self.judges().watch_recovery(&self.world);
        match next {
            Next::Nothing => {}
            Next::LastMend => self.world.last_is_mended(),
            Next::Operator => self.world.operator_helps(),
        }
    }

    /// Whether there is a primary that serves, and every other member follows it.
    pub fn is_whole(&self) -> bool {
        missing(&self.world).is_none()
    }

    /// Whether no gate lets a write through.
    pub fn nobody_writes(&self) -> bool {
        !gates(&self.world).any(|gate| gate.is_open())
    }

    fn judges(&self) -> RefMut<'_, Judges> {
        self.judges.borrow_mut()
    }

    /// Whether anything went wrong.
    pub fn has_failed(&self) -> bool {
        self.judges().failure.is_some()
    }

    /// Takes the recorded failure, if any. The run can continue afterwards.
    pub fn take_failure(&mut self) -> Option<Failure> {
        self.judges().failure.take()
    }

    /// Checks the losses so far, and returns the numbers of acknowledged and of lost writes.
    pub fn count_writes(&mut self) -> (usize, usize) {
        let mut judges = self.judges();
        judges.check_losses(&self.world);
        let lost = judges.writes.iter().filter(|write| write.lost_in.is_some());
        (judges.writes.len(), lost.count())
    }

    /// Runs the final checks, and returns the failure, if any, and the outcome counts.
    pub fn end(self) -> (Option<Failure>, BTreeMap<String, u64>) {
        let mut judges = self.judges();
        if judges.failure.is_none() {
            judges.check_losses(&self.world);
        }
        if judges.openings.changes_of_primary() >= CHANGES_MIN {
            judges.count(EVENTFUL);
        }
        (judges.failure.take(), std::mem::take(&mut judges.counts))
    }
}

impl Judges {
    /// Fails a run that spins: time does not advance any more.
    fn count_at_once(&mut self, world: &World, before: Nanos, event: &Event) {
        self.at_once = match world.now == before {
            true => self.at_once + 1,
            false => 0,
        };
        if self.at_once > EVENTS_AT_ONCE_MAX {
            let event = format!("{event:?}");
            self.fail(world, Failure::Spins { event });
        }
    }
}
