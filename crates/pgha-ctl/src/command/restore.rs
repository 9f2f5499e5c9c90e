//! `pgha-ctl restore`: point-in-time recovery (PITR) of the whole cluster.

use std::time::Duration;

use pgha_proto::json::outcome::Change as Done;
use pgha_proto::json::status::{Member, Status};
use pgha_proto::v1::order_request::Change;
use pgha_proto::v1::run_backup_request::What;
use pgha_proto::v1::{self, Restored};
use tokio::time::sleep;

use super::backup::{request, run_on_member};
use super::change::{WAIT_FOR_COMPLETION, print};
use super::operate::{data_names, submit};
use super::{status, wait};
use crate::cli::DryRun;
use crate::cli::operate::{RestoreArgs, RestoreCommand};
use crate::confirm::Permission;
use crate::error::{CtlError, Result};
use crate::output::note;
use crate::session::Session;

/// A sidecar restarts within this time after it has swapped its data directory.
const RESTART_DELAY: Duration = Duration::from_secs(1);
const RESTART_TIMEOUT: Duration = Duration::from_secs(120);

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
    if restored.is_placed {
        return Err(CtlError::Refused(format!(
            "an earlier `restore accept` was interrupted on {member}: run `pgha-ctl restore \
             cancel`, then restore again"
        )));
    }
    permission.obtain(&format!(
        "Switch the cluster to the data restored on {member}, as of {until}? All later changes \
         WILL BE LOST, and the cluster is unavailable until {member} is primary."
    ))?;
    print(session, run_on(session, member, What::Accept).await?)
}

async fn cancel(session: &Session) -> Result {
    let restored = pending_restore(session).await?;
    let discarded = run_on(session, &restored.member, What::GiveUp).await?;
    session.effects.add(&discarded.text);
    if restored.is_placed {
        start_after_cancel(session, &restored.member).await?;
    }
    print(session, discarded)
}

/// Starts the members that an interrupted `restore accept` has stopped.
async fn start_after_cancel(session: &Session, name: &str) -> Result {
    sleep(RESTART_DELAY).await;
    let missing = |status: &Status| {
        let is_back = status.member(name).is_some_and(status::is_reachable);
        (!is_back).then(|| format!("{name} is not back yet: run `pgha-ctl start --all` once it is"))
    };
    let contact = wait::contact_when(session, RESTART_TIMEOUT, missing).await?;
    let names = data_names(&contact);
    let start = Change::Start(v1::Names { names });
    submit(session, start, DryRun::default()).await.map(drop)
}
