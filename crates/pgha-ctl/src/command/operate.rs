//! Operations on members and their PostgreSQL, and the notification test.

use std::time::Duration;

use pgha_proto::json::outcome::Change;
use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1;
use pgha_proto::v1::maintain_request::What;
use pgha_proto::v1::order_request::Change as Wanted;
use serde::Serialize;

use super::change::{Handover, TO_THE_END, done, possible, print};
use super::{change, wait};
use crate::cli::operate::{
    NameArgs, OneMember, OneOrAll, PauseArgs, PlanArgs, StopArgs, WorkCommand,
};
use crate::cli::{DryRun, WaitArgs};
use crate::confirm::Permission;
use crate::credentials::by;
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::{Contact, Session};

/// Default timeout for cloning or restarting a replica.
pub(super) const ONE_MEMBER: Duration = Duration::from_secs(600);
/// Default timeout for a scrub. Terabytes take hours, and the member reports its progress.
const ALL_PAGES: Duration = Duration::from_secs(24 * 3600);

/// Submits one change, and returns a description of the result, or of the expected result in a dry
/// run.
pub(crate) async fn order(session: &Session, change: Wanted, dry: DryRun) -> Result<String> {
    let mut client = session.operate().await?;
    let request = v1::OrderRequest {
        by: by(),
        change: Some(change),
        dry_run: dry.dry_run,
        ..v1::OrderRequest::default()
    };
    Ok(session.answer(client.order(request)).await?.text)
}

/// Submits one change and prints the result.
pub(crate) async fn order_and_print(session: &Session, change: Wanted, dry: DryRun) -> Result {
    let text = order(session, change, dry).await?;
    if dry.dry_run {
        return possible(session, &text);
    }
    done(session, text)
}

pub(crate) async fn pause(session: &Session, args: &PauseArgs) -> Result {
    let now = jiff::Timestamp::now().as_second();
    let until = args
        .span
        .and_then(|span| u64::try_from(now).ok()?.checked_add(span.as_secs()));
    order_and_print(session, Wanted::Pause(v1::Pause { until }), args.dry).await
}

pub(crate) async fn stop(session: &Session, args: StopArgs) -> Result {
    let (no_wait, args) = (args.no_wait, args.members);
    let permission = Permission::from_flag(args.yes || args.dry.dry_run)?;
    let what = match args.all {
        true => "every member".to_owned(),
        false => args.names.join(", "),
    };
    permission.obtain(&format!(
        "Stop PostgreSQL of {what}, until `pgha-ctl start`?"
    ))?;
    let names = args.names.clone();
    let text = order(session, Wanted::Stop(v1::Names { names }), args.dry).await?;
    if args.dry.dry_run {
        return possible(session, &text);
    }
    if no_wait {
        return print(session, change::submitted_only());
    }
    // Wait for the stop, because operators may move or delete the data next.
    let is_meant = |it: &&Member| it.kind == "data" && (args.all || args.names.contains(&it.name));
    let missing = |status: &Status| {
        let runs = status
            .members
            .iter()
            .filter(is_meant)
            .find(|it| may_run(it))?;
        Some(format!(
            "PostgreSQL of {} is still {}",
            runs.name, runs.state
        ))
    };
    let status = wait::until(session, session.timeout, missing).await?;
    for Member { name, state, .. } in status.members.iter().filter(is_meant) {
        if state == "unreachable" {
            note(&format!(
                "{name} does not answer: its PostgreSQL may run until it does"
            ));
        }
    }
    done(session, text)
}

/// Returns true if a reachable member has yet to stop PostgreSQL. It does not run during a clone or
/// rewind.
fn may_run(member: &Member) -> bool {
    !["stopped", "unreachable", "cloning", "rewinding"].contains(&member.state.as_str())
}

/// Excludes the member from reads and elections.
pub(crate) async fn drain(session: &Session, args: NameArgs) -> Result {
    let contact = session.contact().await?;
    change::knows_orders(&contact, "`drain`")?;
    if contact.status.primary.as_ref() == Some(&args.name) {
        change::warn_before_handover(&contact, None).await;
    }
    without_primary(
        session,
        contact,
        args.name,
        Wanted::Drain,
        "is drained",
        args.dry,
    )
    .await
}

/// Submits a change that is refused for a primary, switching over first if the member is primary.
pub(super) async fn without_primary(
    session: &Session,
    contact: Contact,
    name: String,
    change: fn(String) -> Wanted,
    becomes: &str,
    dry: DryRun,
) -> Result {
    if contact.status.primary.as_ref() == Some(&name) {
        if dry.dry_run {
            let moves = change::would(session, contact, Handover::To(None)).await?;
            return possible(session, &format!("{moves}, then {name} {becomes}"));
        }
        change::hand_over(session, contact, Handover::To(None), &TO_THE_END).await?;
    }
    order_and_print(session, change(name), dry).await
}

pub(crate) async fn plan(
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
    order_and_print(session, change, dry).await
}

/// Runs a maintenance operation on the members, one after the other.
pub(crate) async fn work(session: &Session, command: WorkCommand) -> Result {
    let (what, OneOrAll { name, wait }) = command.order();
    let contact = session.contact().await?;
    let mut names = name.map_or_else(|| data_names(&contact), |name| vec![name]);
    if what == What::Checkpoint {
        // The primary goes first: a replica can only flush up to the primary's last checkpoint.
        let primary = contact.status.primary;
        names.retain(|name| Some(name) != primary.as_ref());
        names.splice(..0, primary);
    }
    let (mut told, mut failed) = (Vec::new(), None);
    for name in &names {
        match maintain(session, name, what, DryRun::default(), &wait).await {
            Ok(done) => told.push(done.text),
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
        None => done(session, told.join("; ")),
    }
}

pub(crate) async fn reinit(session: &Session, args: OneMember) -> Result {
    let (name, dry) = (&args.name, args.dry);
    let permission = Permission::from_flag(args.wait.yes || dry.dry_run)?;
    permission.obtain(&format!(
        "Replace the data of {name} by a copy of another member's?"
    ))?;
    let ended = maintain(session, name, What::Reinit, dry, &args.wait).await?;
    if dry.dry_run {
        return possible(
            session,
            &format!("the data of {name} is replaced by a copy"),
        );
    }
    print(session, ended)
}

pub(crate) async fn accept_sorting(session: &Session, args: OneMember) -> Result {
    let (name, dry) = (&args.name, args.dry);
    let permission = Permission::from_flag(args.wait.yes || dry.dry_run)?;
    permission.obtain(&format!(
        "Let {name} become primary? Until its indexes are rebuilt they miss rows, and unique ones take duplicates."
    ))?;
    let ended = maintain(session, name, What::AcceptSorting, dry, &args.wait).await?;
    if dry.dry_run {
        return possible(session, &format!("{name} may become primary"));
    }
    print(session, ended)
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
        What::Verify => session.timeout_or(ALL_PAGES),
        _ => session.timeout_or(ONE_MEMBER),
    };
    let request = v1::MaintainRequest {
        name: name.to_owned(),
        what: what.into(),
        timeout_ms: change::millis(within),
        dry_run: dry.dry_run,
        by: by(),
        ..v1::MaintainRequest::default()
    };
    let mut client = session.operate().await?;
    change::watch(wait, within, client.maintain(request)).await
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
struct Sent {
    target: String,
    member: String,
    error: Option<String>,
}

pub(crate) async fn test_notify(session: &Session) -> Result {
    let mut client = session.operate().await?;
    let request = v1::TestNotifyRequest { passed_on_by: None };
    let reply = session.answer(client.test_notify(request)).await?;
    let sent = reply.results.into_iter().map(|result| Sent {
        target: result.target,
        member: reply.member.clone(),
        error: result.error,
    });
    let sent: Vec<Sent> = sent.collect();
    if sent.is_empty() {
        return Err(CtlError::Refused(format!(
            "{} has no targets: name a file by notify_file in the configuration of every member",
            reply.member
        )));
    }
    session.print(&sent, |sent| text(sent))?;
    let failed = sent.iter().filter(|sent| sent.error.is_some()).count();
    if failed > 0 {
        let text = format!("{failed} of {} targets got no message", sent.len());
        return Err(CtlError::Refused(text));
    }
    Ok(())
}

fn text(sent: &[Sent]) -> String {
    let line = |sent: &Sent| match &sent.error {
        None => format!("{} got a message from {}\n", sent.target, sent.member),
        Some(error) => format!("{} got none: {error}\n", sent.target),
    };
    sent.iter().map(line).collect()
}
