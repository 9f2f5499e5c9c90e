//! `pgha-ctl restore`: point-in-time recovery (PITR) of the whole cluster.

use pgha_proto::json::outcome::Change as Done;
use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1::order_request::Change;
use pgha_proto::v1::run_backup_request::What;
use pgha_proto::v1::{self, Restored};
use tokio::time::{Duration, sleep};

use super::backup::{request, run_on_member};
use super::change::{self, WAIT_FOR_COMPLETION, print, print_done};
use super::follow::follow_operation;
use super::operate::{data_names, submit};
use super::{status, wait};
use crate::cli::operate::{RestoreArgs, RestoreCommand};
use crate::cli::{DryRun, WaitArgs};
use crate::confirm::Permission;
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

pub(crate) async fn run(session: &Session, args: RestoreArgs) -> Result {
    match args.word {
        None => {
            let member = match args.on {
                Some(member) => member,
                None => pick_replica(session).await?,
            };
            let earlier = pending_restore(session)
                .await
                .ok()
                .filter(|it| it.member != member);
            let target = args.to.map(|target| target.to_string());
            let request = v1::RunBackupRequest {
                target: target.unwrap_or_default(),
                timeline: args.timeline,
                member,
                ..request(What::Restore)
            };
            let restored = run_on_member(session, request, &WAIT_FOR_COMPLETION).await?;
            if let Some(earlier) = earlier {
                note(&format!(
                    "{} still has an earlier restore: `pgha-ctl restore accept` and `cancel` use the newest",
                    earlier.member
                ));
            }
            print(session, restored)
        }
        Some(RestoreCommand::Accept { yes }) => accept(session, Permission::from_flag(yes)?).await,
        Some(RestoreCommand::Cancel) => cancel(session).await,
    }
}

async fn pick_replica(session: &Session) -> Result<String> {
    let members = status::fetch(session).await?.members.into_iter();
    let replicas = members.filter(|member| member.role == "replica" && member.is_following());
    // Any replica will do for an inspection.
    let replica = replicas.min_by_key(|member| !is_eligible(member));
    replica.map(|member| member.name).ok_or_else(|| {
        CtlError::Refused(
            "there is no streaming replica to restore on: specify a member with --on (the \
             primary's data is kept until you accept the restore)"
                .to_owned(),
        )
    })
}

fn is_eligible(member: &Member) -> bool {
    let excludes = |(key, value): (&String, &String)| {
        ["apply_delay", "drained", "excluded"].contains(&key.as_str())
            || (key == "priority" && value == "0")
    };
    !member.tags.iter().any(excludes)
}

/// Runs a backup operation on the given member.
async fn run_on(session: &Session, member: &str, what: What) -> Result<Done> {
    let request = v1::RunBackupRequest {
        member: member.to_owned(),
        ..request(what)
    };
    run_on_member(session, request, &WAIT_FOR_COMPLETION).await
}

async fn pending_restore(session: &Session) -> Result<Restored> {
    let mut client = session.contact().await?.backup_client().await?;
    let request = v1::ListBackupsRequest {
        skip_repository: true,
    };
    let restored = session.send_once(client.list(request)).await?.restored;
    let none =
        "no restore is pending on a reachable member: run `pgha-ctl restore --to TIME` first";
    restored.ok_or_else(|| CtlError::Refused(none.to_owned()))
}

async fn accept(session: &Session, permission: Permission) -> Result {
    let restored = pending_restore(session).await?;
    let (member, until) = (&restored.member, &restored.until);
    permission.obtain(&format!(
        "Switch the cluster to the data restored on {member}, as of {until}? All later changes \
         WILL BE LOST, and the cluster is unavailable until {member} is primary."
    ))?;
    let contact = session.contact().await?;
    if contact.records_operations() && !restored.is_placed {
        return print(session, run_on(session, member, What::Accept).await?);
    }
    accept_step_by_step(session, &restored, data_names(&contact)).await
}

/// Accepts a restore in a cluster that does not run operations yet.
async fn accept_step_by_step(session: &Session, restored: &Restored, names: Vec<String>) -> Result {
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

async fn cancel(session: &Session) -> Result {
    let restored = pending_restore(session).await?;
    let discarded = run_on(session, &restored.member, What::GiveUp).await?;
    session.effects.add(&discarded.text);
    if restored.is_placed {
        wait_for_restart(session, &restored.member).await?;
        let contact = session.contact().await?;
        submit_for_members(session, Change::Start, data_names(&contact)).await?;
    }
    print(session, discarded)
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
