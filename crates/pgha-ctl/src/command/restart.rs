//! `pgha-ctl restart`: restarts PostgreSQL on one member, or on all in a rolling restart that keeps
//! replicas working.

use pgha_core::Reason;
use pgha_core::steps::RollingRestart;
use pgha_proto::v1;
use pgha_proto::v1::maintain_request::What;

use super::change::{self, Handover, WAIT_FOR_COMPLETION, print_done, print_dry_run};
use super::follow::{follow_recorded, submitted_only};
use super::operate::{MEMBER_TIMEOUT, data_members, maintain};
use crate::cli::operate::RestartArgs;
use crate::cli::{DryRun, SlotLoss, WaitArgs};
use crate::confirm::Permission;
use crate::credentials::caller_name;
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::{Contact, Session};

pub(crate) async fn run(session: &Session, args: RestartArgs) -> Result {
    let dry = args.dry;
    let permission = Permission::from_flag(args.wait.yes || dry.dry_run)?;
    if args.sidecars {
        return super::restart_sidecars::run(session, permission, dry).await;
    }
    let contact = session.contact().await?;
    let primary = contact.status.primary.clone();
    if let Some(name) = args.name.clone() {
        if args.in_place && primary.as_ref() == Some(&name) {
            if dry.dry_run {
                let text = change::dry_run_handover(session, contact, Handover::Restart).await?;
                return print_dry_run(session, &text);
            }
            permission.obtain(&format!(
                "Restart the primary {name} without a switchover? Writes wait until it is back."
            ))?;
            let restarts = change::hand_over(session, contact, Handover::Restart, &args.wait);
            return change::print(session, restarts.await?);
        }
        permission.obtain(&format!("Restart PostgreSQL on {name}?"))?;
        let result = maintain(session, &name, What::Restart, dry, &args.wait).await?;
        return match (dry.dry_run, args.wait.no_wait) {
            (true, _) => print_dry_run(session, &format!("{name} would be restarted")),
            (false, true) => change::print(session, result),
            (false, false) => print_done(session, format!("{name} was restarted")),
        };
    }
    // An unreachable member shows no pending restart, whether it has one or not.
    let is_unchecked = |member: &&v1::MemberStatus| {
        args.pending && member.reason.as_deref() == Some(Reason::Unreachable.code())
    };
    let unchecked: Vec<_> = data_members(&contact)
        .filter(is_unchecked)
        .map(|member| format!("; {} is unreachable and was not checked", member.name))
        .collect();
    let unchecked = unchecked.concat();
    let outcome = rolling(session, contact, permission, &args, None).await?;
    match (outcome, dry.dry_run) {
        (None, _) => print_done(
            session,
            format!("no member has a pending restart{unchecked}"),
        ),
        (Some(text), true) => print_dry_run(session, &text),
        (Some(_), false) if args.wait.no_wait => change::print(session, submitted_only(session)),
        (Some(text), false) => print_done(session, text + &unchecked),
    }
}

/// Restarts several members, and returns what was done or would be. `None` if no member needs it.
/// In a minor upgrade they must run `version` afterward.
pub(super) async fn rolling(
    session: &Session,
    contact: Contact,
    permission: Permission,
    args: &RestartArgs,
    version: Option<&str>,
) -> Result<Option<String>> {
    let waits = |member: &&v1::MemberStatus| !args.pending || !member.restart_pending.is_empty();

    let names = data_members(&contact).filter(|member| waits(member) && !is_stopped(member));
    let names: Vec<String> = names.map(|member| member.name.clone()).collect();
    if names.is_empty() && !args.pending {
        return Err(CtlError::Refused(
            "every data member is stopped: run `pgha-ctl start --all`".to_owned(),
        ));
    }
    for member in data_members(&contact).filter(is_stopped) {
        note(&format!("skipping {}: it is stopped", member.name));
    }
    if names.is_empty() {
        return Ok(None);
    }
    let (listed, plan) = (names.join(", "), plan(&contact, &names, args.in_place));
    if plan.primary.is_some() && !plan.in_place {
        change::warn_before_handover(&contact, None).await;
    }
    let primary = match &plan.primary {
        None => "",
        Some(_) if plan.lowers_limit => {
            " The primary restarts without a switchover, because replicas cannot run with lower \
             limits than the primary. Writes wait until it is back."
        }
        Some(_) if plan.in_place => {
            " The primary restarts without a switchover; writes wait until it is back."
        }
        Some(_) => " A switchover is performed before the primary restarts.",
    };
    permission.obtain(&format!("Restart {listed}, one at a time?{primary}"))?;
    let request = v1::RollingRestartRequest {
        by: caller_name(),
        members: names,
        in_place: plan.in_place,
        allow_slot_loss: args.slots.allow_slot_loss,
        version: version.map(str::to_owned),
        dry_run: args.dry.dry_run,
    };
    run_on_cluster(session, &contact, request, &args.wait).await?;
    if !args.dry.dry_run {
        return Ok(Some(format!("{listed} restarted")));
    }
    let mut text = format!("{listed} would be restarted one at a time");
    if plan.primary.is_some() {
        text += if plan.lowers_limit {
            "; then "
        } else {
            "; finally "
        };
        text += &change::dry_run_handover(session, contact, handover(&plan, args)).await?;
    }
    Ok(Some(text))
}

fn plan(contact: &Contact, names: &[String], in_place: bool) -> RollingRestart {
    let primary = contact
        .status
        .primary
        .as_ref()
        .filter(|name| names.contains(name));
    let replicas = names.iter().filter(|name| Some(*name) != primary);
    let mut plan = RollingRestart {
        replicas: replicas.map(|name| name.as_str().into()).collect(),
        primary: primary.map(|name| name.as_str().into()),
        in_place: in_place || data_members(contact).count() == 1,
        ..RollingRestart::default()
    };
    for member in data_members(contact) {
        for (parameter, value) in &member.restart_values {
            plan.add_pending(&member.name, parameter, &value.running, &value.configured);
        }
    }
    plan
}

const fn handover(plan: &RollingRestart, args: &RestartArgs) -> Handover {
    match plan.in_place {
        true => Handover::Restart,
        false => Handover::To(None, args.slots),
    }
}

async fn run_on_cluster(
    session: &Session,
    contact: &Contact,
    request: v1::RollingRestartRequest,
    wait: &WaitArgs,
) -> Result {
    let mut client = contact.operate_client().await?;
    session.effects.set_operation(None);
    let title = session
        .send_once(client.rolling_restart(request))
        .await?
        .text;
    if let Some(id) = session.effects.operation().filter(|_| !wait.no_wait) {
        note(&format!("{title} started as operation {id}"));
        follow_recorded(
            &session.with_all_members(contact),
            session.timeout_or(MEMBER_TIMEOUT),
        )
        .await?;
        session.effects.add(&title);
    }
    Ok(())
}

/// A stopped member gets new settings and binaries at its next start.
fn is_stopped(member: &&v1::MemberStatus) -> bool {
    member.reason.as_deref() == Some(Reason::StoppedByOperator.code())
}

/// The arguments of `restart --pending --yes`.
pub(super) const PENDING_ARGS: RestartArgs = RestartArgs {
    name: None,
    rolling: false,
    pending: true,
    sidecars: false,
    in_place: false,
    slots: SlotLoss {
        allow_slot_loss: false,
    },
    wait: WAIT_FOR_COMPLETION,
    dry: DryRun { dry_run: false },
};

/// Restarts the members with a pending restart, as a step of another command.
pub(super) async fn pending(session: &Session) -> Result {
    let contact = session.contact().await?;
    rolling(session, contact, Permission::Given, &PENDING_ARGS, None)
        .await
        .map(drop)
}
