//! A rolling restart that `pgha-ctl` sequences itself, for clusters below feature level 10.

use std::time::Duration;

use pgha_core::operation::Step;
use pgha_core::steps::RollingRestart;
use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1::maintain_request::What;

use super::handover;
use crate::cli::DryRun;
use crate::cli::operate::RestartArgs;
use crate::command::change::{self, WAIT_FOR_COMPLETION};
use crate::command::operate::{MEMBER_TIMEOUT, maintain};
use crate::command::wait;
use crate::error::Result;
use crate::output::note;
use crate::session::Session;

pub(super) async fn run_steps(
    session: &Session,
    plan: &RollingRestart,
    args: &RestartArgs,
) -> Result {
    for name in &plan.replicas {
        maintain(
            session,
            name.as_str(),
            What::Restart,
            DryRun { dry_run: true },
            &WAIT_FOR_COMPLETION,
        )
        .await?;
    }
    if args.dry.dry_run {
        return Ok(());
    }
    let (steps, limit) = (plan.steps(), session.timeout_or(MEMBER_TIMEOUT));
    let epoch = session.contact().await?.status.epoch;
    let last_restart = steps
        .iter()
        .rposition(|step| matches!(step, Step::Restart(..)));
    for (at, step) in steps.iter().enumerate() {
        let wait = if Some(at) == last_restart {
            &args.wait
        } else {
            &WAIT_FOR_COMPLETION
        };
        match step {
            Step::Restart(name, _) if plan.primary.as_ref() == Some(name) => {
                change::hand_over(
                    session,
                    session.contact().await?,
                    handover(plan, args),
                    wait,
                )
                .await?;
                if !plan.in_place && !wait.no_wait {
                    note(&format!("waiting for {name} to start as a replica"));
                    wait_for_replica(session, name.as_str(), limit).await?;
                }
            }
            Step::Restart(name, _) => {
                note(&format!("restarting {name}"));
                maintain(
                    session,
                    name.as_str(),
                    What::Restart,
                    DryRun::default(),
                    wait,
                )
                .await?;
            }
            Step::AwaitReplay(name) => {
                wait_for_replay(session, epoch, &[name.to_string()], limit).await?;
            }
            // Each restart above waits until its member serves.
            _ => {}
        }
    }
    Ok(())
}

/// Waits until this member streams from the primary.
async fn wait_for_replica(session: &Session, name: &str, within: Duration) -> Result {
    let missing = |status: &Status| {
        let streams = status.member(name).is_some_and(Member::is_following);
        (!streams).then(|| format!("{name} is not streaming yet"))
    };
    wait::until(session, within, missing).await.map(drop)
}

/// Waits until these members have replayed what the primary wrote as it began an epoch after
/// `before`.
async fn wait_for_replay(
    session: &Session,
    before: Option<u64>,
    names: &[String],
    within: Duration,
) -> Result {
    let mut begun = None;
    let missing = |status: &Status| {
        if begun.is_none() && status.epoch > before {
            let primary = status.primary.as_ref().and_then(|name| status.member(name));
            begun = primary.and_then(|primary| primary.received_lsn);
        }
        let has_it = |name: &&String| {
            let member = status
                .member(name)
                .filter(|member| member.state == "streaming");
            member.is_some_and(|member| begun.is_some() && member.replayed_lsn >= begun)
        };
        let behind = names.iter().find(|name| !has_it(name))?;
        Some(format!("{behind} has not caught up with the primary yet"))
    };
    wait::until(session, within, missing).await.map(drop)
}
