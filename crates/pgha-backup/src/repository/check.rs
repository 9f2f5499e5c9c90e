//! Checks that the backup repository is reachable and is the same for all members.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use pgha_core::Level;
use pgha_data::effective_user_name;
use pgha_node::context::{Joined, Node};
use pgha_pgbackrest::Stanza;
use pgha_pgbackrest::archive::{failing_since, is_known_repository, record_repository};
use pgha_proto::v1;
use pgha_proto::v1::run_backup_request::What;
use tokio::time::{Instant, timeout};

use crate::conf::reload_credentials;
use crate::requests::run_on;
use crate::{Backups, BoxedProgressFn, message};

const POLL_INTERVAL: Duration = Duration::from_secs(600);
const RETRY_DELAY: Duration = Duration::from_secs(60);
const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(60);
const MEMBER_TIMEOUT: Duration = Duration::from_secs(70);
/// While the cluster has no primary yet.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn watch(node: Arc<Node>, backups: Arc<Backups>) {
    loop {
        reload_credentials(&node.config, &backups);
        if let Some(joined) = node.joined() {
            backups.set_cluster(&joined.raft.state().borrow().state);
        }
        let joined = node.joined();
        let pause = match joined.and_then(|joined| Some((joined, primary(joined)?))) {
            None => STARTUP_POLL_INTERVAL,
            Some((_, primary)) if primary == node.config.name.as_str() => {
                check_on_primary(&backups).await
            }
            Some((joined, _)) => check_on_replica(joined, &backups).await,
        };
        let until = Instant::now() + pause;
        // Archiving that starts to fail may indicate a lost repository.
        while Instant::now() < until
            && failing_since(&backups.config.directory).is_none_or(|_| pause < POLL_INTERVAL)
        {
            tokio::select! {
                () = tokio::time::sleep(pause.min(RETRY_DELAY)) => {}
                () = backups.repository_changed.notified() => break,
            }
        }
    }
}

fn primary(joined: &Joined) -> Option<String> {
    let view = joined.raft.state().borrow().clone();
    Some(joined.latest_reports().primary(&view)?.to_string())
}

/// Creates the cluster's stanza if the repository never had one. Returns the delay until the next
/// check.
async fn check_on_primary(backups: &Backups) -> Duration {
    if let Err(why) = upgrade_stanza(backups).await {
        backups.state().read_error = Some(message(why));
        return RETRY_DELAY;
    }
    let Ok(stanza) = backups.query_repository(REPOSITORY_TIMEOUT).await else {
        return RETRY_DELAY;
    };
    let directory = &backups.config.directory;
    if stanza.exists {
        record_repository(directory, &backups.config.repository.to_string());
        if !stanza.is_partial {
            return POLL_INTERVAL;
        }
    } else if lost_repository_error(backups).is_some() {
        return RETRY_DELAY;
    }
    match create_stanza(backups).await {
        Ok(()) => STARTUP_POLL_INTERVAL,
        Err(_) => RETRY_DELAY,
    }
}

/// Upgrades the stanza after a major version change. Earlier backups stay in it.
async fn upgrade_stanza(backups: &Backups) -> Result<()> {
    let former = backups.state().former_systems.clone();
    if former.is_empty() {
        return Ok(());
    }
    let found = backups
        .tool
        .info(REPOSITORY_TIMEOUT)
        .await
        .ok()
        .and_then(|stanza| stanza.system);
    if found.is_some_and(|found| former.contains(&found)) {
        let upgraded = backups.tool.run("stanza-upgrade", &[], |_| {}).await;
        upgraded.map_err(|failure| anyhow!(with_hint(backups, failure.text)))?;
        tracing::info!("updated the backup repository's stanza for the current PostgreSQL version");
    }
    Ok(())
}

/// The reason for not reinitializing an empty repository that once had backups: it may be the mount
/// point of an unmounted disk, and backups would go to the wrong disk.
pub(crate) fn lost_repository_error(backups: &Backups) -> Option<String> {
    let repository = backups.config.repository.to_string();
    let was_there = is_known_repository(&backups.config.directory, &repository);
    was_there.then(|| {
        "the repository is empty but previously had backups: mount it, or run `pgha-ctl backup \
         now` to reinitialize it"
            .to_owned()
    })
}

/// Detects a stanza that belongs to another cluster with the same name, such as an earlier test
/// cluster or another team's.
pub(crate) fn foreign_cluster_error(backups: &Backups, stanza: &Stanza) -> Option<String> {
    let (own, found) = (backups.state().system?, stanza.system?);
    if own == found {
        return None;
    }
    let name = &backups.tool.stanza;
    let last = stanza.backups.last();
    let last = last.and_then(|backup| jiff::Timestamp::from_second(backup.ended).ok());
    let last = last.map_or_else(String::new, |last| format!(", last backup {last}"));
    Some(format!(
        "the repository holds backups of a different cluster named {name} (system identifier \
         {found}{last}); this cluster's identifier is {own}. Set a different backup.repository \
         or, if the other cluster no longer exists, move archive/{name} and backup/{name} out of \
         the repository"
    ))
}

/// Adds a hint to two pgBackRest errors. It names an unwritable directory but no fix, and reports a
/// PostgreSQL that is too new for it as missing.
pub(crate) fn with_hint(backups: &Backups, why: String) -> String {
    if why.contains("unable to find primary cluster") {
        return format!(
            "{why}: pgBackRest may be too old for this PostgreSQL version; upgrade pgBackRest"
        );
    }
    let mut options = backups.config.repository.options();
    let path = options.find_map(|(name, value)| (name == "repo1-path").then_some(value));
    let (Some(path), true) = (path, why.contains("Permission denied")) else {
        return why;
    };
    let path = shlex::try_quote(path).unwrap_or_default();
    let user = effective_user_name().unwrap_or_else(|| "postgres".to_owned());
    format!(
        "{why}: run `sudo mkdir -p {path} && sudo chown -R {user} {path}` on the repository host"
    )
}

pub(crate) async fn create_stanza(backups: &Backups) -> Result<()> {
    let made = backups.tool.run("stanza-create", &[], |_| {}).await;
    let made = made.map_err(|failure| with_hint(backups, failure.text));
    backups.state().stanza_create_error = made.as_ref().err().cloned();
    made.map_err(anyhow::Error::msg)?;
    backups.claim_due.notify_one();
    tracing::info!(repository = %backups.config.repository, "the backup repository is ready");
    Ok(())
}

/// Creates a missing stanza for a manual backup, without waiting any longer for a lost repository
/// to return.
pub(crate) async fn ensure_stanza(backups: &Backups, on_progress: &BoxedProgressFn) -> Result<()> {
    if backups.query_repository(REPOSITORY_TIMEOUT).await?.exists {
        return Ok(());
    }
    let repository = &backups.config.repository;
    on_progress(format!(
        "{repository} has no backups of this cluster: initializing it"
    ));
    create_stanza(backups).await?;
    backups.query_repository(REPOSITORY_TIMEOUT).await.map(drop)
}

/// Returns the delay until the next check.
async fn check_on_replica(joined: &Joined, backups: &Backups) -> Duration {
    match find_wal(backups, last_archived_by_primary(joined)).await {
        Ok(()) => POLL_INTERVAL,
        Err(_) => RETRY_DELAY,
    }
}

/// Detects a repository directory that is local to this host. After a failover its backups would
/// start from scratch, and WAL would be missing.
pub(crate) async fn find_wal(backups: &Backups, archived: Option<String>) -> Result<()> {
    let stanza = backups.query_repository(REPOSITORY_TIMEOUT).await?;
    if stanza.exists {
        let config = &backups.config;
        record_repository(&config.directory, &config.repository.to_string());
    }
    // WAL file names of older timelines sort before those of newer ones.
    let Some(missing) = archived.filter(|archived| stanza.archived.as_ref() < Some(archived))
    else {
        return Ok(());
    };
    let why = format!(
        "{} is not the same storage here as on the primary: WAL file {missing} is missing",
        backups.config.repository
    );
    backups.state().read_error = Some(why.clone());
    bail!(why)
}

/// Has every other data member look for the WAL file that this primary archived last.
pub(crate) async fn ask_other_members(
    node: &Node,
    backups: &Backups,
    on_progress: &BoxedProgressFn,
) -> Result<()> {
    let joined = node.joined().context("this member has no cluster yet")?;
    let state = Arc::clone(&joined.raft.state().borrow().state);
    if state.level < Level::V0_7 {
        return Ok(());
    }
    let request = v1::RunBackupRequest {
        what: What::FindWal.into(),
        wal_file: (backups.query_repository(REPOSITORY_TIMEOUT).await?.archived)
            .unwrap_or_default(),
        ..v1::RunBackupRequest::default()
    };
    let silent: BoxedProgressFn = Box::new(|_| {});
    let mut errors = Vec::new();
    for (name, _) in state.data_members() {
        if *name == node.config.name {
            continue;
        }
        if joined.latest_reports().report(name).is_none() {
            on_progress(format!("{name} is unreachable, and was not checked"));
            continue;
        }
        match timeout(MEMBER_TIMEOUT, run_on(node, name, request.clone(), &silent)).await {
            Ok(Ok(_)) => on_progress(format!("{name} reads the same repository")),
            Ok(Err(why)) => errors.push(format!("{name}: {why:#}")),
            Err(_) => errors.push(format!("{name} did not answer")),
        }
    }
    match errors.is_empty() {
        true => Ok(()),
        false => bail!("the primary archives, but {}", errors.join("; ")),
    }
}

fn last_archived_by_primary(joined: &Joined) -> Option<String> {
    let view = joined.raft.state().borrow().clone();
    let reports = joined.latest_reports();
    let report = reports.report(&reports.primary(&view)?)?;
    report.backup.as_ref()?.archived.clone()
}
