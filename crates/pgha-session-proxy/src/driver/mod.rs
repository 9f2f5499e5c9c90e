//! Runs one session: gives its state machine the bytes, connections and facts that it needs.

mod plan;
mod task;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use pgha_core::Mono;
use pgha_proxy::PortKind;
use pgha_session::{EndReason, Event, Functions, Need, Session};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::sleep;

use crate::config::MemberAddress;
use crate::members::View;
use crate::metrics::Counted;
use crate::registry::{CancelRequest, Registration};
use crate::shared::{CacheEntry, Shared, now};
use crate::sockets::Sockets;
use task::{Running, Task};

/// The search of a session for a server.
struct Search {
    since: Mono,
    deadline: Mono,
    failures: u32,
    must_pause: bool,
    _held: Counted,
}

impl Search {
    fn count_failure(&mut self) {
        self.failures += 1;
        self.must_pause = true;
    }
}

/// What a session has once its client is logged in.
struct Established {
    cancels: mpsc::Receiver<CancelRequest>,
    _counted: Counted,
}

pub(crate) struct Driver {
    shared: Arc<Shared>,
    view: watch::Receiver<Arc<View>>,
    registration: Registration,
    port: PortKind,
    peer: SocketAddr,
    session: Session,
    sockets: Sockets,
    /// The member of the server connection.
    member: Option<Arc<MemberAddress>>,
    connected_at: Mono,
    /// See [`Session::set_grace`].
    has_grace: bool,
    /// It has had its turn in the current drain of idle sessions.
    had_idle_turn: bool,
    established: Option<Established>,
    search: Option<Search>,
    /// The permission to move.
    turn: Option<OwnedSemaphorePermit>,
    /// The cache entry that this session is filling, and since when.
    functions: Option<(Mono, CacheEntry<Arc<Functions>>)>,
}

impl Driver {
    pub(crate) fn new(
        shared: Arc<Shared>,
        id: usize,
        port: PortKind,
        (client, peer): (TcpStream, SocketAddr),
        session: Session,
    ) -> Box<Self> {
        Box::new(Self {
            view: shared.view.subscribe(),
            registration: Registration::new(&shared.registry, id),
            shared,
            port,
            peer,
            session,
            sockets: Sockets {
                client,
                server: None,
            },
            member: None,
            connected_at: Mono::ZERO,
            has_grace: false,
            had_idle_turn: false,
            established: None,
            search: None,
            turn: None,
            functions: None,
        })
    }

    /// Serves the session to its end, and returns the client's socket.
    pub(crate) async fn run(mut self: Box<Self>) -> TcpStream {
        let mut running: Option<(Task, Running)> = None;
        loop {
            self.handle_events();
            let view = self.follow();
            let task = self.plan(&view);
            drop(view);
            if self.session.need() == Need::Close {
                break;
            }
            if task.as_ref() != running.as_ref().map(|(task, _)| task) {
                running = task.map(|task| (task.clone(), self.start(task)));
            }
            let is_queued = matches!(running, Some((Task::TakeTurn(_), _)));
            let deadline = self
                .search
                .as_ref()
                .filter(|_| !is_queued)
                .map(|it| it.deadline);
            let began = now();
            let (task, established) = (running.as_mut(), self.established.as_mut());
            tokio::select! {
                biased;
                // First, because a large result keeps the sockets ready.
                _ = self.view.changed() => {}
                Some(request) = async { established?.cancels.recv().await } => self.cancel(request).await,
                () = self.sockets.transfer(&mut self.session) => {}
                Some(()) = async { sleep(deadline?.since(now())).await; Some(()) } => self.time_out(),
                Some(done) = async { Some(task?.1.as_mut().await) } => {
                    running = None;
                    self.complete(done);
                }
            }
            // Queuing behind other sessions does not count against the timeout.
            if let Some(search) = self.search.as_mut().filter(|_| is_queued) {
                search.deadline = search.deadline + now().since(began);
            }
        }
        drop(running);
        self.handle_events();
        (self.turn, self.functions, self.search) = (None, None, None);
        drop((self.registration, self.established));
        self.sockets.flush(&self.session).await;
        self.sockets.client
    }

    fn time_out(&mut self) {
        if self.session.is_replaying() {
            self.session.cancel_replay();
            self.search = None;
        } else {
            self.session.end(EndReason::Timeout);
        }
    }

    async fn cancel(&mut self, request: CancelRequest) {
        // The statement may still be in the client's socket.
        tokio::select! {
            biased;
            () = self.sockets.transfer(&mut self.session) => {}
            () = std::future::ready(()) => {}
        }
        if let (Some(key), Some(member)) = (self.session.cancel(), &self.member) {
            let _ = request.send((Arc::clone(member), self.port, key.to_vec()));
        }
    }

    /// The session's user, database and application.
    fn names(&self) -> [Cow<'_, str>; 3] {
        ["user", "database", "application_name"]
            .map(|name| String::from_utf8_lossy(self.session.parameter(name)))
    }

    fn handle_events(&mut self) {
        let metrics = &self.shared.metrics;
        while let Some(event) = self.session.next_event() {
            match event {
                Event::Started(cancel_key) => {
                    metrics.sessions_total.inc();
                    self.search = None;
                    self.established = Some(Established {
                        cancels: self.registration.set_cancel_key(cancel_key),
                        _counted: Counted::new(&metrics.sessions),
                    });
                }
                Event::ReadFunctions(functions) => {
                    if let Some((since, mut entry)) = self.functions.take() {
                        *entry = Some((since, functions));
                    }
                }
                Event::Replay(outcome, blocker) => {
                    metrics.replays(outcome).inc();
                    if let Some(object) = blocker {
                        let [user, database, application] = self.names();
                        tracing::info!(
                            reason = outcome.code(),
                            ?user,
                            ?database,
                            ?application,
                            ?object,
                            "did not replay a transaction because of an object that it may have used"
                        );
                    }
                }
                Event::Kept(reason) => {
                    metrics.kept(reason).inc();
                    self.search = None;
                }
                Event::Ended(reason, detail) => {
                    metrics.ended(reason).inc();
                    let [user, database, application] = self.names();
                    if reason != EndReason::ProxyShutdown {
                        tracing::info!(
                            reason = reason.code(),
                            ?user,
                            ?database,
                            ?application,
                            ?detail,
                            "terminated a connection because {}",
                            reason.text()
                        );
                    }
                }
            }
        }
    }
}
