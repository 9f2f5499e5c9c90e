//! A `restore accept` that `pgha-ctl` sequences itself, for clusters below feature level 10.

use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1::order_request::Change;
use pgha_proto::v1::run_backup_request::What;
use pgha_proto::v1::{self, Restored};
use tokio::time::{Duration, sleep};

use super::{is_eligible, pending_restore, run_on};
use crate::cli::{DryRun, WaitArgs};
use crate::command::change::{self, print_done};
use crate::command::follow::follow_operation;
use crate::command::operate::{data_names, submit};
use crate::command::{status, wait};
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::Session;

const STATE_TIMEOUT: Duration = Duration::from_secs(120);
/// The failover is submitted before its target starts, so that the target cannot follow the former
/// primary.
const SUBMIT_ONLY: WaitArgs = WaitArgs {
    yes: true,
    no_wait: true,
};

pub(super) async fn accept(session: &Session, restored: &Restored, names: Vec<String>) -> Result {
    let (member, until) = (&restored.member, &restored.until);
    let former = status::fetch(session).await?;
    let found = former.member(member).filter(|it| is_eligible(it));
    let found = found.ok_or_else(|| {
        CtlError::Refused(format!(
            "{member} cannot be promoted: change its tags, or restore on another member with --on"
        ))
    })?;
    if restored.is_placed && !found.tags.contains_key("stopped") {
        return Err(CtlError::Refused(format!(
            "{member} was started on the restored data, and may have replayed later changes: run `pgha-ctl restore --to` again"
        )));
    }
    if !restored.is_placed {
        let served = former.primary.is_some();
        if served {
            archive_final_wal(session, member).await;
        }
        if let Err(error) = install_restored_data(session, member, names.clone()).await {
            // If only the reply was lost, the data is installed, and a retry continues from there.
            let is_as_before = pending_restore(session)
                .await
                .is_ok_and(|now| !now.is_placed);
            if served && is_as_before {
                submit_for_members(session, Change::Start, names).await?;
            }
            return Err(error);
        }
    }
    wait_for_restart(session, member).await?;
    let mut contact = session.contact().await?;
    let request = change::failover_request(session, &contact, member.clone());
    let submitted = contact.client.failover(request);
    follow_operation(session, &SUBMIT_ONLY, session.timeout, submitted).await?;
    submit_for_members(session, Change::Start, vec![member.clone()]).await?;
    note(&wait::for_primary(session).await?);
    let others = names.into_iter().filter(|name| name != member).collect();
    submit_for_members(session, Change::Start, others).await?;
    if status::fetch(session).await?.primary.as_ref() != Some(member) {
        return Err(CtlError::Failed(format!(
            "{member} has not become primary, so the cluster was not restored"
        )));
    }
    let later = former.timeline.map_or_else(String::new, |timeline| {
        format!(
            ". To recover later changes, run `pgha-ctl restore --to TIME --timeline {timeline}`"
        )
    });
    let text = format!(
        "the cluster was restored to {until}; the other members will resynchronize from {member}{later}"
    );
    print_done(session, text)
}

async fn install_restored_data(session: &Session, member: &str, names: Vec<String>) -> Result {
    note("stopping PostgreSQL on every member");
    submit_for_members(session, Change::Stop, names).await?;
    let is_stopped = |member: &Member| member.state == "stopped";
    wait_for_member(session, member, "PostgreSQL has not stopped", is_stopped).await?;
    note(&run_on(session, member, What::Place).await?.text);
    Ok(())
}

/// Archives the latest WAL, because the changes discarded now may be needed later.
async fn archive_final_wal(session: &Session, member: &str) {
    if let Err(error) = run_on(session, "", What::Check).await {
        note(&format!(
            "could not archive the latest WAL, so the latest changes will exist only in the old \
             data kept on {member}: {error}"
        ));
    }
}

/// Starts the members that an unfinished [`accept`] has stopped.
pub(super) async fn start_after_cancel(session: &Session, member: &str) -> Result {
    wait_for_restart(session, member).await?;
    let contact = session.contact().await?;
    submit_for_members(session, Change::Start, data_names(&contact)).await
}

async fn submit_for_members(
    session: &Session,
    change: fn(v1::Names) -> Change,
    names: Vec<String>,
) -> Result {
    let change = change(v1::Names { names });
    submit(session, change, DryRun::default()).await.map(drop)
}

/// Waits for the member's sidecar to restart with the swapped data directory.
async fn wait_for_restart(session: &Session, name: &str) -> Result {
    sleep(Duration::from_secs(1)).await;
    let is_back = |member: &Member| member.state != "unreachable";
    wait_for_member(session, name, "the sidecar has not come back", is_back).await
}

async fn wait_for_member(
    session: &Session,
    name: &str,
    why: &str,
    predicate: impl Fn(&Member) -> bool,
) -> Result {
    let missing = |status: &Status| match status.member(name).is_some_and(&predicate) {
        true => None,
        false => Some(format!("{name}: {why}; run the command again once it has")),
    };
    wait::until(session, STATE_TIMEOUT, missing).await.map(drop)
}
