//! `pgha-ctl rehearse`: a failover drill that switches over to each replica and back. The primary's
//! sidecar runs it.

use pgha_core::drill::{DrillReport, Switchover};
use pgha_proto::v1;

use super::change::warn_before_handover;
use super::follow::{Received, next_message, result_of};
use crate::cli::RehearseArgs;
use crate::confirm::Permission;
use crate::credentials::caller_name;
use crate::error::{CtlError, Result};
use crate::output::{self, note};
use crate::session::Session;

pub(crate) async fn run(session: &Session, args: &RehearseArgs) -> Result {
    if args.last {
        return print_last(session).await;
    }
    let permission = Permission::from_flag(args.yes)?;
    let contact = session.contact().await?;
    let mut client = contact.readiness_client().await?;
    warn_before_handover(&contact, None).await;
    permission.obtain(&format!(
        "Switch over cluster {} to each replica and back? Sessions are disconnected at each switchover.",
        contact.status.cluster
    ))?;
    let request = v1::RehearseRequest {
        passed_on_by: None,
        by: caller_name(),
        allow_slot_loss: args.slots.allow_slot_loss,
    };
    let replies = session.send_once(client.rehearse(request)).await?;
    session
        .await_operation("the failover drill", watch(session, args, replies))
        .await
}

async fn watch(
    session: &Session,
    args: &RehearseArgs,
    mut replies: tonic::Streaming<v1::RehearseReply>,
) -> Result {
    loop {
        let reply = match next_message(session, &mut replies).await? {
            Received::Message(reply) => reply,
            Received::Ended(operation) => {
                session.effects.add(&result_of(*operation)?.text);
                return print_last(session).await;
            }
        };
        if reply.operation.is_some() {
            session.effects.set_operation(reply.operation);
        }
        match reply.report {
            Some(report) => return print(session, &report),
            None if args.no_wait => {
                let begun = |_: &_| {
                    "failover drill started: run `pgha-ctl rehearse --last` to see the report\n"
                        .to_owned()
                };
                return session.print(&serde_json::json!({ "begun": true }), begun);
            }
            None => note(&reply.text),
        }
    }
}

async fn print_last(session: &Session) -> Result {
    let mut client = session.contact().await?.readiness_client().await?;
    let last = session
        .send_once(client.last_rehearsal(v1::LastRehearsalRequest {}))
        .await?;
    let none = || {
        CtlError::Refused("no failover drill has been run yet: run `pgha-ctl rehearse`".to_owned())
    };
    print(session, &last.report.ok_or_else(none)?)
}

fn print(session: &Session, json: &str) -> Result {
    let report: DrillReport = serde_json::from_str(json).map_err(|error| {
        CtlError::Failed(format!(
            "could not parse the report ({error}): use the version of pgha-ctl that matches the members"
        ))
    })?;
    session.print(&report, text)?;
    report
        .faults()
        .is_empty()
        .then_some(())
        .ok_or(CtlError::Reported(1))
}

/// The table of the sessions of `pgha proxy --keep-sessions`. Empty without such a proxy.
fn proxy_sessions(report: &DrillReport) -> String {
    let row = |switchover: &Switchover| {
        let counts = switchover.sessions.as_ref()?;
        let ended = counts.ended.iter();
        let ended: Vec<_> = ended
            .map(|(reason, count)| format!("{reason}: {count}"))
            .collect();
        Some([
            switchover.to.to_string(),
            counts.kept.to_string(),
            output::cell((!ended.is_empty()).then(|| ended.join(", "))),
        ])
    };
    let rows: Vec<_> = report.switchovers.iter().filter_map(row).collect();
    match rows.is_empty() {
        true => String::new(),
        false => output::format_table(&["TO", "SESSIONS KEPT", "SESSIONS ENDED"], rows) + "\n",
    }
}

fn text(report: &DrillReport) -> String {
    let row = |switchover: &Switchover| {
        let missing = switchover
            .missing
            .iter()
            .map(|application| match application.was_idle {
                true => format!("{application} (was idle)"),
                false => application.to_string(),
            });
        let missing: Vec<_> = missing.collect();
        [
            switchover.to.to_string(),
            format!("{} ms", switchover.gap_ms),
            output::cell(switchover.failed_statements),
            output::cell((!missing.is_empty()).then(|| missing.join("; "))),
        ]
    };
    let headings = ["TO", "GAP", "FAILED STATEMENTS", "DID NOT RECONNECT"];
    let table = (!report.switchovers.is_empty())
        .then(|| output::format_table(&headings, report.switchovers.iter().map(row)) + "\n");
    let at = i64::try_from(report.at)
        .ok()
        .and_then(|at| jiff::Timestamp::from_second(at).ok());
    format!(
        "{}{}{}: {}\n",
        table.unwrap_or_default(),
        proxy_sessions(report),
        output::cell(at),
        output::on_one_line(&report.summary())
    )
}
