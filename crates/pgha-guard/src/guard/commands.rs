//! Handles the sidecar's commands. The guard either executes a command, or refuses it and changes
//! nothing.

use pgha_core::Epoch;
use pgha_core::lease::TreeDeadlines;

use super::successor::SuccessorSocket;
use crate::clock;
use crate::guard::{Guard, Phase, Primary, Role, children};
use crate::message::{
    EmptyCause, Event, GuardCommand, PrimaryEpoch, Refusal, ReleaseRoute, Start, StartRole,
};
use crate::tree::GuardLock;

impl Guard {
    pub(super) fn take_orders(&mut self) {
        if let Some(control) = &mut self.control {
            control.flush();
            control.fill();
        }
        while let Some(order) = self.control.as_mut().and_then(|control| control.next()) {
            self.obey(order);
        }
        if self
            .control
            .take_if(|control| control.is_closed())
            .is_some()
        {
            self.lose_sidecar();
        }
    }

    /// Without its sidecar a primary has no gate and no lease, so its tree is killed immediately. A
    /// standby keeps running until the next sidecar connects.
    fn lose_sidecar(&mut self) {
        match (&self.phase, &self.role) {
            (Phase::Running, Role::Primary(_)) => {
                self.begin_emptying(EmptyCause::SidecarGone, clock::now());
            }
            (Phase::AwaitingAck { .. }, _) => self.release_unacknowledged(),
            (Phase::Running, Role::Standby(_)) | (Phase::Emptying(_) | Phase::Idle, _) => {}
        }
    }

    fn obey(&mut self, order: GuardCommand) {
        let name = order.name();
        let done = match order {
            GuardCommand::Ack { epoch } => {
                self.acknowledge(epoch);
                Ok(())
            }
            GuardCommand::Assume(of) => self.assume(of),
            GuardCommand::Empty { epoch } => self.empty_as_ordered(epoch),
            GuardCommand::Quit => self.quit(),
            GuardCommand::Route { epoch, route } => self.reroute(epoch, route),
            GuardCommand::Signal { epoch, signal } => self
                .admit(epoch)
                .and_then(|()| self.running())
                .map(|()| self.signal_postmaster(signal)),
            GuardCommand::StandDown { epoch } => self.stand_down(epoch),
            GuardCommand::Start(start) => self.start(&start),
        };
        if let Err(why) = done {
            let order = name.to_owned();
            self.say(&Event::Refused { order, why });
        }
    }

    /// Refuses a command if one for a later epoch came before it. Otherwise records the epoch.
    fn admit(&mut self, epoch: Epoch) -> Result<(), Refusal> {
        let seen = self.seen;
        if epoch < seen {
            return Err(Refusal::Stale { epoch, seen });
        }
        self.seen = epoch;
        Ok(())
    }

    fn running(&self) -> Result<(), Refusal> {
        self.is_running().then_some(()).ok_or(Refusal::NotRunning)
    }

    /// The deadlines under which a primary of `epoch` may run.
    fn permit(&self, epoch: Epoch) -> Result<TreeDeadlines, Refusal> {
        if epoch <= self.ended {
            return Err(Refusal::Used { epoch });
        }
        self.lease_of(epoch)
    }

    fn assume(&mut self, of: PrimaryEpoch) -> Result<(), Refusal> {
        let epoch = of.epoch;
        self.admit(epoch)?;
        self.running()?;
        self.permit(epoch)?;
        self.arm_watchdog()?;
        let deadlines = self.permit(epoch)?;
        let was_standby = match &self.role {
            Role::Primary(primary) => primary.was_standby && primary.of.epoch == epoch,
            Role::Standby(_) => true,
        };
        self.role = Role::Primary(Primary {
            of,
            deadlines,
            was_standby,
        });
        self.judge_deadline();
        self.stamp();
        self.say(&Event::Assumed { epoch });
        Ok(())
    }

    fn stand_down(&mut self, epoch: Epoch) -> Result<(), Refusal> {
        self.admit(epoch)?;
        self.running()?;
        match &self.role {
            Role::Primary(primary) if primary.of.epoch == epoch && primary.was_standby => {}
            Role::Primary(_) | Role::Standby(_) => return Err(Refusal::NotThatPrimary { epoch }),
        }
        self.ended = epoch;
        self.role = Role::Standby(epoch);
        self.resume();
        self.say(&Event::StoodDown { epoch });
        Ok(())
    }

    fn reroute(&mut self, epoch: Epoch, new: ReleaseRoute) -> Result<(), Refusal> {
        self.admit(epoch)?;
        match &mut self.role {
            Role::Primary(primary) if primary.of.epoch == epoch => {
                primary.of.route = new;
                Ok(())
            }
            Role::Primary(_) | Role::Standby(_) => Err(Refusal::NotThatPrimary { epoch }),
        }
    }

    fn empty_as_ordered(&mut self, epoch: Epoch) -> Result<(), Refusal> {
        self.admit(epoch)?;
        self.running()?;
        self.begin_emptying(EmptyCause::Ordered, clock::now());
        Ok(())
    }

    fn quit(&mut self) -> Result<(), Refusal> {
        match &self.phase {
            Phase::Emptying(_) | Phase::Running => return Err(Refusal::TreeNotEmpty),
            Phase::AwaitingAck { .. } => self.release_unacknowledged(),
            Phase::Idle => {}
        }
        self.leaving = true;
        Ok(())
    }

    fn start(&mut self, start: &Start) -> Result<(), Refusal> {
        let epoch = start.role.epoch();
        self.admit(epoch)?;
        if self.leaving {
            return Err(Refusal::Leaving);
        }
        match &self.phase {
            Phase::Emptying(_) | Phase::Running => {
                let epoch = self.role.epoch();
                return Err(Refusal::AlreadyRunning { epoch });
            }
            Phase::AwaitingAck { .. } | Phase::Idle => {}
        }
        let lock = self.take_lock()?;
        if matches!(start.role, StartRole::Primary(_)) {
            self.arm_watchdog()?;
        }
        // Check the role as late as possible: taking the lock may have touched a slow disk.
        let role = self.role_of(&start.role)?;
        let pid = children::spawn(start, &lock).map_err(|error| Refusal::Spawn {
            program: start.program.clone(),
            error: error.to_string(),
        })?;
        // A sidecar that starts the next tree has seen the last one exit, and left its release to
        // the guard.
        self.release_unacknowledged();
        self.lock = Some(lock);
        self.postmaster = Some(pid);
        self.started = (start.cwd.clone(), clock::now());
        // The postmaster has to be reaped before the tree counts as empty, even if it exits in this
        // same iteration.
        self.childless = false;
        self.role = role;
        self.phase = Phase::Running;
        self.stamp();
        let primary = matches!(self.role, Role::Primary(_));
        self.say(&Event::Started {
            pid,
            epoch,
            primary,
        });
        Ok(())
    }

    fn role_of(&self, role: &StartRole) -> Result<Role, Refusal> {
        match role {
            StartRole::Primary(of) => Ok(Role::Primary(Primary {
                of: of.clone(),
                deadlines: self.permit(of.epoch)?,
                was_standby: false,
            })),
            StartRole::Standby { epoch } => Ok(Role::Standby(*epoch)),
        }
    }

    fn take_lock(&mut self) -> Result<GuardLock, Refusal> {
        let lock = GuardLock::try_take(&self.options.lock_path)
            .map_err(|error| Refusal::Locked(error.to_string()))?;
        if self.door.is_none() {
            let run_dir = &self.options.run_dir;
            let door = SuccessorSocket::open(run_dir).map_err(|error| {
                Refusal::Files(format!(
                    "no guard.pid and guard.sock in {run_dir:?}: {error}"
                ))
            })?;
            self.door = Some(door);
        }
        Ok(lock)
    }
}
