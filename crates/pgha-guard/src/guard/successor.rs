//! Serves the next sidecar: lets it take over a standby, or stops PostgreSQL for it.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::Duration;

use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use pgha_core::{Epoch, Mono};

use crate::guard::channel::Channel;
use crate::guard::{Guard, Phase, Role};
use crate::message::{EmptyCause, Event, PostmasterSignal, Refusal, RunningStandby};
use crate::take_over::{self, Adopt, Retire, SuccessorRequest};
use crate::{clock, preload};

/// One sidecar connects at a time. More are a mistake, and must not use up the guard's descriptors.
const CALLERS_MAX: usize = 4;

pub(super) struct SuccessorSocket {
    listener: UnixListener,
    /// Kept open until the guard exits, which a sidecar that asked it to retire waits for.
    callers: Vec<Channel>,
}

impl SuccessorSocket {
    /// Writes `guard.pid` and listens at `guard.sock`. The guard holds its lock, so it may replace
    /// the files of a dead guard.
    pub(super) fn open(run_dir: &Path) -> io::Result<Self> {
        let path = take_over::path(run_dir);
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o600))?;
        listener.set_nonblocking(true)?;
        write_pid(run_dir)?;
        Ok(Self {
            listener,
            callers: Vec::new(),
        })
    }

    /// Removes the files, unless they belong to another guard by now.
    pub(super) fn close(self, run_dir: &Path) {
        let pid_path = take_over::pid_path(run_dir);
        let pid = fs::read_to_string(&pid_path).unwrap_or_default();
        if pid.trim() == std::process::id().to_string() {
            // Files that stay behind do no harm: the next guard replaces them.
            let _ = fs::remove_file(take_over::path(run_dir));
            let _ = fs::remove_file(run_dir.join(preload::INBOX));
            let _ = fs::remove_file(pid_path);
        }
    }

    pub(super) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let callers = self.callers.iter().map(AsFd::as_fd);
        std::iter::once(self.listener.as_fd()).chain(callers)
    }

    fn accept_callers(&mut self) {
        while let Ok((stream, _)) = self.listener.accept() {
            let peer = getsockopt(&stream, PeerCredentials);
            let is_ours = peer.is_ok_and(|peer| take_over::is_authorized(&peer));
            if self.callers.len() < CALLERS_MAX && is_ours {
                self.callers.extend(Channel::new(stream));
            }
        }
    }

    /// The callers' requests, each with its connection.
    fn receive_requests(&mut self) -> Vec<(Channel, SuccessorRequest)> {
        let mut requests = Vec::new();
        for mut caller in std::mem::take(&mut self.callers) {
            caller.flush();
            caller.fill();
            match caller.next() {
                // A sidecar that has disconnected meanwhile cannot take over the guard.
                Some(SuccessorRequest::Adopt { .. }) | None if caller.is_closed() => {}
                Some(request) => requests.push((caller, request)),
                None => self.callers.push(caller),
            }
        }
        requests
    }
}

fn write_pid(run_dir: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o644);
    let mut file = options.open(take_over::pid_path(run_dir))?;
    writeln!(file, "{}", std::process::id())
}

impl Guard {
    pub(super) fn serve_successors(&mut self) {
        let Some(socket) = &mut self.successor_socket else {
            return;
        };
        socket.accept_callers();
        for (caller, request) in socket.receive_requests() {
            let kept_open = match request {
                SuccessorRequest::Adopt { adopt } => self.handle_adoption(caller, &adopt),
                SuccessorRequest::Retire(timeouts) => {
                    if self.retiring.is_none() {
                        self.retire(timeouts);
                    }
                    Some(caller)
                }
            };
            if let Some(socket) = &mut self.successor_socket {
                socket.callers.extend(kept_open);
            }
        }
    }
}

/// Timeouts for a stop requested by the service manager after the sidecar's death.
const SIGNAL_STOP_TIMEOUTS: Retire = Retire {
    fast: Duration::from_secs(20),
    immediate: Duration::from_secs(5),
};

/// A tree being stopped.
pub(super) struct Retiring {
    immediate_at: Mono,
    kill_at: Mono,
    immediate_sent: bool,
}

impl Retiring {
    pub(super) fn next_wakeup(&self) -> Mono {
        if self.immediate_sent {
            self.kill_at
        } else {
            self.immediate_at
        }
    }
}

impl Guard {
    /// Retires on a stop signal, unless there is a sidecar to stop PostgreSQL. The guard never
    /// leaves a tree behind.
    pub(super) fn retire_on_signal(&mut self) {
        if self.control.is_none() && self.retiring.is_none() {
            self.retire(SIGNAL_STOP_TIMEOUTS);
        }
    }

    /// Stops PostgreSQL, then the guard exits. A deadline still applies meanwhile.
    pub(super) fn retire(&mut self, timeouts: Retire) {
        self.exiting = true;
        self.release_unacknowledged();
        match &self.phase {
            Phase::Emptying(_) | Phase::Idle => {}
            Phase::Running => {
                let immediate_at = clock::now() + timeouts.fast;
                self.retiring = Some(Retiring {
                    immediate_at,
                    kill_at: immediate_at + timeouts.immediate,
                    immediate_sent: false,
                });
                self.signal_postmaster(PostmasterSignal::Fast);
            }
        }
    }

    pub(super) fn advance_retiring(&mut self, now: Mono) {
        let Some(retiring) = self
            .retiring
            .as_mut()
            .filter(|retiring| now >= retiring.next_wakeup())
        else {
            return;
        };
        if now >= retiring.kill_at {
            self.begin_emptying(EmptyCause::Retired, now);
        } else {
            retiring.immediate_sent = true;
            self.signal_postmaster(PostmasterSignal::Immediate);
        }
    }

    /// Accepts commands from `caller` from now on, or sends a refusal and returns the connection. A
    /// refused sidecar retires the guard and restarts PostgreSQL, so refuse when in doubt.
    pub(super) fn handle_adoption(
        &mut self,
        mut caller: Channel,
        command: &Adopt,
    ) -> Option<Channel> {
        match self.check_adoption(command) {
            Ok(standby) => {
                self.heartbeat();
                // If this fails, the caller is gone.
                caller
                    .send_with(&Event::Adopted(standby), self.board.fd())
                    .ok()?;
                self.highest_epoch = command.epoch;
                self.control = Some(caller);
                None
            }
            Err(why) => {
                let command = "adopt".to_owned();
                caller.send(&Event::Refused { command, why });
                Some(caller)
            }
        }
    }

    fn check_adoption(&self, request: &Adopt) -> Result<RunningStandby, Refusal> {
        if request.library != pgha_board::VERSION {
            return Err(Refusal::OtherLibrary);
        }
        if self.control.is_some() {
            return Err(Refusal::SidecarLives);
        }
        if self.exiting || self.retiring.is_some() {
            return Err(Refusal::Leaving);
        }
        match self.phase {
            Phase::Running => {}
            Phase::Emptying(_) => return Err(Refusal::BeingEmptied),
            Phase::Idle => return Err(Refusal::NotRunning),
        }
        let epoch = self.epoch_of_standby()?;
        let pid = self.postmaster.ok_or(Refusal::NotRunning)?;
        let runs_in = &self.started.0;
        if *runs_in != request.data_dir {
            let runs_in = runs_in.clone();
            return Err(Refusal::AnotherDirectory { runs_in });
        }
        if self.options.watchdog != request.watchdog {
            return Err(Refusal::WatchdogChanged);
        }
        if request.epoch < self.highest_epoch {
            // This sidecar has lost its store. The guard would refuse all its commands as stale.
            let (epoch, seen) = (request.epoch, self.highest_epoch);
            return Err(Refusal::Stale { epoch, seen });
        }
        Ok(RunningStandby {
            pid,
            epoch,
            since: self.started.1,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        })
    }

    /// The tree's epoch, if it was only ever a standby. A former primary may have written data that
    /// no other member has, even if it has stood down since.
    fn epoch_of_standby(&self) -> Result<Epoch, Refusal> {
        match &self.role {
            Role::Primary(primary) => Err(Refusal::WasPrimary {
                epoch: primary.tenure.epoch,
            }),
            Role::Standby(epoch)
                if self.ended_epoch > Epoch::NONE && *epoch <= self.ended_epoch =>
            {
                Err(Refusal::WasPrimary {
                    epoch: self.ended_epoch,
                })
            }
            Role::Standby(epoch) => Ok(*epoch),
        }
    }
}

#[cfg(test)]
mod tests;
