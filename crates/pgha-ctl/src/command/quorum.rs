//! `pgha-ctl quorum show` and `recover`: quorum recovery after a majority of the members is
//! permanently lost.

mod text;

use std::time::Duration;

use pgha_core::Generation;
use pgha_core::command::Recover;
use pgha_proto::json::outcome::Recovery;
use pgha_proto::json::status::Quorum;
use pgha_proto::v1;
use tokio::time::{Instant, sleep};

use crate::cli::RecoverArgs;
use crate::confirm::Permission;
use crate::credentials::caller_name;
use crate::endpoint::Endpoint;
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::{Client, Contact, Session, connect_member};
use text::{consequences, describe_extra_wal, furthest_ahead, member_with_unknown_wal, text};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn show(session: &Session) -> Result {
    let endpoint = single_endpoint(session)?;
    let (_, quorum) = fetch_quorum(session, endpoint).await?;
    session.print(&quorum, text)
}

pub(crate) async fn recover(session: &Session, args: RecoverArgs) -> Result {
    let permission = Permission::from_flag(args.wait.yes)?;
    let endpoint = single_endpoint(session)?;
    let (mut contact, quorum) = fetch_quorum(session, endpoint).await?;
    check_survivor(&quorum, endpoint, &args)?;
    note(text(&quorum).trim_end());
    note(&format!("\n{}", consequences(&quorum)));
    permission.obtain_typed(
        &format!(
            "To confirm, type the name of the member to recover from ({})",
            quorum.name
        ),
        &quorum.name,
    )?;
    if permission == Permission::Ask {
        // Reading and typing take time, in which a member with more data may have come back.
        let again = fetch_quorum(session, endpoint).await?;
        check_survivor(&again.1, endpoint, &args)?;
        contact = again.0;
    }
    let request = v1::RecoverQuorumRequest {
        cluster_id: args.confirm,
        survivor: quorum.name.clone(),
        generation: quorum.generation,
        by: caller_name(),
    };
    let deadline = Instant::now() + session.timeout;
    let submitted = contact.client.recover_quorum(request);
    let reply = session.send_once(submitted).await?;
    let id = Recover::operation_id(Generation(reply.generation));
    session.effects.set_operation(Some(id.0));
    let text = format!(
        "{} is restarting as the only member, in generation {}, epoch {}",
        quorum.name, reply.generation, reply.epoch
    );
    let done = Recovery {
        outcome: "submitted",
        text,
        primary: quorum.name,
        generation: reply.generation,
        epoch: reply.epoch,
    };
    if args.wait.no_wait {
        return print(session, &done);
    }
    note(&done.text);
    wait_for_primary(session, deadline, done).await
}

/// Fails unless the queried member is the right one to recover from.
fn check_survivor(quorum: &Quorum, endpoint: &Endpoint, args: &RecoverArgs) -> Result {
    if args.confirm != quorum.cluster_id {
        return Err(CtlError::Usage(format!(
            "--confirm {} does not match the cluster id: {endpoint} belongs to cluster {} ({}); nothing was changed",
            args.confirm, quorum.cluster, quorum.cluster_id
        )));
    }
    let obstacle = if let Some(obstacle) = &quorum.obstacle {
        obstacle.clone()
    } else if args.allow_data_loss {
        return Ok(());
    } else if let Some(better) = furthest_ahead(quorum) {
        format!(
            "{}: recover from the member that is ahead (--endpoint {}), or discard its extra WAL with --allow-data-loss",
            describe_extra_wal(quorum, better),
            better.address
        )
    } else if let Some(unknown) = member_with_unknown_wal(quorum) {
        // A member whose PostgreSQL is still starting has not reported its data yet, and an unknown
        // loss is not the same as none.
        format!(
            "{} is reachable, but its WAL position is unknown: check it with `pgha-ctl quorum \
             show --endpoint {}`, or use --allow-data-loss to discard any commits that exist only \
             there",
            unknown.name, unknown.address
        )
    } else {
        return Ok(());
    };
    Err(CtlError::Refused(format!(
        "{obstacle}; nothing was changed"
    )))
}

/// Returns the only endpoint. Several are refused, because the operation is not forwarded and must
/// not run twice.
fn single_endpoint(session: &Session) -> Result<&Endpoint> {
    match &session.endpoints[..] {
        [endpoint] => Ok(endpoint),
        endpoints => Err(CtlError::Usage(format!(
            "{} endpoints were specified, but this command acts on a single member and is not \
             forwarded; specify one with --endpoint HOST:PORT",
            endpoints.len()
        ))),
    }
}

async fn fetch_quorum(session: &Session, endpoint: &Endpoint) -> Result<(Contact, Quorum)> {
    let request = |mut client: Client| async move { client.quorum(v1::QuorumRequest {}).await };
    let reply = session.query(request).await?;
    let contact = connect_member(endpoint, Instant::now() + session.timeout).await;
    let contact = contact.map_err(|failure| CtlError::Refused(failure.text()))?;
    Ok((contact, reply.into()))
}

/// Waits until the member serves writes in its new generation.
async fn wait_for_primary(session: &Session, deadline: Instant, mut done: Recovery) -> Result {
    let endpoint = single_endpoint(session)?;
    let mut last_detail = String::new();
    while Instant::now() < deadline {
        if let Ok(contact) = connect_member(endpoint, deadline).await {
            let status = contact.status;
            if status.generation == done.generation
                && status.primary.as_ref() == Some(&done.primary)
            {
                done.outcome = "done";
                done.epoch = status.epoch.unwrap_or(done.epoch);
                done.text = format!(
                    "{} is primary in epoch {}, generation {}",
                    done.primary, done.epoch, done.generation
                );
                return print(session, &done);
            }
            let detail = status.detail.or(status.reason).unwrap_or_default();
            if status.generation == done.generation && !detail.is_empty() && detail != last_detail {
                note(&detail);
                last_detail = detail;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(CtlError::OutcomeUnknown(format!(
        "{} started generation {} but did not become primary before the timeout: {last_detail}",
        done.primary, done.generation
    )))
}

fn print(session: &Session, done: &Recovery) -> Result {
    session.print(done, |done| format!("{}\n", done.text))
}
