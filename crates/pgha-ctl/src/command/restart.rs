//! `pgha-ctl restart`: restarts PostgreSQL on one member, or on all in a rolling restart that keeps
//! replicas working.

use pgha_core::Reason;
use pgha_proto::v1;
use pgha_proto::v1::maintain_request::What;

use super::change::{self, Handover, WAIT_FOR_COMPLETION, print_done, print_dry_run};
use super::operate::{MEMBER_TIMEOUT, data_members, maintain};
use super::wait;
use crate::cli::operate::RestartArgs;
use crate::cli::{DryRun, WaitArgs};
use crate::confirm::Permission;
use crate::error::Result;
use crate::output::note;
use crate::session::{Contact, Session};

/// A replica stops replaying if one of these is lower than on its primary (manual, 27.4.3
/// "Administrator's Overview"). So they are raised on the replicas first, and lowered on the
/// primary first.
const HOT_STANDBY_LIMITS: [&str; 5] = [
    "max_connections",
    "max_locks_per_transaction",
    "max_prepared_transactions",
    "max_wal_senders",
    "max_worker_processes",
];

pub(crate) async fn run(session: &Session, args: RestartArgs) -> Result {
    let dry = args.dry;
    let permission = Permission::from_flag(args.wait.yes || dry.dry_run)?;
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
    let outcome = rolling(session, contact, permission, &args).await?;
    match (outcome, dry.dry_run) {
        (None, _) => print_done(session, "no member has a pending restart".to_owned()),
        (Some(text), true) => print_dry_run(session, &text),
        (Some(_), false) if args.wait.no_wait => change::print(session, change::submitted_only()),
        (Some(text), false) => print_done(session, text),
    }
}

/// Restarts several members, and returns what was done or would be. `None` if no member needs it.
pub(super) async fn rolling(
    session: &Session,
    contact: Contact,
    permission: Permission,
    args: &RestartArgs,
) -> Result<Option<String>> {
    let waits = |member: &&v1::MemberStatus| !args.pending || !member.restart_pending.is_empty();
    for member in data_members(&contact).filter(is_stopped) {
        note(&format!("skipping {}: it is stopped", member.name));
    }
    let names = data_members(&contact).filter(|member| waits(member) && !is_stopped(member));
    let names: Vec<String> = names.map(|member| member.name.clone()).collect();
    if names.is_empty() {
        return Ok(None);
    }
    let listed = names.join(", ");
    let (replicas, serving): (Vec<_>, Vec<_>) = names
        .into_iter()
        .partition(|name| Some(name) != contact.status.primary.as_ref());
    let serving = serving.first();
    let limits = LimitChanges::of(&contact);
    let in_place = limits.lowered || args.in_place || data_members(&contact).count() == 1;
    if serving.is_some() && !in_place {
        change::warn_before_handover(&contact, None).await;
    }
    let handover = if in_place {
        Handover::Restart
    } else {
        Handover::To(None)
    };
    if args.dry.dry_run {
        for name in &replicas {
            maintain(session, name, What::Restart, args.dry, &WAIT_FOR_COMPLETION).await?;
        }
        let begins = if limits.lowered {
            "; then "
        } else {
            "; finally "
        };
        let primary = match serving {
            Some(_) => {
                begins.to_owned() + &change::dry_run_handover(session, contact, handover).await?
            }
            None => String::new(),
        };
        return Ok(Some(format!(
            "{listed} would be restarted one at a time{primary}"
        )));
    }
    let primary = match (serving, in_place) {
        (None, _) => "",
        (_, true) if limits.lowered => {
            " The primary restarts without a switchover, because replicas cannot run with lower \
             limits than the primary. Writes wait until it is back."
        }
        (_, true) => " The primary restarts without a switchover; writes wait until it is back.",
        (_, false) => " A switchover is performed before the primary restarts.",
    };
    permission.obtain(&format!("Restart {listed}, one at a time?{primary}"))?;
    match serving {
        None => restart_each(session, &replicas, &args.wait).await?,
        Some(name) if limits.lowered => {
            if limits.raised {
                restart_each(session, &replicas, &WAIT_FOR_COMPLETION).await?;
            }
            restart_primary(session, name, &replicas).await?;
            restart_each(session, &replicas, &args.wait).await?;
        }
        Some(name) => {
            restart_each(session, &replicas, &WAIT_FOR_COMPLETION).await?;
            change::hand_over(session, session.contact().await?, handover, &args.wait).await?;
            if !in_place && !args.wait.no_wait {
                note(&format!("waiting for {name} to start as a replica"));
                wait::for_replica(session, name, session.timeout_or(MEMBER_TIMEOUT)).await?;
            }
        }
    }
    Ok(Some(format!("{listed} restarted")))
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
    in_place: false,
    wait: WAIT_FOR_COMPLETION,
    dry: DryRun { dry_run: false },
};

/// Restarts the members with a pending restart, as a step of another command.
pub(super) async fn pending(session: &Session) -> Result {
    let contact = session.contact().await?;
    rolling(session, contact, Permission::Given, &PENDING_ARGS)
        .await
        .map(drop)
}

/// Restarts the replicas one by one. `wait` applies only to the last; each earlier one must be back
/// first.
async fn restart_each(session: &Session, replicas: &[String], wait: &WaitArgs) -> Result {
    for (at, name) in replicas.iter().enumerate() {
        note(&format!("restarting {name}"));
        let is_last = at + 1 == replicas.len();
        let wait = if is_last { wait } else { &WAIT_FOR_COMPLETION };
        maintain(session, name, What::Restart, DryRun::default(), wait).await?;
    }
    Ok(())
}

/// Restarts the primary in place, and waits until the replicas have replayed its lower limits. At
/// startup a replica needs at least the last values that it replayed.
async fn restart_primary(session: &Session, name: &str, replicas: &[String]) -> Result {
    note(&format!("restarting {name} without a switchover"));
    let contact = session.contact().await?;
    let before = contact.status.epoch;
    change::hand_over(session, contact, Handover::Restart, &WAIT_FOR_COMPLETION).await?;
    wait::for_replay(
        session,
        before,
        replicas,
        session.timeout_or(MEMBER_TIMEOUT),
    )
    .await
}

/// How the pending restart changes the hot standby limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LimitChanges {
    /// A limit decreases on the primary.
    lowered: bool,
    /// A limit increases on some member.
    raised: bool,
}

impl LimitChanges {
    fn of(contact: &Contact) -> Self {
        let mut limits = Self::default();
        for member in data_members(contact) {
            let is_primary = contact.status.primary.as_ref() == Some(&member.name);
            let waiting = member.restart_values.iter();
            for (_, value) in
                waiting.filter(|(name, _)| HOT_STANDBY_LIMITS.contains(&name.as_str()))
            {
                let number = |text: &str| text.parse::<u64>().ok();
                let numbers = number(&value.running).zip(number(&value.configured));
                let Some((running, configured)) = numbers else {
                    continue;
                };
                limits.lowered |= is_primary && configured < running;
                limits.raised |= configured > running;
            }
        }
        limits
    }
}
