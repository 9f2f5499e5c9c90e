//! Handles the sidecar's commands. The guard either executes a command, or refuses it and changes
//! nothing.

use pgha_board::gate::Server;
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
    pub(super) fn handle_commands(&mut self) {
        if let Some(control) = &mut self.control {
            control.flush();
            control.fill();
        }
        while let Some(command) = self.control.as_mut().and_then(|control| control.next()) {
            self.handle_command(command);
        }
        if self
            .control
            .take_if(|control| control.is_closed())
            .is_some()
        {
            self.handle_sidecar_gone();
        }
    }

    /// Without its sidecar a primary has no gate and no lease, so its tree is killed immediately. A
    /// standby keeps running until the next sidecar connects.
    fn handle_sidecar_gone(&mut self) {
        self.release_unacknowledged();
        if self.is_running() && matches!(self.role, Role::Primary(_)) {
            self.begin_emptying(EmptyCause::SidecarGone, clock::now());
        }
    }

    fn handle_command(&mut self, command: GuardCommand) {
        let name = command.name();
        let done = match command {
            GuardCommand::Ack { epoch } => {
                self.acknowledge(epoch);
                Ok(())
            }
            GuardCommand::Assume(tenure) => self.assume(tenure),
            GuardCommand::Empty { epoch } => self.empty_on_request(epoch),
            GuardCommand::Quit => self.quit(),
            GuardCommand::Route { epoch, route } => self.reroute(epoch, route),
            GuardCommand::Signal { epoch, signal } => self
                .admit_epoch(epoch)
                .and_then(|()| self.require_running())
                .map(|()| self.signal_postmaster(signal)),
            GuardCommand::StandDown { epoch } => self.stand_down(epoch),
            GuardCommand::Start(start) => self.start(&start),
        };
        if let Err(why) = done {
            let command = name.to_owned();
            self.send_event(&Event::Refused { command, why });
        }
    }

    /// Refuses a command if one for a later epoch came before it. Otherwise records the epoch.
    fn admit_epoch(&mut self, epoch: Epoch) -> Result<(), Refusal> {
        let seen = self.highest_epoch;
        if epoch < seen {
            return Err(Refusal::Stale { epoch, seen });
        }
        self.highest_epoch = epoch;
        Ok(())
    }

    /// Tells the backends of a running tree whether they need a lease, and which.
    fn publish_role(&self) {
        self.board.set_server(match self.role {
            Role::Primary(_) => Server::Primary {
                epoch: self.role.epoch().0,
            },
            Role::Standby(_) => Server::Standby,
        });
    }

    fn require_running(&self) -> Result<(), Refusal> {
        self.is_running().then_some(()).ok_or(Refusal::NotRunning)
    }

    /// The deadlines under which a primary of `epoch` may run.
    fn primary_deadlines(&self, epoch: Epoch) -> Result<TreeDeadlines, Refusal> {
        if epoch <= self.ended_epoch {
            return Err(Refusal::Used { epoch });
        }
        self.lease_deadlines(epoch)
    }

    fn assume(&mut self, tenure: PrimaryEpoch) -> Result<(), Refusal> {
        let epoch = tenure.epoch;
        self.admit_epoch(epoch)?;
        self.require_running()?;
        self.primary_deadlines(epoch)?;
        self.arm_watchdog()?;
        let deadlines = self.primary_deadlines(epoch)?;
        let was_standby = match &self.role {
            Role::Primary(primary) => primary.was_standby && primary.tenure.epoch == epoch,
            Role::Standby(_) => true,
        };
        self.role = Role::Primary(Primary {
            tenure,
            deadlines,
            was_standby,
        });
        self.publish_role();
        self.enforce_deadlines();
        self.heartbeat();
        self.send_event(&Event::Assumed { epoch });
        Ok(())
    }

    fn stand_down(&mut self, epoch: Epoch) -> Result<(), Refusal> {
        self.admit_epoch(epoch)?;
        self.require_running()?;
        match &self.role {
            Role::Primary(primary) if primary.tenure.epoch == epoch && primary.was_standby => {}
            Role::Primary(_) | Role::Standby(_) => return Err(Refusal::NotThatPrimary { epoch }),
        }
        self.ended_epoch = epoch;
        self.role = Role::Standby(epoch);
        self.publish_role();
        self.resume();
        self.send_event(&Event::StoodDown { epoch });
        Ok(())
    }

    fn reroute(&mut self, epoch: Epoch, new: ReleaseRoute) -> Result<(), Refusal> {
        self.admit_epoch(epoch)?;
        match &mut self.role {
            Role::Primary(primary) if primary.tenure.epoch == epoch => {
                primary.tenure.route = new;
                Ok(())
            }
            Role::Primary(_) | Role::Standby(_) => Err(Refusal::NotThatPrimary { epoch }),
        }
    }

    fn empty_on_request(&mut self, epoch: Epoch) -> Result<(), Refusal> {
        self.admit_epoch(epoch)?;
        self.require_running()?;
        self.begin_emptying(EmptyCause::Requested, clock::now());
        Ok(())
    }

    fn quit(&mut self) -> Result<(), Refusal> {
        match &self.phase {
            Phase::Emptying(_) | Phase::Running => return Err(Refusal::TreeNotEmpty),
            Phase::Idle => self.release_unacknowledged(),
        }
        self.exiting = true;
        Ok(())
    }

    fn start(&mut self, start: &Start) -> Result<(), Refusal> {
        let epoch = start.role.epoch();
        self.admit_epoch(epoch)?;
        if self.exiting {
            return Err(Refusal::Leaving);
        }
        match &self.phase {
            Phase::Emptying(_) | Phase::Running => {
                let epoch = self.role.epoch();
                return Err(Refusal::AlreadyRunning { epoch });
            }
            Phase::Idle => {}
        }
        let lock = self.take_lock()?;
        if matches!(start.role, StartRole::Primary(_)) {
            self.arm_watchdog()?;
        }
        // Check the role as late as possible: taking the lock may have touched a slow disk.
        let role = self.role_of(&start.role)?;
        let pid =
            children::spawn(start, &lock, &self.board, &self.options.run_dir).map_err(|error| {
                Refusal::Spawn {
                    program: start.program.clone(),
                    error: error.to_string(),
                }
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
        self.publish_role();
        self.heartbeat();
        let primary = matches!(self.role, Role::Primary(_));
        self.send_event(&Event::Started {
            pid,
            epoch,
            primary,
        });
        Ok(())
    }

    fn role_of(&self, role: &StartRole) -> Result<Role, Refusal> {
        match role {
            StartRole::Primary(tenure) => Ok(Role::Primary(Primary {
                tenure: tenure.clone(),
                deadlines: self.primary_deadlines(tenure.epoch)?,
                was_standby: false,
            })),
            StartRole::Standby { epoch } => Ok(Role::Standby(*epoch)),
        }
    }

    fn take_lock(&mut self) -> Result<GuardLock, Refusal> {
        let lock = GuardLock::try_take(&self.options.lock_path)
            .map_err(|error| Refusal::Locked(error.to_string()))?;
        if self.successor_socket.is_none() {
            let run_dir = &self.options.run_dir;
            let socket = SuccessorSocket::open(run_dir).map_err(|error| {
                Refusal::Files(format!(
                    "could not create guard.pid and guard.sock in {run_dir:?}: {error}"
                ))
            })?;
            self.successor_socket = Some(socket);
        }
        Ok(lock)
    }
}
