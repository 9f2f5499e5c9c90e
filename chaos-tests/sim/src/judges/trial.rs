//! A run in progress: a world, and the judges that watch it.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::judges::Judges;
use crate::judges::coverage::{CHANGES_MIN, EVENTFUL};
use crate::judges::failure::Failure;
use crate::judges::leases::gates;
use crate::judges::recovery::Next;
use crate::judges::whole::missing;
use crate::model::event::Event;
use crate::model::{Options, Shape, World};
use crate::time::Nanos;

/// More events than this at one moment mean that some part never sleeps.
const EVENTS_AT_ONCE_MAX: u32 = 10_000;

/// A world in which time passes, and its judges.
pub struct Trial {
    /// The world.
    pub world: World,
    judges: Rc<RefCell<Judges>>,
}

impl Trial {
    /// A run in which everything follows from `seed`.
    pub fn new(seed: u64, shape: Shape, options: &Options) -> Self {
        let judges = Rc::<RefCell<Judges>>::default();
        let world = World::new(seed, shape, options, judges.clone());
        Self { world, judges }
    }

    /// A run in which only the faults occur that a script orders.
    pub fn scripted(seed: u64, shape: Shape, tracing: bool) -> Self {
        let judges = Rc::<RefCell<Judges>>::default();
        let world = World::scripted(seed, shape, tracing, judges.clone());
        Self { world, judges }
    }

    /// Lets the next event happen. False when the run is over.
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

    /// What went wrong. The run may go on after it.
    pub fn take_failure(&mut self) -> Option<Failure> {
        self.judges().failure.take()
    }

    /// Judges what was lost so far, and returns how many writes were acknowledged and how many of them are lost.
    pub fn count_writes(&mut self) -> (usize, usize) {
        let mut judges = self.judges();
        judges.check_losses(&self.world);
        let lost = judges.writes.iter().filter(|write| write.lost_in.is_some());
        (judges.writes.len(), lost.count())
    }

    /// Judges the whole run, and returns what went wrong and how often each outcome occurred.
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
