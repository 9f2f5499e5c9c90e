//! `pgha-ctl switchover` and `failover`: confirms, submits the operation once, and follows it to
//! completion. Other commands print the same outcomes.

use std::time::Duration;

use pgha_core::operation::RefusalCode;
use pgha_proto::json::outcome::Change;
use pgha_proto::v1;
use tokio::time::{Instant, timeout_at};

use super::follow::{follow_operation, with_outcome};
use crate::cli::{FailoverArgs, SlotLoss, SwitchoverArgs, WaitArgs};
use crate::confirm::Permission;
use crate::credentials::caller_name;
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::{Contact, Session};

/// The name of a problem in `status`.
pub(super) const DIFFERENCES_FINDING: &str = "differences";
/// Generous, because the primary has to check each of its databases.
const WARNINGS_TIMEOUT: Duration = Duration::from_secs(15);
/// A primary that hangs must not hold up the command that replaces it.
const FAILOVER_WARNINGS_TIMEOUT: Duration = Duration::from_secs(1);
/// Default timeout for a switchover. A large server can take minutes to prepare for it.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(600);

/// Options for a step of a longer command: already confirmed, and it must finish before the next.
pub(super) const WAIT_FOR_COMPLETION: WaitArgs = WaitArgs {
    yes: true,
    no_wait: false,
};

/// What happens to the current primary.
pub(super) enum Handover {
    /// The named member takes over, or else the best replica.
    To(Option<String>, SlotLoss),
    /// The best replica takes over, and the primary is then drained.
    Drain(SlotLoss),
    /// The primary restarts in place.
    Restart,
}

pub(crate) async fn switchover(session: &Session, args: SwitchoverArgs) -> Result {
    let permission = Permission::from_flag(args.wait.yes || args.dry.dry_run)?;
    let contact = session.contact().await?;
    let target = args.to.as_deref().unwrap_or("the best replica");
    if args.to.is_some() && args.to == contact.status.primary {
        // The Raft leader confirms it, because this member may lag.
        let handover = Handover::To(args.to.clone(), args.slots);
        let confirmed = dry_run_handover(session, session.contact().await?, handover).await;
        if let Err(CtlError::RefusedWithReason { reason, .. }) = confirmed
            && reason == RefusalCode::IsPrimary.as_str()
        {
            return print_done(session, format!("{target} is already the primary"));
        }
    }
    let question = format!(
        "Switch over cluster {} from {} to {target}? New connections are held until the switchover completes.",
        contact.status.cluster,
        primary(&contact),
    );
    warn_before_handover(&contact, args.to.as_deref()).await;
    let handover = Handover::To(args.to, args.slots);
    if args.dry.dry_run {
        return print_dry_run(
            session,
            &dry_run_handover(session, contact, handover).await?,
        );
    }
    permission.obtain(&question)?;
    print(
        session,
        hand_over(session, contact, handover, &args.wait).await?,
    )
}

pub(crate) async fn failover(session: &Session, args: FailoverArgs) -> Result {
    let dry_run = args.dry.dry_run;
    let permission = Permission::from_flag(args.wait.yes || dry_run)?;
    let mut contact = session.contact().await?;
    print_warnings(&contact, Some(&args.to), FAILOVER_WARNINGS_TIMEOUT).await;
    let request = v1::FailoverRequest {
        to: args.to.clone(),
        allow_data_loss: args.allow_data_loss,
        dry_run,
        timeout_ms: millis(session.timeout),
        seen_epoch: contact.status.served_epoch,
        by: caller_name(),
        ..v1::FailoverRequest::default()
    };
    if dry_run {
        let submitted = contact.client.failover(request);
        let result =
            follow_operation(session, &WAIT_FOR_COMPLETION, session.timeout, submitted).await?;
        return print_dry_run(session, &result.text);
    }
    let loss = if args.allow_data_loss {
        " Commits that exist only on the old primary WILL BE LOST."
    } else {
        " Clients will be disconnected. If data loss could exceed what the settings allow, the \
         member with the most WAL becomes primary instead."
    };
    permission.obtain(&format!(
        "Promote {} to primary of cluster {}, replacing {}?{loss}",
        args.to,
        contact.status.cluster,
        primary(&contact),
    ))?;
    let submitted = contact.client.failover(request);
    print(
        session,
        follow_operation(session, &args.wait, session.timeout, submitted).await?,
    )
}

/// Warns of the costs of a change of primary: unlogged tables, and the differences of a `target`
/// that the operator chose.
pub(super) async fn warn_before_handover(contact: &Contact, target: Option<&str>) {
    if print_warnings(contact, target, WARNINGS_TIMEOUT)
        .await
        .is_none()
    {
        note(
            "warning: a failover or switchover empties unlogged tables; could not get a list of them from the primary",
        );
    }
}

/// Returns `None` if the primary does not answer.
async fn print_warnings(contact: &Contact, target: Option<&str>, limit: Duration) -> Option<()> {
    let status = &contact.status;
    let member = status
        .members
        .iter()
        .filter(|it| Some(it.name.as_str()) == target);
    for problem in member
        .flat_map(|it| &it.troubles)
        .filter(|it| it.name == DIFFERENCES_FINDING)
    {
        note(&format!("warning: {}", problem.text));
    }
    let leaves = status.primary.is_some() && status.primary.as_deref() != target;
    if !leaves {
        return Some(());
    }
    let mut client = contact.readiness_client().await.ok()?;
    let reply = client.unlogged_tables(v1::UnloggedTablesRequest {});
    let reply = timeout_at(Instant::now() + limit, reply).await.ok()?.ok()?;
    if let Some(warning) = reply.into_inner().warning {
        note(&format!("warning: {warning}"));
    }
    Some(())
}

fn primary(contact: &Contact) -> &str {
    contact.status.primary.as_deref().unwrap_or("(no primary)")
}

pub(super) fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

/// Requests a handover, and follows it to completion.
pub(super) async fn hand_over(
    session: &Session,
    mut contact: Contact,
    to: Handover,
    wait: &WaitArgs,
) -> Result<Change> {
    let session = &session.with_timeout(session.timeout_or(HANDOVER_TIMEOUT));
    let request = handover_request(session, &contact, to);
    let done = follow_operation(
        session,
        wait,
        session.timeout,
        contact.client.switchover(request),
    )
    .await?;
    session.effects.add(&done.text);
    Ok(done)
}

/// Describes what a handover would do now.
pub(super) async fn dry_run_handover(
    session: &Session,
    mut contact: Contact,
    to: Handover,
) -> Result<String> {
    let request = v1::SwitchoverRequest {
        dry_run: true,
        ..handover_request(session, &contact, to)
    };
    let submitted = contact.client.switchover(request);
    let result =
        follow_operation(session, &WAIT_FOR_COMPLETION, session.timeout, submitted).await?;
    Ok(result.text)
}

fn handover_request(session: &Session, contact: &Contact, to: Handover) -> v1::SwitchoverRequest {
    let (restart, drain) = (
        matches!(to, Handover::Restart),
        matches!(to, Handover::Drain(_)),
    );
    let (to, slots) = match to {
        Handover::To(to, slots) => (to, slots),
        Handover::Drain(slots) => (None, slots),
        Handover::Restart => (None, SlotLoss::default()),
    };
    v1::SwitchoverRequest {
        to,
        restart,
        drain,
        allow_slot_loss: slots.allow_slot_loss,
        timeout_ms: millis(session.timeout),
        seen_epoch: contact.status.served_epoch,
        by: caller_name(),
        ..v1::SwitchoverRequest::default()
    }
}

/// Prints the result of a dry run.
pub(super) fn print_dry_run(session: &Session, text: &str) -> Result {
    let text = format!("nothing was changed; without --dry-run: {text}");
    print(session, with_outcome("possible", text))
}

/// Prints the result of a completed operation.
pub(super) fn print_done(session: &Session, text: String) -> Result {
    print(session, with_outcome("done", text))
}

/// Prints the result of a completed operation, with the command to run next.
pub(super) fn print_done_with_command(session: &Session, text: String, command: String) -> Result {
    let command = Some(command);
    print(
        session,
        Change {
            command,
            ..with_outcome("done", text)
        },
    )
}

pub(super) fn print(session: &Session, done: Change) -> Result {
    session.print(&done, |done| format!("{}\n", done.text))
}
