//! Operations on members and their PostgreSQL, and the notification test.

use std::time::Duration;

use pgha_proto::json::outcome::Change;
use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1;
use pgha_proto::v1::maintain_request::What;
use pgha_proto::v1::order_request::Change as Wanted;
use serde::Serialize;

use super::change::{Handover, WAIT_FOR_COMPLETION, print, print_done, print_dry_run};
use super::{change, wait};
use crate::cli::operate::{
    MaintenanceCommand, NameArgs, OneMember, OneOrAll, PauseArgs, PlanArgs, StopArgs,
};
use crate::cli::{DryRun, WaitArgs};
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
    let mut client = session.operate_client().await?;
    let request = v1::OrderRequest {
        by: caller_name(),
        change: Some(change),
        dry_run: dry.dry_run,
        ..v1::OrderRequest::default()
    };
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
    let (no_wait, args) = (args.no_wait, args.members);
    let permission = Permission::from_flag(args.yes || args.dry.dry_run)?;
    let what = match args.all {
        true => "every member".to_owned(),
        false => args.names.join(", "),
    };
    permission.obtain(&format!(
        "Stop PostgreSQL on {what}? It stays stopped until `pgha-ctl start`."
    ))?;
    let names = args.names.clone();
    let text = submit(session, Wanted::Stop(v1::Names { names }), args.dry).await?;
    if args.dry.dry_run {
        return print_dry_run(session, &text);
    }
    if no_wait {
        return print(session, change::submitted_only());
    }
    // Wait for the stop, because operators may move or delete the data next.
    let is_target = |it: &&Member| it.kind == "data" && (args.all || args.names.contains(&it.name));
    let missing = |status: &Status| {
        let runs = status
            .members
            .iter()
            .filter(is_target)
            .find(|it| may_be_running(it))?;
        Some(format!(
            "PostgreSQL on {} is still {}",
            runs.name, runs.state
        ))
    };
    let status = wait::until(session, session.timeout, missing).await?;
    for Member { name, state, .. } in status.members.iter().filter(is_target) {
        if state == "unreachable" {
            note(&format!(
                "{name} is unreachable: PostgreSQL may keep running there until it reconnects"
            ));
        }
    }
    print_done(session, text)
}

/// Returns true if a reachable member has yet to stop PostgreSQL. It does not run during a clone or
/// rewind.
fn may_be_running(member: &Member) -> bool {
    !["stopped", "unreachable", "cloning", "rewinding"].contains(&member.state.as_str())
}

/// Excludes the member from reads and elections.
pub(crate) async fn drain(session: &Session, args: NameArgs) -> Result {
    let contact = session.contact().await?;
    change::require_operations(&contact, "`drain`")?;
    if contact.status.primary.as_ref() == Some(&args.name) {
        change::warn_before_handover(&contact, None).await;
    }
    submit_after_switchover(
        session,
        contact,
        args.name,
        Wanted::Drain,
        "would be drained",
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
    dry: DryRun,
) -> Result {
    if contact.status.primary.as_ref() == Some(&name) {
        if dry.dry_run {
            let moves = change::dry_run_handover(session, contact, Handover::To(None)).await?;
            return print_dry_run(session, &format!("{moves}, then {name} {becomes}"));
        }
        change::hand_over(session, contact, Handover::To(None), &WAIT_FOR_COMPLETION).await?;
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
        match maintain(session, name, what, DryRun::default(), &wait).await {
            Ok(done) => messages.push(done.text),
            // Continue with the other members.
            Err(error) => {
                let before = failed.replace(error);
                before
                    .iter()
                    .for_each(|error| note(&format!("pgha-ctl: {error}")));
            }
        }
    }
    match failed {
        Some(error) => Err(error),
        None if wait.no_wait => print(session, change::submitted_only()),
        None => print_done(session, messages.join("; ")),
    }
}

pub(crate) async fn reinit(session: &Session, args: OneMember) -> Result {
    let (name, dry) = (&args.name, args.dry);
    let permission = Permission::from_flag(args.wait.yes || dry.dry_run)?;
    permission.obtain(&format!(
        "Re-clone {name} from another member? Its current data will be replaced."
    ))?;
    let result = maintain(session, name, What::Reinit, dry, &args.wait).await?;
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
        What::Reinit => session.timeout,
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
    change::follow_operation(wait, within, client.maintain(request)).await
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
