//! What a session waits for besides its sockets.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::continuity::ServerId;
use pgha_session::{Encryption, Functions};
use tokio::sync::OwnedSemaphorePermit;

use super::{Driver, Search};
use crate::config::MemberAddress;
use crate::poll::is_shutting_down;
use crate::shared::{CacheEntry, now};
use crate::upstream::{self, Stream};

/// A busy session uses functions that were read this long before its last statement, so that a
/// drain reads them only a few times.
const FUNCTIONS_AGE_MAX: Duration = Duration::from_secs(1);
/// How long an idle session leaves the new server to those whose clients wait.
const YIELD_MAX: Duration = Duration::from_secs(1);

/// A task keeps running for as long as the driver plans the same one.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Task {
    Sleep(Duration),
    TakeTurn(Queue),
    Connect(Arc<MemberAddress>),
    CheckShutdown(ServerId),
    LockFunctions,
}

/// The sessions among which one waits for its turn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    Waiting,
    Idle,
    LeavingEarly,
    Restoring,
}

pub(super) enum Done {
    Slept,
    Turn(Option<OwnedSemaphorePermit>),
    Connected(Arc<MemberAddress>, io::Result<(Stream, Option<Encryption>)>),
    Shutdown(bool),
    Functions(CacheEntry<Arc<Functions>>),
}

/// Boxed, because it is much larger than the state of a session that only relays.
pub(super) type Running = Pin<Box<dyn Future<Output = Done> + Send>>;

impl Driver {
    pub(super) fn start(&self, task: Task) -> Running {
        let (shared, port, peer) = (Arc::clone(&self.shared), self.port, self.peer);
        match task {
            Task::Sleep(duration) => Box::pin(async move {
                tokio::time::sleep(duration).await;
                Done::Slept
            }),
            Task::TakeTurn(queue) => Box::pin(async move {
                let turns = match queue {
                    Queue::Waiting => &shared.waiting_turns,
                    Queue::Idle => &shared.idle_turns,
                    Queue::LeavingEarly => &shared.early_turns,
                    Queue::Restoring => &shared.restore_turns,
                };
                let turn = Arc::clone(turns).acquire_owned().await.ok();
                let until = now() + YIELD_MAX;
                while queue == Queue::Restoring && shared.has_urgent_moves() && now() < until {
                    tokio::time::sleep(YIELD_MAX / 20).await;
                }
                Done::Turn(turn)
            }),
            Task::Connect(member) => {
                let allows_tls = self.session.allows_tls();
                Box::pin(async move {
                    let result =
                        upstream::connect(&shared.config, &member, port, peer, allows_tls).await;
                    Done::Connected(member, result)
                })
            }
            Task::CheckShutdown(server) => {
                Box::pin(async move { Done::Shutdown(is_shutting_down(&shared, server).await) })
            }
            Task::LockFunctions => {
                let names = ["database", "user"].map(|it| self.session.parameter(it).to_vec());
                let key = (self.session.server(), self.session.is_attached(), names);
                Box::pin(async move { Done::Functions(shared.functions.lock(key).await) })
            }
        }
    }

    pub(super) fn complete(&mut self, done: Done) {
        match done {
            Done::Slept => self.search.iter_mut().for_each(|it| it.must_pause = false),
            Done::Turn(turn) => self.turn = turn,
            Done::Connected(member, Ok((stream, encryption))) => {
                (self.sockets.server, self.member) = (Some(stream), Some(member));
                self.connected_at = now();
                self.session.connected(encryption);
            }
            Done::Connected(member, Err(error)) => {
                let why = format!("could not connect to {}: {error}", member.port(self.port));
                self.shared.warn_occasionally(&why);
                self.session.connection_failed(why);
                self.search.iter_mut().for_each(Search::count_failure);
            }
            Done::Shutdown(is_shutdown) => self.session.resolve_termination(is_shutdown),
            Done::Functions(entry) => {
                let cached = entry
                    .as_ref()
                    .filter(|(at, _)| *at + FUNCTIONS_AGE_MAX >= self.session.answered_at());
                self.session
                    .provide_functions(cached.map(|(at, functions)| (*at, functions)));
                self.functions = cached.is_none().then(|| (now(), entry));
            }
        }
    }
}
