//! Decides when to start a Raft election. openraft's timer knows nothing of slow disks, paused
//! processes or a leader whose process has exited. It is therefore disabled, and one task on each
//! member decides when to campaign.

mod heartbeat;
pub(crate) mod timer;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ServerState;
use openraft::rt::WatchReceiver as _;
use pgha_core::Mono;
use pgha_proto::{log_id_text, v1};
use rand::RngExt;
use tokio::time::{sleep, timeout};

use crate::clock::{self, ELECTION_JITTER, HEARTBEAT_INTERVAL, LEASE};
use crate::core::leader_contact::LeaderPresence;
use crate::core::{Core, term};
use crate::election::heartbeat::HeartbeatControl;
use crate::election::timer::{ElectionTimer, TimerAction};
use crate::network::codec::log_id_from_proto;
use crate::types::{Vote, log_id_to_proto};

pub(crate) mod prevote;

/// How long an election may take to show its result, counted from this member's last write.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(400);
/// How long the task sleeps when nothing is due; a change wakes it earlier.
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);

pub(crate) struct ElectionTask {
    core: Arc<Core>,
    timer: ElectionTimer,
    /// The highest term in a rejected PreVote. openraft only learns terms from real votes.
    term_seen: u64,
    /// Whether this member was a voter but not the leader at the last step.
    was_follower: bool,
    /// The vote at the last step.
    vote: Vote,
    heartbeats: HeartbeatControl,
    /// When a pause last restarted the timer.
    restarted_at: Option<Mono>,
}

impl ElectionTask {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        let timer = ElectionTimer::new(random_jitter());
        Self {
            vote: core.server_metrics().vote,
            core,
            timer,
            term_seen: 0,
            was_follower: false,
            heartbeats: HeartbeatControl::default(),
            restarted_at: None,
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
            self.detect_pause(asleep_from + planned);
        }
    }

    /// Restarts the election timer if this process was paused, because the leader's messages may
    /// still be queued in its sockets.
    fn detect_pause(&mut self, planned: Mono) {
        let now = clock::now();
        let contact = self.core.leader_contact.current();
        if now.since(planned) > LEASE / 2 && contact.excuses_pause(self.restarted_at) {
            self.restarted_at = Some(now);
            tracing::warn!(late = ?now.since(planned), "this process was paused; restarting the Raft election timer");
            self.core.leader_contact.reset_silence(now);
            self.timer = ElectionTimer::new(random_jitter());
        }
    }

    /// Does what is due, and returns when the next step is due.
    async fn step(&mut self, now: Mono) -> Mono {
        let server = self.core.server_metrics();
        let me = self.core.my_id();
        let membership = server.membership_config.membership();
        let is_voter = membership.voter_ids().any(|id| id == me);
        if server.state == ServerState::Leader {
            self.was_follower = false;
            return self.heartbeats.tick(&self.core, now);
        }
        self.heartbeats.resume(&self.core);
        if !is_voter {
            self.was_follower = false;
            return now + IDLE_INTERVAL;
        }
        if !self.was_follower {
            // This member has just become a follower, so delay its campaign. A cluster's founder is
            // already a candidate, and a deposed leader has just learned of its successor.
            self.was_follower = true;
            self.timer.not_before = now + random_jitter();
        }
        if let Some(rest) = self.core.vote_hold_remaining(now) {
            return now + rest;
        }
        let is_sole_voter = membership.voter_ids().all(|id| id == me);
        self.adjust_timer(server.vote, now);
        let contact = self.core.leader_contact.current();
        match self.timer.next(now, &contact, is_sole_voter) {
            TimerAction::Wait(until) => until,
            // openraft would start the election once the disk recovers, and depose whichever member
            // is leader then.
            TimerAction::Campaign if self.core.is_writing(now) => now + HEARTBEAT_INTERVAL,
            TimerAction::ProbeLeader(leader) => {
                self.core.pings.request_all();
                prevote::probe_leader(&self.core, leader).await;
                self.timer.last_probe = Some(clock::now());
                clock::now()
            }
            TimerAction::Campaign => {
                self.campaign(is_sole_voter).await;
                let now = clock::now();
                self.timer = ElectionTimer {
                    not_before: now + random_jitter(),
                    ..ElectionTimer::new(random_jitter())
                };
                now
            }
        }
    }

    /// Adjusts the election timer for measured latencies, network outages and another member's
    /// candidacy.
    fn adjust_timer(&mut self, vote: Vote, now: Mono) {
        let pace = self.core.pace(now);
        self.timer.pace = pace;
        self.timer.quorum_reachable_since = self.core.quorum_reachable_since(now);
        let is_new = std::mem::replace(&mut self.vote, vote) != vote;
        // `stand` has waited for its own election already.
        let is_transfer = self.core.transport.transfer_term.load(Ordering::SeqCst) == term(&vote);
        let is_awaited = is_transfer || vote.leader_id.node_id != self.core.my_id();
        if is_new && is_awaited && !vote.is_committed() {
            // The winner stores its first entry before it sends anything.
            self.timer
                .postpone(now + pace.store_timeout(ELECTION_TIMEOUT));
        }
    }

    async fn campaign(&mut self, is_sole_voter: bool) {
        let before = self.core.server_metrics();
        let contact = self.core.leader_contact.current();
        if !is_sole_voter {
            let term = term(&before.vote).max(self.term_seen) + 1;
            let gone_leader = contact.leader.filter(|_| contact.gone.is_some());
            let tally = prevote::request_votes(&self.core, term, gone_leader).await;
            self.term_seen = self.term_seen.max(tally.term_seen);
            if !tally.granted {
                return;
            }
        }
        // A leader's message may have arrived during the PreVote.
        let present = matches!(
            self.core.leader_presence(clock::now()),
            LeaderPresence::Fresh(_)
        );
        if (present && !is_sole_voter) || self.core.server_metrics().vote != before.vote {
            return;
        }
        tracing::info!(
            term = term(&before.vote) + 1,
            gone = contact.gone.is_some(),
            "starting a Raft election"
        );
        elect(&self.core).await;
    }
}

/// Starts an election in openraft. Returns when this member is leader or follows another, or when
/// no candidate has won in time.
pub(crate) async fn elect(core: &Core) {
    let mut roles = core.raft.server_metrics();
    let before = core.server_metrics().vote;
    if core.raft.trigger().elect(false).await.is_err() {
        return;
    }
    let me = core.my_id();
    let decided = roles.wait_until(|server| {
        let follows = server.vote.is_committed() && server.vote.leader_id.node_id != me;
        server.vote != before && (server.state == ServerState::Leader || follows)
    });
    let mut decided = std::pin::pin!(decided);
    let mut rest = ELECTION_TIMEOUT;
    // The caller's next step sees the winner, if there is one.
    while !rest.is_zero() && timeout(rest, &mut decided).await.is_err() {
        let now = clock::now();
        let deadline = core.pace(now).store_timeout(ELECTION_TIMEOUT);
        rest = deadline.saturating_sub(core.transport.disk.idle_time(now));
    }
}

fn random_jitter() -> Duration {
    rand::rng().random_range(ELECTION_JITTER)
}

/// Takes over leadership at the leader's request, which needs no PreVote.
pub(crate) async fn accept_transfer(
    core: &Core,
    at_least: Option<&v1::LogId>,
    deadline: Duration,
) -> Result<(), String> {
    let wanted = at_least.map(log_id_from_proto);
    let mut progress = core.raft.data_metrics();
    let caught_up = progress.wait_until(|_| core.store.log_bounds().1 >= wanted);
    if !matches!(timeout(deadline, caught_up).await, Ok(Ok(_))) {
        let last = core.store.log_bounds().1.as_ref().map(log_id_to_proto);
        return Err(format!(
            "its Raft log ends at {} after waiting {deadline:?}, but must reach {}",
            log_id_text(last.as_ref()),
            log_id_text(at_least),
        ));
    }
    let server = core.server_metrics();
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
        return Err("this member is not a voter".to_owned());
    }
    if core.vote_hold_remaining(clock::now()).is_some() {
        return Err("no other member has confirmed its Raft store yet".to_owned());
    }
    if core.is_writing(clock::now()) {
        return Err("it is waiting for a disk write".to_owned());
    }
    let term = term(&server.vote) + 1;
    core.transport.transfer_term.store(term, Ordering::SeqCst);
    tracing::info!(term, "taking over Raft leadership at the leader's request");
    elect(core).await;
    Ok(())
}
