//! `pgha-ctl restart --sidecars`: restarts each sidecar with its installed binary and its current
//! configuration, one at a time.

use pgha_proto::json::status::Status;
use pgha_proto::v1::maintain_request::What;
use tokio::time::{Instant, sleep};

use super::change::{self, WAIT_FOR_COMPLETION};
use super::operate::{MEMBER_TIMEOUT, maintain};
use super::wait::{POLL_INTERVAL, contact_when};
use super::{rollout, status};
use crate::cli::DryRun;
use crate::confirm::Permission;
use crate::error::{CtlError, Result};
use crate::session::Session;

pub(super) async fn run(session: &Session, permission: Permission, dry: DryRun) -> Result {
    let obstacle = |status: &Status| rollout::obstacles(status).pop();
    let contact = contact_when(session, session.timeout, obstacle).await?;
    let session = &session.with_all_members(&contact);
    let status = Status::from(contact.status.clone());
    let mut names = Vec::from_iter(status.members.iter().map(|it| it.name.clone()));
    names.sort_by_key(|name| status.primary.as_ref() == Some(name));
    // An invalid configuration on the last member must not show after the others have changed.
    for name in &names {
        let check = DryRun { dry_run: true };
        maintain(
            session,
            name,
            What::RestartSidecar,
            check,
            &WAIT_FOR_COMPLETION,
        )
        .await?;
    }
    let listed = names.join(", ");
    if dry.dry_run {
        let text = format!("the sidecars on {listed} would be restarted one at a time");
        return change::print_dry_run(session, &text);
    }
    change::warn_before_handover(&contact, None).await;
    permission.obtain(&format!(
        "Restart the sidecars on {listed}, one at a time? The primary switches over first."
    ))?;
    for name in &names {
        let before = process_of(&status, name);
        maintain(
            session,
            name,
            What::RestartSidecar,
            dry,
            &WAIT_FOR_COMPLETION,
        )
        .await?;
        until_replaced(session, name, before).await?;
    }
    change::print_done(session, format!("the sidecars on {listed} were restarted"))
}

fn process_of<'a>(status: &'a Status, name: &str) -> Option<&'a str> {
    status.member(name)?.facts.sidecar_id.as_deref()
}

/// Waits until the member runs another process than `before`, and the cluster can spare the next.
async fn until_replaced(session: &Session, name: &str, before: Option<&str>) -> Result {
    let deadline = Instant::now() + session.timeout_or(MEMBER_TIMEOUT);
    loop {
        let missing = match status::fetch(session).await {
            Ok(status) if process_of(&status, name).is_some_and(|it| Some(it) != before) => {
                rollout::obstacles(&status).pop()
            }
            // The member that answered may be the one that restarts.
            Ok(_) | Err(_) => Some(format!("the sidecar on {name} has not restarted")),
        };
        match missing {
            None => return Ok(()),
            Some(missing) if Instant::now() >= deadline => return Err(CtlError::TimedOut(missing)),
            Some(_) => sleep(POLL_INTERVAL).await,
        }
    }
}
