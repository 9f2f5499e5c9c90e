//! Decides when to start a Raft election. openraft 0.9 has no PreVote and picks its random timeout
//! only once, so a frozen follower became leader whenever it resumed. Its election timer is
//! therefore disabled, and one task on each member decides when to campaign.

mod heartbeat;
pub(crate) mod timer;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use pgha_core::Mono;
use pgha_proto::{log_id_text, v1};
use rand::Rng;
use tokio::time::{sleep, timeout};

use crate::clock::{self, EXTRA_PATIENCE, HEARTBEAT, LEASE};
use crate::core::leader_contact::Presence;
use crate::core::{Core, term};
use crate::election::heartbeat::Pulse;
use crate::election::timer::{Next, Patience};
use crate::network::codec::log_id_in;
use crate::types::{Vote, log_id_out};

pub(crate) mod prevote;

/// How long an election may take to show its result, counted from this member's last write.
const ELECTION_DEADLINE: Duration = Duration::from_millis(400);
/// How long the task sleeps when nothing is due; a change wakes it earlier.
const IDLE: Duration = Duration::from_secs(3600);

pub(crate) struct Supervisor {
    core: Arc<Core>,
    patience: Patience,
    /// The highest term in a rejected PreVote. openraft only learns terms from real votes.
    term_seen: u64,
    /// Whether this member was a voter but not the leader at the last step.
    waits: bool,
    /// The vote at the last step.
    vote: Vote,
    pulse: Pulse,
}

impl Supervisor {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        let patience = Patience::new(draw());
        Self {
            vote: core.server().vote,
            core,
            patience,
            term_seen: 0,
            waits: false,
            pulse: Pulse::default(),
        }
    }

    /// Runs until it is dropped or openraft stops.
    pub(crate) async fn run(mut self) {
        let mut roles = self.core.raft.server_metrics();
        let mut leader_contact = self.core.leader_contact.changes();
        loop {
            let asleep_from = clock::now();
            let until = self.step(asleep_from).await;
            let asleep_from = asleep_from.max(clock::now());
            let planned = until.since(asleep_from);
            tokio::select! {
                () = sleep(planned) => {}
                changed = roles.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                _ = leader_contact.changed() => {}
            }
            self.notice_pause(asleep_from + planned);
        }
    }

    /// Restarts the election timer if this process was paused, because the leader's messages may
    /// still be queued in its sockets.
    fn notice_pause(&mut self, planned: Mono) {
        let now = clock::now();
        if now.since(planned) > LEASE / 2 {
            tracing::warn!(late = ?now.since(planned), "this process was paused; waiting for the leader anew");
            self.core.leader_contact.resumed(now);
            self.patience = Patience::new(draw());
        }
    }

    /// Does what is due, and returns when the next step is due.
    async fn step(&mut self, now: Mono) -> Mono {
        let server = self.core.server();
        let me = self.core.my_id();
        let membership = server.membership_config.membership();
        let is_voter = membership.voter_ids().any(|id| id == me);
        if server.state == ServerState::Leader {
            if std::mem::take(&mut self.waits) {
                // openraft's own lease begins with the election too, and would refuse the vote of a
                // transfer.
                self.core.leader_contact.resumed(now);
            }
            return self.pulse.lead(&self.core, now);
        }
        self.pulse.rest(&self.core);
        if !is_voter {
            self.waits = false;
            return now + IDLE;
        }
        if !self.waits {
            // This member has just become a follower, so delay its campaign. A cluster's founder is
            // already a candidate, and a deposed leader has just learned of its successor.
            self.waits = true;
            self.patience.not_before = now + draw();
        }
        if let Some(rest) = self.core.withholds_votes(now) {
            return now + rest;
        }
        let alone = membership.voter_ids().all(|id| id == me);
        self.adapt(server.vote, now);
        let heard = self.core.leader_contact.heard();
        match self.patience.next(now, &heard, alone) {
            Next::Wait(until) => until,
            // openraft would start the election once the disk recovers, and depose whichever member
            // is leader then.
            Next::Stand if self.core.is_writing(now) => now + HEARTBEAT,
            Next::Look(leader) => {
                self.core.pings.request_all();
                prevote::look(&self.core, leader).await;
                self.patience.looked = Some(clock::now());
                clock::now()
            }
            Next::Stand => {
                self.stand(alone).await;
                let now = clock::now();
                self.patience = Patience {
                    not_before: now + draw(),
                    ..Patience::new(draw())
                };
                now
            }
        }
    }

    /// Adjusts the election timer for measured latencies, network outages and another member's
    /// candidacy.
    fn adapt(&mut self, vote: Vote, now: Mono) {
        let pace = self.core.pace(now);
        self.patience.pace = pace;
        self.patience.reached = self.core.reaches_quorum_since(now);
        let is_new = std::mem::replace(&mut self.vote, vote) != vote;
        // `stand` has waited for its own election already.
        let is_transfer = self.core.links.transfer_term.load(Ordering::SeqCst) == term(&vote);
        let is_awaited = is_transfer || vote.leader_id.node_id != self.core.my_id();
        if is_new && is_awaited && !vote.is_committed() {
            // The winner stores its first entry before it sends anything.
            self.patience.hold(now + pace.stored(ELECTION_DEADLINE));
        }
    }

    async fn stand(&mut self, alone: bool) {
        let before = self.core.server();
        let heard = self.core.leader_contact.heard();
        if !alone {
            let term = term(&before.vote).max(self.term_seen) + 1;
            let gone_leader = heard.leader.filter(|_| heard.gone.is_some());
            let tally = prevote::ask(&self.core, term, gone_leader).await;
            self.term_seen = self.term_seen.max(tally.term_seen);
            if !tally.granted {
                return;
            }
        }
        // A leader's message may have arrived during the PreVote.
        let present = matches!(self.core.presence(clock::now()), Presence::Fresh(_));
        if (present && !alone) || self.core.server().vote != before.vote {
            return;
        }
        tracing::info!(
            term = term(&before.vote) + 1,
            gone = heard.gone.is_some(),
            "standing for election"
        );
        elect(&self.core).await;
    }
}

/// Starts an election in openraft. Returns when this member is leader or follows another, or when
/// no candidate has won in time.
pub(crate) async fn elect(core: &Core) {
    let mut roles = core.raft.server_metrics();
    let before = core.server().vote;
    if core.raft.trigger().elect().await.is_err() {
        return;
    }
    let me = core.my_id();
    let decided = roles.wait_for(|server| {
        let follows = server.vote.is_committed() && server.vote.leader_id.node_id != me;
        server.vote != before && (server.state == ServerState::Leader || follows)
    });
    let mut decided = std::pin::pin!(decided);
    let mut rest = ELECTION_DEADLINE;
    // The caller's next step sees the winner, if there is one.
    while !rest.is_zero() && timeout(rest, &mut decided).await.is_err() {
        let now = clock::now();
        let deadline = core.pace(now).stored(ELECTION_DEADLINE);
        rest = deadline.saturating_sub(core.links.disk.idle(now));
    }
}

fn draw() -> Duration {
    rand::rng().random_range(EXTRA_PATIENCE)
}

/// Takes over leadership at the leader's request, which needs no PreVote.
pub(crate) async fn take_over(
    core: &Core,
    at_least: Option<&v1::LogId>,
    deadline: Duration,
) -> Result<(), String> {
    let wanted = at_least.map(log_id_in);
    let mut progress = core.raft.data_metrics();
    let caught_up = progress.wait_for(|_| core.store.ends().1 >= wanted);
    if !matches!(timeout(deadline, caught_up).await, Ok(Ok(_))) {
        let last = core.store.ends().1.as_ref().map(log_id_out);
        return Err(format!(
            "the log ends at {} after {deadline:?}, {} is needed",
            log_id_text(last.as_ref()),
            log_id_text(at_least),
        ));
    }
    let server = core.server();
    let me = core.my_id();
    if server.state == ServerState::Leader {
        return Ok(());
    }
    if !server
        .membership_config
        .membership()
        .voter_ids()
        .any(|id| id == me)
    {
        return Err("this member has no vote".to_owned());
    }
    if core.withholds_votes(clock::now()).is_some() {
        return Err("no other member has confirmed its store yet".to_owned());
    }
    if core.is_writing(clock::now()) {
        return Err("its disk has not finished a write".to_owned());
    }
    let term = term(&server.vote) + 1;
    core.links.transfer_term.store(term, Ordering::SeqCst);
    tracing::info!(term, "taking the lead at the leader's request");
    elect(core).await;
    Ok(())
}
