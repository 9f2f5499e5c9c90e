//! Applies the cluster's state to a session, and chooses what it waits for next.

use std::sync::Arc;
use std::time::Duration;

use pgha_core::decide::IDLE_MIN;
use pgha_proxy::PortKind;
use pgha_session::{EndReason, Leave, Need};

use super::task::{Queue, Task};
use super::{Driver, Search};
use crate::members::{Stage, View};
use crate::metrics::Counted;
use crate::placement::Location;
use crate::shared::now;
use crate::sockets::wait_for_close;

/// A change of the view ends this wait early.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_millis(25);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);
/// A crashing primary may still answer for this long after it has closed a connection.
const CRASH_DELAY: Duration = Duration::from_millis(500);
/// How long a session waits for one server to catch up before it tries another.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long after an `INSERT` a client may still ask for the new row's ID before the session leaves.
const GRACE: Duration = Duration::from_millis(50);
/// As PostgreSQL's `authentication_timeout`.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

impl Driver {
    /// Tells the session to leave its server, or to give it up.
    pub(super) fn follow(&mut self) -> Arc<View> {
        let server = self.session.server();
        let location = self
            .member
            .clone()
            .map(|member| Location { member, server });
        // Registered before the view is read, so that a drain either waits for this session or is
        // seen by it. A session on an unidentified server would never leave.
        let can_leave = server.is_some() || !self.session.is_attached();
        self.registration
            .set_location(location.clone().filter(|_| can_leave));
        let view = Arc::clone(&self.view.borrow_and_update());
        match view.stage {
            Stage::Serving => {}
            Stage::Draining => self.session.shut_down(),
            Stage::Stopping => self.session.end(EndReason::ProxyShutdown),
        }
        if let Some(location) = location {
            let leaves_early = self.turn.is_some() && self.may_leave_early(&view);
            self.had_idle_turn =
                view.drains_idle(self.port) && (self.had_idle_turn || leaves_early);
            let leave = view
                .leave(self.port, &location)
                .or_else(|| leaves_early.then_some(Leave::IfPossible));
            self.has_grace = leave.is_some()
                && (self.session.is_client_waiting() || now() < self.session.answered_at() + GRACE);
            self.session.set_grace(self.has_grace);
            let active_at = self.connected_at.max(self.session.answered_at());
            let is_lost = view.is_gone(&location, active_at)
                || server.is_some_and(|it| self.shared.history.read().is_superseded(it));
            match is_lost || (leave.is_some() && !self.session.is_attached()) {
                true => self.session.server_lost(),
                false => self.session.set_leave(leave),
            }
        }
        view
    }

    /// Whether the session is idle, and its backend should exit before the primary stops writes.
    fn may_leave_early(&self, view: &View) -> bool {
        view.drains_idle(self.port)
            && self.session.is_attached()
            && !self.session.is_client_waiting()
            && now() >= self.session.answered_at() + IDLE_MIN
    }

    /// Returns the task that the session needs, if any.
    pub(super) fn plan(&mut self, view: &View) -> Option<Task> {
        if self.session.need() == Need::History
            && !self.search.as_ref().is_some_and(|it| it.must_pause)
        {
            self.judge();
        }
        if !self.session.is_asking() {
            self.functions = None;
        }
        let task = match self.session.need() {
            Need::Nothing
                if self.has_grace && self.session.is_attached() && !self.session.is_asking() =>
            {
                Some(Task::Sleep(GRACE))
            }
            Need::Nothing if !self.had_idle_turn && self.may_leave_early(view) => {
                Some(Task::TakeTurn(Queue::LeavingEarly))
            }
            Need::Nothing | Need::Close => None,
            Need::Server => self.plan_connection(view),
            Need::History => Some(Task::Sleep(RETRY_DELAY * 4)),
            Need::Functions => Some(self.after_turn(Task::LockFunctions)),
            Need::ShutdownCheck => self.session.server().map(Task::CheckShutdown),
        };
        let is_settled = task.is_none() && self.session.is_attached() && !self.session.is_asking();
        if is_settled || matches!(task, Some(Task::Sleep(_))) {
            self.turn = None;
        }
        task
    }

    fn judge(&mut self) {
        self.session.judge(&self.shared.history.read());
        if self.session.need() == Need::History {
            self.search.iter_mut().for_each(|it| it.must_pause = true);
            if now() >= self.connected_at + CATCH_UP_TIMEOUT {
                let why =
                    "no server is known to have replayed everything that the session has read";
                self.session.connection_failed(why.to_owned());
                self.session.server_lost();
            }
        }
    }

    fn after_turn(&self, task: Task) -> Task {
        match self.turn.is_some() || self.established.is_none() {
            true => task,
            false if self.session.is_client_waiting() => Task::TakeTurn(Queue::Waiting),
            false if self.session.is_attached() => Task::TakeTurn(Queue::Idle),
            false => Task::TakeTurn(Queue::Restoring),
        }
    }

    fn plan_connection(&mut self, view: &View) -> Option<Task> {
        let stays_away = self.had_idle_turn
            && view.drains_idle(self.port)
            && self.search.is_none()
            && self.session.lost_server().is_none()
            && !self.session.is_client_waiting();
        if self.member.take().is_some() {
            let server = self.sockets.close_server(&mut self.session);
            if let Some(server) = server.filter(|_| stays_away) {
                // Thousands of backends that exit at once would starve the active ones.
                let turn = self.turn.take();
                tokio::spawn(async move {
                    wait_for_close(server).await;
                    drop(turn);
                });
            }
            self.registration.set_location(None);
            self.search.iter_mut().for_each(Search::count_failure);
        }
        if stays_away {
            return None;
        }
        let (config, is_new) = (&self.shared.config, self.established.is_none());
        let search = self.search.get_or_insert_with(|| Search {
            since: now(),
            deadline: now()
                + if is_new {
                    config.hold_timeout + LOGIN_TIMEOUT
                } else {
                    config.restore_timeout
                },
            failures: 0,
            must_pause: false,
            _held: Counted::new(&self.shared.metrics.held),
        });
        if let Some(lost) = self.session.lost_server() {
            let history = self.shared.history.read();
            if !history.knows(lost) {
                self.session.end(EndReason::UnknownServer);
                return None;
            } else if history.primary() == Some(lost) {
                if history.was_primary_after(lost, search.since + CRASH_DELAY)
                    && !view.is_draining(lost)
                {
                    self.session.end(EndReason::ConnectionLost);
                }
                return Some(Task::Sleep(RECHECK_INTERVAL));
            }
        }
        let targets = view.targets(self.port, is_new);
        if search.must_pause || targets.is_empty() {
            if is_new && now() >= search.since + config.hold_timeout {
                self.session.end(EndReason::Timeout);
            }
            let backoff = (RETRY_DELAY * search.failures).min(RETRY_DELAY_MAX);
            return Some(Task::Sleep(if search.must_pause {
                backoff
            } else {
                RECHECK_INTERVAL
            }));
        }
        let first = match self.port {
            PortKind::ReadWrite => 0,
            // Always through the same member, which balances the sessions. It keeps those of a
            // parallel `pg_dump` on one replica.
            PortKind::ReadOnly => self.shared.id as usize % view.readers().0.len().max(1),
        };
        let target = targets[(first + search.failures as usize) % targets.len()];
        Some(self.after_turn(Task::Connect(Arc::clone(&target.address))))
    }
}
