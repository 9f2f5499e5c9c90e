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

use super::summary::{Summary, wait_for_downtime};
use super::target::Targets;
use super::{explain, new_operation, timeout_or_default_ms};
use crate::context::{Joined, Node, PROPOSE_TIMEOUT, wall_clock};
use crate::rpc::progress::{ProgressSender, send_outcome, send_progress};
use crate::rpc::{RefusalCode, Refused};

const HANDOVER_MAX_MS: u64 = 30_000;

/// Why a change of primary was not carried out, in one line.
pub(super) enum ChangeError {
    /// This member is no longer the Raft leader and wrote nothing, so another member has to run the
    /// operation.
    LeaderChanged(String),
    /// The operation will not be carried out.
    Refused(Refused),
    /// The operation may still be carried out.
    Unknown(String),
}

impl From<Refused> for ChangeError {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl From<Status> for ChangeError {
    fn from(status: Status) -> Self {
        Self::Refused(status.message().into())
    }
}

/// Runs a switchover. A refusal includes the numbers that caused it.
pub(super) async fn switch_over(
    node: &Node,
    request: v1::SwitchoverRequest,
    sender: &ProgressSender,
) -> Result<(), ChangeError> {
    let joined = node.require_joined()?;
    // The primary reports its position with each renewal. Wait for one sent after the request
    // arrived before checking any replica's lag.
    let lease = joined.raft.state().borrow().state.settings.lease();
    tokio::time::sleep(lease.renew_interval() * 3).await;
    let view = joined.raft.state().borrow().clone();
    check_seen_epoch(&view.state, request.seen_epoch)?;
    let record = view.state.primary().filter(|record| record.opened);
    let record = record.ok_or_else(|| {
        let text = "there is no primary to switch over from: wait for one (see `pgha-ctl status`), or request a failover";
        Refused::because(RefusalCode::NoPrimary, text)
    })?;
    let reports = joined.latest_reports();
    let timing = view.state.settings.lease();
    let reported_lsn = joined.grants.view(record.epoch, timing).flush_lsn;
    let target = match request.restart {
        true => Some(record.node.clone()),
        false => request.to.map(MemberName),
    };
    let targets = Targets {
        state: &view.state,
        reports: &reports,
        primary: Some(&record.node),
    };
    if let Some(upgrade) = view
        .state
        .upgrade
        .as_ref()
        .filter(|it| it.has_shadows() && !request.restart)
    {
        let text = format!(
            "a major upgrade is in progress, and PostgreSQL {} can replicate only from {}: run \
             `pgha-ctl upgrade postgres accept` or `cancel` first",
            upgrade.other, record.node
        );
        return Err(Refused::from(text).into());
    }
    match &target {
        // The primary is its own successor. Older releases would wait for a replica of that name.
        Some(_) if request.restart && view.state.level >= Level::SECOND => {}
        Some(target) => targets.check_ready(target, reported_lsn)?,
        None => targets.check_any_ready(reported_lsn)?,
    }
    let timeout_ms = timeout_or_default_ms(request.timeout_ms);
    let change = Change::Switchover {
        epoch: record.epoch,
        to: target.clone(),
        deadline_ms: timeout_ms.min(HANDOVER_MAX_MS),
    };
    let command = new_operation(&request.by, change).into_command(view.state.level);
    let to = target.as_ref();
    let to = to.map_or_else(|| "the best replica".to_owned(), ToString::to_string);
    if request.dry_run {
        let text = match request.restart {
            true => format!("{} would restart in place", record.node),
            false => format!("would switch over from {} to {to}", record.node),
        };
        send_outcome(sender, Kind::Done, text, None).await;
        return Ok(());
    }
    propose(joined, command).await?;
    if !request.restart {
        send_progress(
            sender,
            format!("switching over from {} to {to}", record.node),
        )
        .await;
    }
    let wanted = target.map_or_else(
        || ExpectedPrimary::AnyBut(record.node.clone()),
        ExpectedPrimary::Exactly,
    );
    follow_change(node, record.epoch, timeout_ms, &wanted, sender).await;
    Ok(())
}

/// Runs a manual failover, which revokes the epoch whether or not its holder answers.
pub(super) async fn fail_over(
    node: &Node,
    request: v1::FailoverRequest,
    sender: &ProgressSender,
) -> Result<(), ChangeError> {
    let joined = node.require_joined()?;
    let view = joined.raft.state().borrow().clone();
    check_seen_epoch(&view.state, request.seen_epoch)?;
    let reports = joined.latest_reports();
    let target = MemberName(request.to);
    let record = view.state.primary().map(|record| record.node.clone());
    // This operation also restarts a primary whose PostgreSQL exited while the cluster is paused.
    let serving = match view.state.paused {
        true => reports.primary(&view),
        false => record,
    };
    let targets = Targets {
        state: &view.state,
        reports: &reports,
        primary: serving.as_ref(),
    };
    // The election would refuse this target, but only after revoking the epoch of a possibly
    // healthy primary.
    if let Some(why) = targets.check_reachable(&target)?.promotion_blocker() {
        let text = format!("{target} cannot be promoted because {why}");
        return Err(Refused::because(RefusalCode::NotEligible, text).into());
    }
    let epoch = view.state.epoch;
    if request.dry_run {
        let text = format!("{target} would become primary, ending epoch {epoch}");
        send_outcome(sender, Kind::Done, text, None).await;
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
    let command = new_operation(&request.by, change).into_command(view.state.level);
    propose(joined, command).await?;
    let text = format!("failing over to {target} (epoch {epoch} revoked)");
    send_progress(sender, text).await;
    let timeout_ms = timeout_or_default_ms(request.timeout_ms);
    follow_change(
        node,
        epoch,
        timeout_ms,
        &ExpectedPrimary::Exactly(target),
        sender,
    )
    .await;
    Ok(())
}

/// Reports progress until an epoch after `from` has opened, the handover is abandoned, or the
/// timeout expires.
async fn follow_change(
    node: &Node,
    from: Epoch,
    timeout_ms: u64,
    wanted: &ExpectedPrimary,
    sender: &ProgressSender,
) {
    let Ok(joined) = node.require_joined() else {
        return;
    };
    let mut state = joined.raft.state();
    let deadline = clock::now() + Duration::from_millis(timeout_ms);
    let mut last_progress = String::new();
    loop {
        let view = state.borrow_and_update().clone();
        let mut journal = view.state.journal.iter().rev();
        let last = journal.find(|entry| entry.epoch > from);
        if let Some(entry) = last.filter(|entry| entry.opened) {
            let measured = wait_for_downtime(&mut state).await;
            let journal = &measured.state.journal;
            let entry = journal
                .iter()
                .rfind(|it| it.epoch == entry.epoch)
                .unwrap_or(entry);
            return send_change_outcome(journal, entry, wanted, sender).await;
        }
        if last.is_none() && view.state.epoch == from && view.state.handover.is_none() {
            let text = "the switchover was aborted; the primary is unchanged".to_owned();
            return send_outcome(sender, Kind::Failed, text, None).await;
        }
        let text = last.map_or_else(
            || "running a checkpoint, then stopping the old primary".to_owned(),
            |entry| match &entry.primary {
                Some(primary) => format!("{primary} is becoming primary (epoch {})", entry.epoch),
                None => format!(
                    "collecting WAL positions from the members (epoch {})",
                    entry.epoch
                ),
            },
        );
        if text != last_progress {
            send_progress(sender, text.clone()).await;
            last_progress = text;
        }
        let rest = deadline.since(clock::now());
        if rest.is_zero() {
            let waiting = joined.published.borrow().why.cluster.clone();
            let why = waiting.map_or(last_progress, |(_, text)| text);
            let text = format!("timed out after {timeout_ms} ms waiting for the result: {why}");
            return send_outcome(sender, Kind::TimedOut, text, None).await;
        }
        let _ = tokio::time::timeout(rest, state.changed()).await;
    }
}

/// The member that is to be primary.
enum ExpectedPrimary {
    Exactly(MemberName),
    AnyBut(MemberName),
}

/// Refuses the operation in a standby cluster, or if the primary has changed since the operator
/// checked, so that it cannot hit the next primary. `seen` is the newest epoch in which a primary
/// had served at that time.
fn check_seen_epoch(state: &ClusterState, seen: Option<u64>) -> Result<(), ChangeError> {
    if let Some(source) = &state.source {
        let text = format!(
            "this cluster is a standby of {} and has no primary: run `pgha-ctl promote-cluster` to promote it",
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
        "{} became primary in the meantime (epoch {}): check `pgha-ctl status`, and repeat the \
         command if it is still needed",
        last.node, last.epoch
    );
    Err(Refused::because(RefusalCode::ChangedMeanwhile, text).into())
}

async fn send_change_outcome(
    journal: &[JournalEntry],
    entry: &JournalEntry,
    wanted: &ExpectedPrimary,
    sender: &ProgressSender,
) {
    let primary = entry.primary.clone().unwrap_or_default();
    let summary = Summary::new(journal, entry);
    let wire = Some(explain::entry(entry, &summary));
    let downtime = summary
        .downtime()
        .map_or_else(String::new, |it| format!("; downtime: {it}"));
    let timeline = entry.timeline.unwrap_or_default();
    let epoch = entry.epoch;
    let text = format!("{primary} is primary (epoch {epoch}, timeline {timeline}){downtime}");
    let missed = match wanted {
        ExpectedPrimary::Exactly(target) => {
            (*target != primary).then(|| format!("{target} could not"))
        }
        ExpectedPrimary::AnyBut(old) => {
            (*old == primary).then(|| "no other member could".to_owned())
        }
    };
    match missed {
        Some(who) => {
            let text = format!("{who} become primary; {text}");
            send_outcome(sender, Kind::Failed, text, wire).await;
        }
        None => send_outcome(sender, Kind::Done, text, wire).await,
    }
}

async fn propose(joined: &Joined, command: Command) -> Result<(), ChangeError> {
    match joined.raft.propose(command, PROPOSE_TIMEOUT).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(refusal)) => Err(ChangeError::Refused(refusal.to_string().into())),
        Err(error @ ProposeError::NotLeader { .. }) => {
            Err(ChangeError::LeaderChanged(error.to_string()))
        }
        Err(error) if error.is_outcome_unknown() => Err(ChangeError::Unknown(error.to_string())),
        Err(error) => Err(ChangeError::Refused(error.to_string().into())),
    }
}

#[cfg(test)]
mod tests {
    use pgha_core::state::LastPrimary;
    use tokio::sync::mpsc;

    use super::*;

    /// The operator was asked whether n3 should replace n1, and n2 took over before the answer.
    #[test]
    fn an_operation_is_refused_if_the_primary_changed_since_the_operator_checked() {
        let last = LastPrimary {
            epoch: Epoch(3),
            node: "n2".into(),
        };
        let state = ClusterState {
            last_primary: Some(last),
            ..ClusterState::default()
        };
        // Even if n2 has failed since, it may have acknowledged commits.
        let Err(ChangeError::Refused(refused)) = check_seen_epoch(&state, Some(2)) else {
            panic!("carried out");
        };
        let text = "n2 became primary in the meantime (epoch 3)";
        assert!(refused.text.contains(text), "{refused:?}");
        for seen in [Some(3), None] {
            assert!(check_seen_epoch(&state, seen).is_ok(), "{seen:?}");
        }
    }

    #[tokio::test]
    async fn a_switchover_that_keeps_the_same_primary_has_failed() {
        let cause = Cause::Released {
            why: "stopped".to_owned(),
        };
        let entry = JournalEntry {
            primary: Some("n2".into()),
            ..JournalEntry::new(Epoch(4), cause, String::new())
        };
        let this = |name: &str| ExpectedPrimary::Exactly(name.into());
        let any_but = |name: &str| ExpectedPrimary::AnyBut(name.into());
        let alone = "no other member could become primary; n2 is primary";
        for (wanted, kind, words) in [
            (any_but("n2"), Kind::Failed, alone),
            (any_but("n1"), Kind::Done, "n2 is primary (epoch 4"),
            (
                this("n3"),
                Kind::Failed,
                "n3 could not become primary; n2 is primary",
            ),
            (this("n2"), Kind::Done, "n2 is primary (epoch 4"),
        ] {
            let (sender, mut receiver) = mpsc::channel(1);
            send_change_outcome(&[], &entry, &wanted, &sender).await;
            let last = receiver.recv().await.expect("a word").expect("no failure");
            let outcome = last.outcome.expect("the end");
            assert_eq!(outcome.kind(), kind);
            assert!(outcome.text.starts_with(words), "{}", outcome.text);
        }
    }
}
