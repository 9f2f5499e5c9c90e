//! `pgha-ctl quorum show` and `recover`: quorum recovery after a majority of the members is
//! permanently lost.

mod text;

use std::time::Duration;

use pgha_proto::json::outcome::Recovery;
use pgha_proto::json::status::Quorum;
use pgha_proto::v1;
use tokio::time::{Instant, sleep};

use crate::cli::RecoverArgs;
use crate::confirm::Permission;
use crate::endpoint::Endpoint;
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::{Client, Contact, Session, greet};
use text::{consequences, furthest, has_more, text, unknown};

const LOOK_EVERY: Duration = Duration::from_millis(200);

pub(crate) async fn show(session: &Session) -> Result {
    let endpoint = the_only_one(session)?;
    let (_, quorum) = look(session, endpoint).await?;
    session.print(&quorum, text)
}

pub(crate) async fn recover(session: &Session, args: RecoverArgs) -> Result {
    let permission = Permission::from_flag(args.wait.yes)?;
    let endpoint = the_only_one(session)?;
    let (mut contact, quorum) = look(session, endpoint).await?;
    may_go_on(&quorum, endpoint, &args)?;
    note(text(&quorum).trim_end());
    note(&format!("\n{}", consequences(&quorum)));
    permission.obtain_typed(
        &format!(
            "Type the name of the member to go on with alone ({})",
            quorum.name
        ),
        &quorum.name,
    )?;
    if permission == Permission::Ask {
        // Reading and typing take time, in which a member with more data may have come back.
        let again = look(session, endpoint).await?;
        may_go_on(&again.1, endpoint, &args)?;
        contact = again.0;
    }
    let request = v1::RecoverQuorumRequest {
        cluster_id: args.confirm,
        survivor: quorum.name.clone(),
        generation: quorum.generation,
    };
    let end = Instant::now() + session.timeout;
    let submitted = contact.client.recover_quorum(request);
    let reply = session.answer(submitted).await?;
    let text = format!(
        "{} goes on alone in generation {}, epoch {}; it starts anew",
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
    opened(session, end, done).await
}

/// Fails unless the queried member is the right one to recover from.
fn may_go_on(quorum: &Quorum, endpoint: &Endpoint, args: &RecoverArgs) -> Result {
    if args.confirm != quorum.cluster_id {
        return Err(CtlError::Usage(format!(
            "--confirm {} is not the id of this cluster: {endpoint} belongs to cluster {} ({}); \
             nothing was changed",
            args.confirm, quorum.cluster, quorum.cluster_id
        )));
    }
    let obstacle = if let Some(obstacle) = &quorum.obstacle {
        obstacle.clone()
    } else if args.allow_data_loss {
        return Ok(());
    } else if let Some(better) = furthest(quorum) {
        format!(
            "{}: go on with that one instead (--endpoint {}), or give that up with --allow-data-loss",
            has_more(quorum, better),
            better.address
        )
    } else if let Some(unknown) = unknown(quorum) {
        // A member whose PostgreSQL is still starting has not reported its data yet, and an unknown
        // loss is not the same as none.
        format!(
            "{} answers, and how far its data goes is not known here: ask it (`pgha-ctl quorum show --endpoint {}`), \
             or give up what only it has with --allow-data-loss",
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
fn the_only_one(session: &Session) -> Result<&Endpoint> {
    match &session.endpoints[..] {
        [endpoint] => Ok(endpoint),
        endpoints => Err(CtlError::Usage(format!(
            "{} endpoints are given: this is about one member alone and is not forwarded; name it \
             with --endpoint HOST:PORT",
            endpoints.len()
        ))),
    }
}

async fn look(session: &Session, endpoint: &Endpoint) -> Result<(Contact, Quorum)> {
    let question = |mut client: Client| async move { client.quorum(v1::QuorumRequest {}).await };
    let reply = session.ask(question).await?;
    let contact = greet(endpoint, Instant::now() + session.timeout).await;
    let contact = contact.map_err(|failure| CtlError::Refused(failure.text()))?;
    Ok((contact, reply.into()))
}

/// Waits until the member serves writes in its new generation.
async fn opened(session: &Session, end: Instant, mut done: Recovery) -> Result {
    let endpoint = the_only_one(session)?;
    let mut told = String::new();
    while Instant::now() < end {
        if let Ok(contact) = greet(endpoint, end).await {
            let status = contact.status;
            if status.generation == done.generation
                && status.primary.as_ref() == Some(&done.primary)
            {
                done.outcome = "done";
                done.epoch = status.epoch.unwrap_or(done.epoch);
                done.text = format!(
                    "{} is primary of epoch {}, generation {}",
                    done.primary, done.epoch, done.generation
                );
                return print(session, &done);
            }
            let detail = status.detail.or(status.reason).unwrap_or_default();
            if status.generation == done.generation && !detail.is_empty() && detail != told {
                note(&detail);
                told = detail;
            }
        }
        sleep(LOOK_EVERY).await;
    }
    Err(CtlError::OutcomeUnknown(format!(
        "{} goes on in generation {} and did not become primary in time: {told}",
        done.primary, done.generation
    )))
}

fn print(session: &Session, done: &Recovery) -> Result {
    session.print(done, |done| format!("{}\n", done.text))
}
