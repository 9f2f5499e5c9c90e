//! Switchovers and manual failovers.

use std::time::Duration;

use pgha_core::command::Revoke;
use pgha_core::journal::{Cause, JournalEntry, TimedStep};
use pgha_core::operation::Change;
use pgha_core::{ClusterState, Command, Epoch, Level, MemberName};
use pgha_guard::clock;
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use pgha_raft::ProposeError;
use tonic::Status;

use super::target::Targets;
use super::{explain, ordered, within_ms};
use crate::context::{Joined, Node, PROPOSE_MAX, wall_clock};
use crate::rpc::progress::{Sender, outcome, progress};
use crate::rpc::{RefusalCode, Refused};

const HANDOVER_MAX_MS: u64 = 30_000;

/// Why a change of primary was not carried out, in one line.
pub(super) enum NotDone {
    /// This member is no longer the Raft leader and wrote nothing, so another member has to run the
    /// operation.
    Moved(String),
    /// The operation will not be carried out.
    Refused(Refused),
    /// The operation may still be carried out.
    Unknown(String),
}

impl From<Refused> for NotDone {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl From<Status> for NotDone {
    fn from(status: Status) -> Self {
        Self::Refused(status.message().into())
    }
}

/// Runs a switchover. A refusal includes the numbers that caused it.
pub(super) async fn switch(
    node: &Node,
    request: v1::SwitchoverRequest,
    sender: &Sender,
) -> Result<(), NotDone> {
    let joined = node.require_joined()?;
    // The primary reports its position with each renewal. Wait for one sent after the request
    // arrived before checking any replica's lag.
    let lease = joined.raft.state().borrow().state.settings.lease();
    tokio::time::sleep(lease.renew_interval() * 3).await;
    let view = joined.raft.state().borrow().clone();
    as_seen(&view.state, request.seen_epoch)?;
    let record = view.state.primary().filter(|record| record.opened);
    let record = record.ok_or_else(|| {
        let text = "there is no primary to switch from: wait for one, see `pgha-ctl status`, or order a failover";
        Refused::because(RefusalCode::NoPrimary, text)
    })?;
    let seen = joined.latest();
    let timing = view.state.settings.lease();
    let told = joined.grants.view(record.epoch, timing).flush_lsn;
    let target = match request.restart {
        true => Some(record.node.clone()),
        false => request.to.map(MemberName),
    };
    let targets = Targets {
        state: &view.state,
        seen: &seen,
        primary: Some(&record.node),
    };
    if let Some(upgrade) = view
        .state
        .upgrade
        .as_ref()
        .filter(|it| it.has_shadows() && !request.restart)
    {
        let text = format!(
            "PostgreSQL {} follows {}, and could follow no other primary: `pgha-ctl upgrade postgres accept` or `cancel` first",
            upgrade.other, record.node
        );
        return Err(Refused::from(text).into());
    }
    match &target {
        // The primary is its own successor. Older releases would wait for a replica of that name.
        Some(_) if request.restart && view.state.level >= Level::SECOND => {}
        Some(target) => targets.ready(target, told)?,
        None => targets.any_ready(told)?,
    }
    let timeout_ms = within_ms(request.timeout_ms);
    let change = Change::Switchover {
        epoch: record.epoch,
        to: target.clone(),
        deadline_ms: timeout_ms.min(HANDOVER_MAX_MS),
    };
    let command = ordered(&request.by, change).into_command(view.state.level);
    let to = target.as_ref();
    let to = to.map_or_else(|| "the best replica".to_owned(), ToString::to_string);
    if request.dry_run {
        let text = match request.restart {
            true => format!("{} would restart in its place", record.node),
            false => format!("{} would hand over to {to}", record.node),
        };
        outcome(sender, Kind::Done, text, None).await;
        return Ok(());
    }
    propose(joined, command).await?;
    if !request.restart {
        progress(sender, format!("{} hands over to {to}", record.node)).await;
    }
    let wanted = target.map_or_else(|| Wanted::AnyBut(record.node.clone()), Wanted::This);
    follow_change(node, record.epoch, timeout_ms, &wanted, sender).await;
    Ok(())
}

/// Runs a manual failover, which revokes the epoch whether or not its holder answers.
pub(super) async fn fail_over(
    node: &Node,
    request: v1::FailoverRequest,
    sender: &Sender,
) -> Result<(), NotDone> {
    let joined = node.require_joined()?;
    let view = joined.raft.state().borrow().clone();
    as_seen(&view.state, request.seen_epoch)?;
    let seen = joined.latest();
    let target = MemberName(request.to);
    let record = view.state.primary().map(|record| record.node.clone());
    // This operation also restarts a primary whose PostgreSQL exited while the cluster is paused.
    let serving = match view.state.paused {
        true => seen.primary(&view),
        false => record,
    };
    let targets = Targets {
        state: &view.state,
        seen: &seen,
        primary: serving.as_ref(),
    };
    // The election would refuse this target, but only after revoking the epoch of a possibly
    // healthy primary.
    if let Some(why) = targets.answering(&target)?.promotion_blocker() {
        let text = format!("{target} cannot take over, {why}");
        return Err(Refused::because(RefusalCode::NotEligible, text).into());
    }
    let epoch = view.state.epoch;
    if request.dry_run {
        let text = format!("{target} would become primary, and epoch {epoch} would end");
        outcome(sender, Kind::Done, text, None).await;
        return Ok(());
    }
    let revoke = Revoke {
        expected: epoch,
        cause: Cause::OperatorFailover {
            target: target.clone(),
            allow_data_loss: request.allow_data_loss,
        },
        leader: node.config.name.clone(),
        at: wall_clock(),
        steps: vec![TimedStep {
            name: "seen".to_owned(),
            ms: 0,
        }],
    };
    let change = Change::Failover(Box::new(revoke));
    let command = ordered(&request.by, change).into_command(view.state.level);
    propose(joined, command).await?;
    let text = format!("epoch {epoch} is revoked in favour of {target}");
    progress(sender, text).await;
    let timeout_ms = within_ms(request.timeout_ms);
    follow_change(node, epoch, timeout_ms, &Wanted::This(target), sender).await;
    Ok(())
}

/// Reports progress until an epoch after `from` has opened, the handover is abandoned, or the
/// timeout expires.
async fn follow_change(
    node: &Node,
    from: Epoch,
    timeout_ms: u64,
    wanted: &Wanted,
    sender: &Sender,
) {
    let Ok(joined) = node.require_joined() else {
        return;
    };
    let mut state = joined.raft.state();
    let deadline = clock::now() + Duration::from_millis(timeout_ms);
    let mut told = String::new();
    loop {
        let view = state.borrow_and_update().clone();
        let mut journal = view.state.journal.iter().rev();
        let last = journal.find(|entry| entry.epoch > from);
        if let Some(entry) = last.filter(|entry| entry.opened) {
            return concluded(entry, wanted, sender).await;
        }
        if last.is_none() && view.state.epoch == from && view.state.handover.is_none() {
            let text = "the handover was given up; the primary stays".to_owned();
            return outcome(sender, Kind::Failed, text, None).await;
        }
        let text = last.map_or_else(
            || "checkpoint, then the old primary stops".to_owned(),
            |entry| match &entry.primary {
                Some(primary) => format!("{primary} becomes primary of epoch {}", entry.epoch),
                None => format!("epoch {}: positions are being reported", entry.epoch),
            },
        );
        if text != told {
            progress(sender, text.clone()).await;
            told = text;
        }
        let rest = deadline.since(clock::now());
        if rest.is_zero() {
            let waiting = joined.published.borrow().why.cluster.clone();
            let why = waiting.map_or(told, |(_, text)| text);
            let text = format!("no outcome within {timeout_ms} ms: {why}");
            return outcome(sender, Kind::TimedOut, text, None).await;
        }
        let _ = tokio::time::timeout(rest, state.changed()).await;
    }
}

/// The member that is to be primary.
enum Wanted {
    This(MemberName),
    AnyBut(MemberName),
}

/// Refuses the operation in a standby cluster, or if the primary has changed since the operator
/// checked, so that it cannot hit the next primary. `seen` is the newest epoch in which a primary
/// had served at that time.
fn as_seen(state: &ClusterState, seen: Option<u64>) -> Result<(), NotDone> {
    if let Some(source) = &state.source {
        let text = format!(
            "this cluster follows {} and has no primary: `pgha-ctl promote-cluster` gives it one",
            source.name()
        );
        return Err(Refused::because(RefusalCode::StandbyCluster, text).into());
    }
    let Some((last, seen)) = state.last_primary.as_ref().zip(seen) else {
        return Ok(());
    };
    if last.epoch.0 <= seen {
        return Ok(());
    }
    let text = format!(
        "{} has become primary of epoch {} since you looked: look again, and repeat the order if it is still \
         wanted",
        last.node, last.epoch
    );
    Err(Refused::because(RefusalCode::ChangedMeanwhile, text).into())
}

async fn concluded(entry: &JournalEntry, wanted: &Wanted, sender: &Sender) {
    let primary = entry.primary.clone().unwrap_or_default();
    let wire = Some(explain::entry(entry));
    let timeline = entry.timeline.unwrap_or_default();
    let epoch = entry.epoch;
    let text = format!("{primary} is primary of epoch {epoch}, timeline {timeline}");
    let missed = match wanted {
        Wanted::This(target) => (*target != primary).then(|| format!("{target} could not")),
        Wanted::AnyBut(old) => (*old == primary).then(|| "no other member could".to_owned()),
    };
    match missed {
        Some(who) => {
            let text = format!("{who} take over; {text}");
            outcome(sender, Kind::Failed, text, wire).await;
        }
        None => outcome(sender, Kind::Done, text, wire).await,
    }
}

async fn propose(joined: &Joined, command: Command) -> Result<(), NotDone> {
    match joined.raft.propose(command, PROPOSE_MAX).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(refusal)) => Err(NotDone::Refused(refusal.to_string().into())),
        Err(error @ ProposeError::NotLeader { .. }) => Err(NotDone::Moved(error.to_string())),
        Err(error) if error.is_outcome_unknown() => Err(NotDone::Unknown(error.to_string())),
        Err(error) => Err(NotDone::Refused(error.to_string().into())),
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::state::LastPrimary;
    use tokio::sync::mpsc;

    use super::*;

    /// The operator was asked whether n3 should replace n1, and n2 took over before the answer.
    #[test]
    fn an_order_does_not_hit_a_primary_that_its_author_has_not_seen() {
        let last = LastPrimary {
            epoch: Epoch(3),
            node: "n2".into(),
        };
        let state = ClusterState {
            last_primary: Some(last),
            ..ClusterState::default()
        };
        // Even if n2 has failed since, it may have acknowledged commits.
        let Err(NotDone::Refused(refused)) = as_seen(&state, Some(2)) else {
            panic!("carried out");
        };
        let text = "n2 has become primary of epoch 3";
        assert!(refused.text.contains(text), "{refused:?}");
        for seen in [Some(3), None] {
            assert!(as_seen(&state, seen).is_ok(), "{seen:?}");
        }
    }

    #[tokio::test]
    async fn a_switchover_after_which_the_same_one_is_primary_has_failed() {
        let cause = Cause::Released {
            why: "stopped".to_owned(),
        };
        let entry = JournalEntry {
            primary: Some("n2".into()),
            ..JournalEntry::new(Epoch(4), cause, String::new())
        };
        let this = |name: &str| Wanted::This(name.into());
        let any_but = |name: &str| Wanted::AnyBut(name.into());
        let alone = "no other member could take over; n2 is primary";
        for (wanted, kind, words) in [
            (any_but("n2"), Kind::Failed, alone),
            (any_but("n1"), Kind::Done, "n2 is primary of epoch 4"),
            (
                this("n3"),
                Kind::Failed,
                "n3 could not take over; n2 is primary",
            ),
            (this("n2"), Kind::Done, "n2 is primary of epoch 4"),
        ] {
            let (sender, mut said) = mpsc::channel(1);
            concluded(&entry, &wanted, &sender).await;
            let last = said.recv().await.expect("a word").expect("no failure");
            let outcome = last.outcome.expect("the end");
            assert_eq!(outcome.kind(), kind);
            assert!(outcome.text.starts_with(words), "{}", outcome.text);
        }
    }
}
