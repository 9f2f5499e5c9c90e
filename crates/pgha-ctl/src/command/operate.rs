//! Operations on members and their PostgreSQL, and the notification test.

use std::time::Duration;

use pgha_core::{Level, Reason};
use pgha_proto::json::outcome::Change;
use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1;
use pgha_proto::v1::maintain_request::What;
use pgha_proto::v1::order_request::Change as Wanted;
use serde::Serialize;

use super::change::{Handover, WAIT_FOR_COMPLETION, print, print_done, print_dry_run};
use super::follow::{follow_operation, follow_recorded, submitted_only};
use super::{change, wait};
use crate::cli::operate::{
    DrainArgs, MaintenanceCommand, NamesArgs, OneMember, OneOrAll, PauseArgs, PlanArgs, StopArgs,
};
use crate::cli::{DryRun, SlotLoss, WaitArgs};
use crate::confirm::Permission;
use crate::credentials::caller_name;
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::{Contact, Session};

/// Default timeout for cloning or restarting a replica.
pub(super) const MEMBER_TIMEOUT: Duration = Duration::from_secs(600);
/// Default timeout for a scrub. Terabytes take hours, and the member reports its progress.
const SCRUB_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Submits one change, and returns a description of the result, or of the expected result in a dry
/// run.
pub(crate) async fn submit(session: &Session, change: Wanted, dry: DryRun) -> Result<String> {
    let text = send(session, change, dry).await?;
    if !dry.dry_run {
        session.effects.add(&text);
    }
    Ok(text)
}

async fn send(session: &Session, change: Wanted, dry: DryRun) -> Result<String> {
    let mut client = session.operate_client().await?;
    let request = v1::OrderRequest {
        by: caller_name(),
        change: Some(change),
        dry_run: dry.dry_run,
        ..v1::OrderRequest::default()
    };
    session.effects.set_operation(None);
    Ok(session.send_once(client.order(request)).await?.text)
}

/// Submits one change and prints the result.
pub(crate) async fn submit_and_print(session: &Session, change: Wanted, dry: DryRun) -> Result {
    let text = submit(session, change, dry).await?;
    if dry.dry_run {
        return print_dry_run(session, &text);
    }
    print_done(session, text)
}

pub(crate) async fn pause(session: &Session, args: &PauseArgs) -> Result {
    let now = jiff::Timestamp::now().as_second();
    let until = args
        .span
        .and_then(|span| u64::try_from(now).ok()?.checked_add(span.as_secs()));
    submit_and_print(session, Wanted::Pause(v1::Pause { until }), args.dry).await
}

pub(crate) async fn stop(session: &Session, args: StopArgs) -> Result {
    let members = &args.members;
    let permission = Permission::from_flag(members.yes || members.dry.dry_run)?;
    let what = match members.all {
        true => "every member".to_owned(),
        false => members.names.join(", "),
    };
    permission.obtain(&format!(
        "Stop PostgreSQL on {what}? It stays stopped until `pgha-ctl start`."
    ))?;
    // PostgreSQL does not run during a clone or rewind.
    let has_stopped = |it: &Member| {
        ["cloning", "rewinding"].contains(&it.state.as_str())
            || (it.state == "stopped"
                && it.reason.as_deref() == Some(Reason::StoppedByOperator.code()))
    };
    stop_or_start(session, &args, Wanted::Stop, session.timeout, has_stopped).await
}

pub(crate) async fn start(session: &Session, args: StopArgs) -> Result {
    let is_running = |it: &Member| it.replayed_lsn.is_some() && it.role != "none";
    stop_or_start(
        session,
        &args,
        Wanted::Start,
        session.timeout_or(MEMBER_TIMEOUT),
        is_running,
    )
    .await
}

/// Waits for the effect. `has_obeyed` judges it from the status if the cluster records no outcome.
async fn stop_or_start(
    session: &Session,
    args: &StopArgs,
    change: fn(v1::Names) -> Wanted,
    limit: Duration,
    has_obeyed: fn(&Member) -> bool,
) -> Result {
    let NamesArgs {
        names, all, dry, ..
    } = &args.members;
    let text = send(
        session,
        change(v1::Names {
            names: names.clone(),
        }),
        *dry,
    )
    .await?;
    if dry.dry_run {
        return print_dry_run(session, &text);
    }
    if args.no_wait {
        return print(session, submitted_only(session));
    }
    if let Some(done) = follow_recorded(session, limit).await? {
        if matches!(change(v1::Names::default()), Wanted::Stop(_)) {
            session.effects.add(&done.text);
            let operation = session.effects.operation();
            let archived = await_last_wal(session, |name| *all || names.contains(name)).await;
            session.effects.set_operation(operation);
            archived?;
        }
        return print(session, done);
    }
    session.effects.add(&text);
    let is_target = |it: &&Member| it.kind == "data" && (*all || names.contains(&it.name));
    let is_unreachable = |it: &&Member| it.state == "unreachable";
    let missing = |status: &Status| {
        let late = status
            .members
            .iter()
            .filter(is_target)
            .find(|it| !has_obeyed(it) && !is_unreachable(it))?;
        Some(format!(
            "PostgreSQL on {} is still {}",
            late.name, late.state
        ))
    };
    let status = wait::until(session, session.timeout, missing).await?;
    match status.members.iter().filter(is_target).find(is_unreachable) {
        Some(Member { name, .. }) => Err(CtlError::FailedWithReason {
            reason: "unreachable".to_owned(),
            text: format!("{name} is unreachable, and obeys only when it reconnects"),
        }),
        None => print_done(session, text),
    }
}

/// Waits until the stopped members have archived the WAL that they wrote as the primary.
async fn await_last_wal(session: &Session, is_stopped: impl Fn(&String) -> bool) -> Result {
    let contact = session.contact().await?;
    if contact.status.feature_level < Some(Level::V0_7.0) {
        return Ok(());
    }
    for name in data_names(&contact).into_iter().filter(is_stopped) {
        let request = v1::MaintainRequest {
            name,
            what: What::ArchiveWal.into(),
            ..v1::MaintainRequest::default()
        };
        let (mut client, within) = (
            session.operate_client().await?,
            session.timeout_or(MEMBER_TIMEOUT),
        );
        follow_operation(
            session,
            &WAIT_FOR_COMPLETION,
            within,
            client.maintain(request),
        )
        .await?;
    }
    Ok(())
}

/// Excludes the member from reads and elections.
pub(crate) async fn drain(session: &Session, args: DrainArgs) -> Result {
    let contact = session.contact().await?;
    if contact.status.primary.as_ref() == Some(&args.name) {
        change::warn_before_handover(&contact, None).await;
        Permission::unless_unattended(args.yes || args.dry.dry_run).obtain(&format!(
            "{} is the primary. Switch over to the best replica, then drain it?",
            args.name
        ))?;
        if !args.dry.dry_run {
            let drained = change::hand_over(
                session,
                contact,
                Handover::Drain(args.slots),
                &WAIT_FOR_COMPLETION,
            );
            return print(session, drained.await?);
        }
    }
    submit_after_switchover(
        session,
        contact,
        args.name,
        Wanted::Drain,
        "would be drained",
        args.slots,
        args.dry,
    )
    .await
}

/// Submits a change that is refused for a primary, switching over first if the member is primary.
pub(super) async fn submit_after_switchover(
    session: &Session,
    contact: Contact,
    name: String,
    change: fn(String) -> Wanted,
    becomes: &str,
    slots: SlotLoss,
    dry: DryRun,
) -> Result {
    if contact.status.primary.as_ref() == Some(&name) {
        if dry.dry_run {
            let moves =
                change::dry_run_handover(session, contact, Handover::To(None, slots)).await?;
            return print_dry_run(session, &format!("{moves}, then {name} {becomes}"));
        }
        change::hand_over(
            session,
            contact,
            Handover::To(None, slots),
            &WAIT_FOR_COMPLETION,
        )
        .await?;
    }
    submit_and_print(session, change(name), dry).await
}

pub(crate) async fn schedule_switchover(
    session: &Session,
    to: Option<String>,
    plan: &PlanArgs,
    dry: DryRun,
) -> Result {
    if plan.at.is_some() {
        change::warn_before_handover(&session.contact().await?, to.as_deref()).await;
    }
    let change = match plan.at {
        Some(at) => Wanted::Schedule(v1::Schedule {
            at: u64::try_from(at.as_second()).unwrap_or_default(),
            to,
        }),
        None => Wanted::Unschedule(v1::Nothing {}),
    };
    submit_and_print(session, change, dry).await
}

/// Runs a maintenance operation on the members, one after the other.
pub(crate) async fn run_maintenance(session: &Session, command: MaintenanceCommand) -> Result {
    let (what, OneOrAll { name, wait }) = command.into_parts();
    let contact = session.contact().await?;
    let mut names = name.map_or_else(|| data_names(&contact), |name| vec![name]);
    if what == What::Checkpoint {
        // The primary goes first: a replica can only flush up to the primary's last checkpoint.
        let primary = contact.status.primary;
        names.retain(|name| Some(name) != primary.as_ref());
        names.splice(..0, primary);
    }
    let (mut messages, mut failed) = (Vec::new(), None);
    for name in &names {
        session.effects.set_operation(None);
        match maintain(session, name, what, DryRun::default(), &wait).await {
            Ok(done) => messages.push(done.text),
            Err(error) if matches!(&error, CtlError::FailedWithReason { reason, .. } if reason == "canceled") =>
            {
                return Err(error);
            }
            // Continue with the other members.
            Err(error) => {
                let before = failed.replace((error, session.effects.operation()));
                before
                    .iter()
                    .for_each(|(error, _)| note(&format!("pgha-ctl: {error}")));
            }
        }
    }
    match failed {
        Some((error, operation)) => {
            session.effects.set_operation(operation);
            Err(error)
        }
        None if wait.no_wait => print(session, submitted_only(session)),
        None => print_done(session, messages.join("; ")),
    }
}

pub(crate) async fn reinit(session: &Session, args: OneMember, in_place: bool) -> Result {
    let (name, dry) = (&args.name, args.dry);
    let permission = Permission::from_flag(args.wait.yes || dry.dry_run)?;
    let (what, question) = match in_place {
        true => (
            What::ReinitInPlace,
            "in place? Its current data will be overwritten and cannot be recovered",
        ),
        false => (
            What::Reinit,
            "from another member or a backup? Its current data will be replaced",
        ),
    };
    permission.obtain(&format!("Re-clone {name} {question}."))?;
    let result = maintain(session, name, what, dry, &args.wait).await?;
    if dry.dry_run {
        return print_dry_run(session, &format!("{name} would be re-cloned"));
    }
    print(session, result)
}

pub(crate) async fn accept_collation(session: &Session, args: OneMember) -> Result {
    let (name, dry) = (&args.name, args.dry);
    let permission = Permission::from_flag(args.wait.yes || dry.dry_run)?;
    permission.obtain(&format!(
        "Allow {name} to become primary despite the collation mismatch? Until its indexes are \
         rebuilt, queries can miss rows and unique indexes can accept duplicates."
    ))?;
    let result = maintain(session, name, What::AcceptSorting, dry, &args.wait).await?;
    if dry.dry_run {
        return print_dry_run(
            session,
            &format!("{name} would be allowed to become primary"),
        );
    }
    print(session, result)
}

/// Runs a maintenance operation on one member, and follows it to completion.
pub(super) async fn maintain(
    session: &Session,
    name: &str,
    what: What,
    dry: DryRun,
    wait: &WaitArgs,
) -> Result<Change> {
    let within = match what {
        // The duration of a clone depends on the amount of data.
        What::Reinit | What::ReinitInPlace => session.timeout,
        What::Verify => session.timeout_or(SCRUB_TIMEOUT),
        _ => session.timeout_or(MEMBER_TIMEOUT),
    };
    let request = v1::MaintainRequest {
        name: name.to_owned(),
        what: what.into(),
        timeout_ms: change::millis(within),
        dry_run: dry.dry_run,
        by: caller_name(),
        ..v1::MaintainRequest::default()
    };
    let mut client = session.operate_client().await?;
    let done = follow_operation(session, wait, within, client.maintain(request)).await?;
    if !dry.dry_run {
        session.effects.add(&done.text);
    }
    Ok(done)
}

pub(super) fn data_members(contact: &Contact) -> impl Iterator<Item = &v1::MemberStatus> {
    let members = contact.status.members.iter();
    members.filter(|member| member.kind == "data")
}

pub(super) fn data_names(contact: &Contact) -> Vec<String> {
    let members = data_members(contact);
    members.map(|member| member.name.clone()).collect()
}

#[derive(Serialize)]
struct NotifyResult {
    target: String,
    member: String,
    error: Option<String>,
}

pub(crate) async fn test_notify(session: &Session) -> Result {
    let mut client = session.operate_client().await?;
    let request = v1::TestNotifyRequest { passed_on_by: None };
    let reply = session.send_once(client.test_notify(request)).await?;
    let sent = reply.results.into_iter().map(|result| NotifyResult {
        target: result.target,
        member: reply.member.clone(),
        error: result.error,
    });
    let sent: Vec<NotifyResult> = sent.collect();
    if sent.is_empty() {
        return Err(CtlError::Refused(format!(
            "{} has no notification targets: set notify_file in the configuration of every member",
            reply.member
        )));
    }
    session.print(&sent, |sent| text(sent))?;
    let failed = sent.iter().filter(|sent| sent.error.is_some()).count();
    if failed > 0 {
        let text = format!(
            "could not send the test message to {failed} of {} targets",
            sent.len()
        );
        return Err(CtlError::Refused(text));
    }
    Ok(())
}

fn text(sent: &[NotifyResult]) -> String {
    let line = |sent: &NotifyResult| match &sent.error {
        None => format!("{}: test message sent from {}\n", sent.target, sent.member),
        Some(error) => format!(
            "{}: could not send the test message: {error}\n",
            sent.target
        ),
    };
    sent.iter().map(line).collect()
}
