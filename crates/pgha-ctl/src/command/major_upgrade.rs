//! `pgha-ctl upgrade postgres`: checks, rehearses and requests a major upgrade. The members then
//! run it on their own.

mod text;

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::major_upgrade::AcceptedDifferences;
use pgha_proto::v1;
use pgha_proto::v1::order_request::Change;
use pgha_proto::v1::upgrade_postgres::Step;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::change::{print, print_done, print_dry_run};
use super::follow::submitted_only;
use super::operate::{MEMBER_TIMEOUT, data_members, data_names, submit};
use super::{restart, settings, wait};
use crate::cli::DryRun;
use crate::cli::upgrade::{PostgresArgs, PostgresCommand};
use crate::confirm::Permission;
use crate::error::{CtlError, Result};
use crate::output::{note, on_one_line};
use crate::session::{Session, change_error};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum time between a member's progress lines for the same step.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

const FOLLOW_DEFAULT: Duration = Duration::from_secs(30);

/// What a rehearsal prints.
#[derive(Serialize)]
struct Report {
    to: u32,
    checks: Vec<v1::VersionCheck>,
    rehearsal: v1::Rehearsal,
}

pub(crate) async fn run(session: &Session, args: PostgresArgs) -> Result {
    AcceptedDifferences::new(args.accept_difference.clone()).map_err(CtlError::Usage)?;
    let compares = args.to.is_some() || matches!(args.word, Some(PostgresCommand::Back { .. }));
    if !compares && !args.accept_difference.is_empty() {
        return Err(CtlError::Usage(
            "--accept-difference requires --to or back".to_owned(),
        ));
    }
    let session = &session.with_all_members(&session.contact().await?);
    match (args.to, args.word) {
        (_, None) if args.minor => super::minor_upgrade::run(session, &args).await,
        (_, Some(_)) if args.minor => Err(CtlError::Usage(
            "--minor cannot be used with cutover, back, compare, accept or cancel".to_owned(),
        )),
        (None, None) => session.print(&state(session).await?, text::state),
        (Some(to), None) if args.rehearse => rehearse(session, to, &args).await,
        (Some(to), None) => upgrade(session, to, args).await,
        (None, Some(command)) => run_subcommand(session, command, &args).await,
        (Some(_), Some(_)) => Err(CtlError::Usage(
            "--to starts a new upgrade and cannot be used with cutover, back, compare, accept or cancel"
                .to_owned(),
        )),
    }
}

async fn state(session: &Session) -> Result<v1::UpgradeState> {
    let mut client = session.contact().await?.upgrade_client().await?;
    session
        .send_once(client.state(v1::UpgradeStateRequest {}))
        .await
}

fn row_check(args: &PostgresArgs) -> Option<v1::RowCheck> {
    Some(v1::RowCheck {
        large_tables: args.large_tables.clone(),
        large_bytes: args.large_from,
        bytes_per_second: args.compare_rate,
        transaction_wait_ms: args.transaction_wait.map(|it| it.as_secs() * 1000),
        skip: matches!(
            args.word,
            Some(
                PostgresCommand::Back { skip_rows: true }
                    | PostgresCommand::Compare { skip_rows: true }
            )
        ),
    })
}

async fn submit_step(
    session: &Session,
    step: Step,
    args: &PostgresArgs,
    dry_run: bool,
) -> Result<String> {
    let change = Change::UpgradePostgres(v1::UpgradePostgres {
        step: Some(step),
        rows: row_check(args),
        accepted: args.accept_difference.clone(),
    });
    submit(session, change, DryRun { dry_run }).await
}

/// Runs a check or rehearsal on one member, and prints its progress.
async fn examine(
    session: &Session,
    request: v1::ExamineVersionRequest,
) -> Result<v1::ExamineVersionReply> {
    let (member, mut client) = (
        request.member.clone(),
        session.contact().await?.upgrade_client().await?,
    );
    last_reply(
        session,
        &member,
        session.send_once(client.examine(request)).await?,
    )
    .await
}

async fn compare(session: &Session, args: &PostgresArgs) -> Result {
    let request = v1::CompareVersionsRequest {
        passed_on_by: None,
        rows: row_check(args),
    };
    let subscriber = state(session).await?.lead.unwrap_or_default();
    let mut client = session.contact().await?.upgrade_client().await?;
    let replies = session.send_once(client.compare(request)).await?;
    let comparison = last_reply(session, &subscriber, replies)
        .await?
        .comparison
        .unwrap_or_default();
    session.print(&comparison, |it| text::comparison(it) + "\n")?;
    comparison.equal.then_some(()).ok_or(CtlError::Reported(1))
}

async fn last_reply(
    session: &Session,
    member: &str,
    mut replies: tonic::Streaming<v1::ExamineVersionReply>,
) -> Result<v1::ExamineVersionReply> {
    let mut progress = Progress::default();
    let outcome = async {
        while let Some(reply) = replies.message().await.map_err(change_error)? {
            if reply.check.is_some() || reply.rehearsal.is_some() || reply.comparison.is_some() {
                return Ok(reply);
            }
            progress.show(member, &reply.text);
        }
        Err(CtlError::Failed(format!(
            "{member} closed the connection without reporting a result: run the command again"
        )))
    };
    session
        .await_operation(&format!("the check on {member}"), outcome)
        .await
}

/// Checks all data members. Fails on obstacles that rule out both upgrade methods.
async fn check(session: &Session, to: u32, args: &PostgresArgs) -> Result<Vec<v1::VersionCheck>> {
    let mut checks = Vec::new();
    for name in data_names(&session.contact().await?) {
        note(&format!(
            "checking {name} for compatibility with PostgreSQL {to}"
        ));
        let request = v1::ExamineVersionRequest {
            member: name,
            major: to,
            accepted: args.accept_difference.clone(),
            compare_schema: !args.rehearse,
            ..Default::default()
        };
        checks.extend(examine(session, request).await?.check);
    }
    match text::list_findings(&checks, |check| &check.obstacles) {
        Some(obstacles) => Err(CtlError::Refused(format!(
            "nothing was changed. Fix the following, then run `pgha-ctl upgrade postgres` again:{obstacles}"
        ))),
        None => Ok(checks),
    }
}

async fn rehearse(session: &Session, to: u32, args: &PostgresArgs) -> Result {
    let checks = check(session, to, args).await?;
    let contact = session.contact().await?;
    let replica = data_members(&contact)
        .find(|member| member.state == "streaming" && !member.tags.contains_key("apply_delay"))
        .map(|member| member.name.clone());
    let member = args
        .on
        .clone()
        .or(replica)
        .or_else(|| contact.status.primary.clone())
        .unwrap_or_default();
    let follow = if args.in_place {
        Duration::ZERO
    } else {
        args.follow.unwrap_or(FOLLOW_DEFAULT)
    };
    let request = v1::ExamineVersionRequest {
        passed_on_by: None,
        member,
        major: to,
        rehearse: true,
        follow_ms: follow.as_secs() * 1000,
        rows: row_check(args),
        accepted: args.accept_difference.clone(),
        compare_schema: false,
    };
    let rehearsal = examine(session, request)
        .await?
        .rehearsal
        .unwrap_or_default();
    let passed = text::has_passed(&rehearsal);
    session.print(
        &Report {
            to,
            checks,
            rehearsal,
        },
        |report| text::rehearsal(report.to, &report.checks, &report.rehearsal),
    )?;
    passed.then_some(()).ok_or(CtlError::Reported(1))
}

async fn upgrade(session: &Session, to: u32, args: PostgresArgs) -> Result {
    let permission = Permission::from_flag(args.yes || args.dry_run)?;
    let checks = check(session, to, &args).await?;
    if let Some(refusal) = text::refusal(&checks, args.in_place) {
        return Err(CtlError::Refused(refusal));
    }
    let from = checks.first().map_or(0, |check| check.major);
    let needs = checks.iter().flat_map(|check| check.needs.clone());
    let needs: BTreeMap<_, _> = needs.filter(|_| !args.in_place).collect();
    let begin = Step::Begin(v1::BeginUpgrade {
        from,
        to,
        lead: args.on.clone(),
        rehearsal: false,
        deferred: args.defer_cutover,
        in_place: args.in_place,
    });
    submit_step(session, begin.clone(), &args, true).await?;
    let plan = text::plan((from, to), args.in_place, &checks, &needs);
    if args.dry_run {
        return print_dry_run(session, &plan);
    }
    note(&plan);
    permission.obtain("Continue?")?;
    if !needs.is_empty() {
        settings::set_quietly(session, needs).await?;
        session
            .effects
            .add("the settings for logical replication were changed");
        let is_known = |status: &pgha_proto::json::status::Status| {
            let primary = status.primary.as_ref().and_then(|name| status.member(name));
            let waits = primary.is_some_and(|primary| !primary.restart_pending.is_empty());
            (!waits).then(|| {
                "the primary has not picked up the new settings: check whether its local \
                 configuration overrides them"
                    .to_owned()
            })
        };
        wait::until(session, session.timeout, is_known).await?;
        restart::pending(session).await?;
    }
    let outcome = submit_and_follow(session, begin, Some(to), &args);
    session.await_operation("the upgrade", outcome).await
}

async fn run_subcommand(
    session: &Session,
    command: PostgresCommand,
    args: &PostgresArgs,
) -> Result {
    let step = match command {
        PostgresCommand::Compare { .. } => return compare(session, args).await,
        PostgresCommand::Cutover => Step::Cutover(v1::Nothing {}),
        PostgresCommand::Back { .. } => Step::Back(v1::Nothing {}),
        PostgresCommand::Accept => Step::Accept(v1::Nothing {}),
        PostgresCommand::Cancel => Step::Cancel(v1::Nothing {}),
    };
    let permission = Permission::from_flag(args.yes || matches!(command, PostgresCommand::Cancel))?;
    submit_step(session, step.clone(), args, true).await?;
    let now = state(session).await?;
    if matches!(command, PostgresCommand::Accept) && !now.way_back {
        return print_done(session, submit_step(session, step, args, false).await?);
    }
    let (current, other) = (
        now.major.unwrap_or_default(),
        now.other_major.unwrap_or_default(),
    );
    permission.obtain(&match command {
        PostgresCommand::Cutover => format!(
            "Cut over to PostgreSQL {other} once the versions have been compared? Sessions have to reconnect."
        ),
        PostgresCommand::Back { .. } => format!(
            "Roll back to PostgreSQL {other}, keeping all changes made since the upgrade? The \
             PostgreSQL {current} data will be deleted."
        ),
        _ => format!(
            "Keep PostgreSQL {current}? The PostgreSQL {other} data will be deleted, and rollback \
             will no longer be possible."
        ),
    })?;
    let changes = matches!(
        command,
        PostgresCommand::Cutover | PostgresCommand::Back { .. }
    );
    let outcome = submit_and_follow(session, step, changes.then_some(other), args);
    session
        .await_operation("this step of the upgrade", outcome)
        .await
}

/// Submits a step and prints progress until the upgrade settles. Fails unless version `wanted`
/// serves then. Ctrl-C cancels it.
async fn submit_and_follow(
    session: &Session,
    step: Step,
    wanted: Option<u32>,
    args: &PostgresArgs,
) -> Result {
    let mut interrupts = signal(SignalKind::interrupt())?;
    let before = state(session).await?.index;
    note(&submit_step(session, step, args, false).await?);
    if args.no_wait {
        return print(session, submitted_only(session));
    }
    let (mut progress, mut last_reply_at, mut may_cancel) =
        (Progress::default(), Instant::now(), wanted.is_some());
    let final_state = loop {
        match state(session).await {
            Ok(now) if now.index > before && is_settled(&now) => break now,
            Ok(now) if now.index > before && args.defer_cutover && is_prepared(&now) => {
                return print_done(session, now.text);
            }
            Ok(now) => {
                last_reply_at = Instant::now();
                now.twins
                    .iter()
                    .for_each(|shadow| progress.show(&shadow.member, &shadow.text));
            }
            // The members continue without this client.
            Err(error) if last_reply_at.elapsed() > session.timeout => {
                return Err(CtlError::OutcomeUnknown(error.to_string()));
            }
            Err(_) => {}
        }
        tokio::select! {
            () = sleep(POLL_INTERVAL) => {}
            _ = interrupts.recv() => {
                if !std::mem::take(&mut may_cancel) {
                    return Err(CtlError::OutcomeUnknown("interrupted, but the operation continues on the members".to_owned()));
                }
                note(&submit_step(session, Step::Cancel(v1::Nothing {}), args, false).await.unwrap_or_else(|error| error.to_string()));
            }
        }
    };
    if wanted.is_some() && final_state.major != wanted {
        return Err(CtlError::Failed(on_one_line(&final_state.text)));
    }
    if let Some(compared) = final_state.compared.as_ref().filter(|_| wanted.is_some()) {
        note(&on_one_line(&format!("the comparison found {compared}")));
    }
    let primary =
        wait::for_primary(&session.with_timeout(session.timeout_or(MEMBER_TIMEOUT))).await?;
    print_done(
        session,
        format!("{primary}; {}", text::outcome(&final_state)),
    )
}

/// Returns true if no upgrade is in progress, or the cutover is done and the rollback instance is
/// replicating.
fn is_settled(state: &v1::UpgradeState) -> bool {
    let mut shadows = state.twins.iter();
    let follows = shadows
        .any(|shadow| Some(&shadow.member) == state.lead.as_ref() && shadow.state != "building");
    state.stage == "none" || state.stage == "switched" && state.way_back && follows
}

fn is_prepared(state: &v1::UpgradeState) -> bool {
    state.stage == "preparing" && state.twins.iter().all(|it| it.state == "following")
}

/// What was shown last of each member, and when.
#[derive(Default)]
struct Progress(BTreeMap<String, (String, Instant)>);

impl Progress {
    fn show(&mut self, member: &str, text: &str) {
        let step = |text: &str| text.split(':').next().unwrap_or_default().to_owned();
        let is_old = |(last, at): &(String, Instant)| {
            last == text || step(last) == step(text) && at.elapsed() < PROGRESS_INTERVAL
        };
        if !text.is_empty() && !self.0.get(member).is_some_and(is_old) {
            note(&on_one_line(&format!("{member}: {text}")));
            self.0
                .insert(member.to_owned(), (text.to_owned(), Instant::now()));
        }
    }
}
