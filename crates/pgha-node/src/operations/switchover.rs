//! Switchovers and manual failovers.

use std::time::Duration;

use pgha_core::command::Revoke;
use pgha_core::journal::{Cause, TimedStep};
use pgha_core::operation::{Change, Record, Update};
use pgha_core::{ClusterState, MemberName, Mono};
use pgha_guard::clock;
use pgha_proto::v1;
use pgha_proto::v1::outcome::Kind;
use tonic::Status;

use super::follow::follow;
use super::{commit, requested};
use crate::context::{Joined, Node, wall_clock};
use crate::rpc::progress::{ProgressSender, send_accepted, send_outcome};
use crate::rpc::{RefusalCode, Refused};

/// Every member that runs has reported its position within this time.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1200);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs a switchover on the Raft leader. A refusal includes the numbers that caused it.
pub(super) async fn switch_over(
    node: &Node,
    request: v1::SwitchoverRequest,
    limit: Duration,
    sender: &ProgressSender,
) -> Result<(), Status> {
    let joined = node.require_joined()?;
    let arrived = clock::now();
    wait_for_primary_report(joined, arrived).await;
    let state = &joined.raft.state().borrow().clone().state;
    check_seen_epoch(state, request.seen_epoch)?;
    let primary = state.primary().filter(|record| record.opened).ok_or_else(|| {
        let text = "there is no primary to switch over from: wait for one (see `pgha-ctl status`), or request a failover";
        Refused::because(RefusalCode::NoPrimary, text)
    })?;
    let from = &primary.node;
    let target = match request.restart {
        true => Some(from.clone()),
        false => request.to.clone().map(MemberName),
    };
    let record = Record {
        allow_slot_loss: request.allow_slot_loss,
        handover_ms: u64::try_from(limit.as_millis()).ok(),
        parent: request.parent.clone().map(Into::into),
        ..match request.drain {
            true => requested(&request.by).drain(primary, target.clone()),
            false => requested(&request.by).switchover(primary, target.clone()),
        }
    };
    commit::check_conflict(joined, &record).await?;
    // In a restart the primary is its own successor.
    if !request.restart {
        // Replicas report their position only once a second, so one may have caught up already.
        while let Err(refused) = check_successor(joined, state, &request, target.as_ref()) {
            if clock::now() >= arrived + REPORT_TIMEOUT {
                return Err(refused.into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    let to = target
        .as_ref()
        .map_or("the best replica", MemberName::as_str);
    let text = match (request.restart, request.dry_run) {
        (true, true) => format!("{from} would restart in place"),
        (false, true) => format!("would switch over from {from} to {to}"),
        (true, false) => format!("restarting {from} in place"),
        (false, false) => format!("switching over from {from} to {to}"),
    };
    if request.dry_run {
        send_outcome(sender, Kind::Done, text).await;
        return Ok(());
    }
    run(node, record, None, text, limit, sender).await
}

/// Waits until the primary has reported after `since`, so that no replica's lag is underestimated.
async fn wait_for_primary_report(joined: &Joined, since: Mono) {
    let primary = joined
        .raft
        .state()
        .borrow()
        .state
        .primary()
        .map(|it| it.node.clone());
    let is_outdated = |name| {
        joined
            .peers
            .reports()
            .get(name)
            .is_some_and(|it| it.at <= since)
    };
    while primary.as_ref().is_some_and(is_outdated) && clock::now() < since + REPORT_TIMEOUT {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn check_successor(
    joined: &Joined,
    state: &ClusterState,
    request: &v1::SwitchoverRequest,
    target: Option<&MemberName>,
) -> Result<(), Refused> {
    let reported_lsn = joined
        .grants
        .view(state.epoch, state.settings.lease())
        .flush_lsn;
    // The operation waits for the slots. A dry run shows how things stand now.
    let ignores_slots = request.allow_slot_loss || !request.dry_run;
    let reports = joined.latest_reports();
    let view = reports.view(state);
    if !request.dry_run && view.is_loading_slot_copy(target) {
        return Ok(());
    }
    Ok(view.check_successor(target, ignores_slots, reported_lsn)?)
}

/// Runs a manual failover, which revokes the epoch whether or not its holder answers.
pub(super) async fn fail_over(
    node: &Node,
    request: v1::FailoverRequest,
    limit: Duration,
    sender: &ProgressSender,
) -> Result<(), Status> {
    let joined = node.require_joined()?;
    let state = &joined.raft.state().borrow().clone().state;
    check_seen_epoch(state, request.seen_epoch)?;
    let reports = joined.latest_reports();
    let target = MemberName(request.to);
    // The election would refuse this target, but only after revoking the epoch of a possibly
    // healthy primary.
    let view = reports.view(state);
    let report = view.check_target(&target).map_err(Refused::from)?;
    if !request.allow_data_loss {
        view.check_failover_lag(report).map_err(Refused::from)?;
    }
    if let Some(why) = report.promotion_blocker() {
        let text = format!("{target} cannot be promoted because {why}");
        return Err(Refused::because(RefusalCode::NotEligible, text).into());
    }
    let epoch = state.epoch;
    if request.dry_run {
        let text = format!("{target} would become primary, ending epoch {epoch}");
        send_outcome(sender, Kind::Done, text).await;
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
    let record = Record {
        title: format!("failover to {target}"),
        ..commit::record_of(joined, state, &request.by, &change)
    };
    let text = format!("failing over to {target} (epoch {epoch} revoked)");
    run(node, record, Some(change), text, limit, sender).await
}

async fn run(
    node: &Node,
    record: Record,
    change: Option<Change>,
    accepted: String,
    limit: Duration,
    sender: &ProgressSender,
) -> Result<(), Status> {
    let joined = node.require_joined()?;
    let started = commit::propose(joined, Update::start(record.clone(), change)).await;
    started.map_err(|status| commit::name_if_unknown(status, &record))?;
    send_accepted(sender, Some(record.id.to_string()), accepted);
    follow(joined, &record.id, limit, sender).await;
    Ok(())
}

/// Refuses the operation in a standby cluster, or if the primary has changed since the operator
/// checked, so that it cannot hit the next primary. `seen` is the newest epoch in which a primary
/// had served at that time.
fn check_seen_epoch(state: &ClusterState, seen: Option<u64>) -> Result<(), Refused> {
    if let Some(source) = &state.source {
        let text = format!(
            "this cluster is a standby of {} and has no primary: run `pgha-ctl promote-cluster` to promote it",
            source.name()
        );
        return Err(Refused::because(RefusalCode::StandbyCluster, text));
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
    Err(Refused::because(RefusalCode::ChangedMeanwhile, text))
}

#[cfg(test)]
mod tests {
    use pgha_core::Epoch;
    use pgha_core::state::LastPrimary;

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
        let Err(refused) = check_seen_epoch(&state, Some(2)) else {
            panic!("carried out");
        };
        let text = "n2 became primary in the meantime (epoch 3)";
        assert!(refused.text.contains(text), "{refused:?}");
        for seen in [Some(3), None] {
            assert!(check_seen_epoch(&state, seen).is_ok(), "{seen:?}");
        }
    }
}
