//! Checks that the backup repository is reachable and is the same for all members.

use std::sync::Arc;
use std::time::Duration;

use pgha_data::effective_user_name;
use pgha_node::context::{Joined, Node};
use pgha_pgbackrest::Stanza;
use pgha_pgbackrest::archive::{failing_since, is_known_repository, record_repository};
use tokio::time::Instant;

use crate::{Backups, Tell, take_credentials};

const ASK: Duration = Duration::from_secs(600);
const ASK_AGAIN: Duration = Duration::from_secs(60);
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// While the cluster has no primary yet.
const SOON: Duration = Duration::from_secs(1);

pub(crate) async fn watch(node: Arc<Node>, backups: Arc<Backups>) {
    loop {
        take_credentials(&node.config, &backups);
        if let Some(joined) = node.joined() {
            backups.belong_to(&joined.raft.state().borrow().state);
        }
        let joined = node.joined();
        let pause = match joined.and_then(|joined| Some((joined, primary(joined)?))) {
            None => SOON,
            Some((_, primary)) if primary == node.config.name.as_str() => lead(&backups).await,
            Some((joined, _)) => follow(joined, &backups).await,
        };
        let until = Instant::now() + pause;
        // Archiving that starts to fail may indicate a lost repository.
        while Instant::now() < until
            && failing_since(&backups.config.directory).is_none_or(|_| pause < ASK)
        {
            tokio::select! {
                () = tokio::time::sleep(pause.min(ASK_AGAIN)) => {}
                () = backups.changed.notified() => break,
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
async fn lead(backups: &Backups) -> Duration {
    if let Err(why) = follow_version(backups).await {
        backups.known().unreadable = Some(why);
        return ASK_AGAIN;
    }
    let Ok(stanza) = backups.ask(ANSWER_MAX).await else {
        return ASK_AGAIN;
    };
    let directory = &backups.config.directory;
    if stanza.exists {
        record_repository(directory, &backups.config.repository.to_string());
        if !stanza.is_partial {
            return ASK;
        }
    } else if lost(backups).is_some() {
        return ASK_AGAIN;
    }
    match make(backups).await {
        Ok(()) => SOON,
        Err(_) => ASK_AGAIN,
    }
}

/// Upgrades the stanza after a major version change. Earlier backups stay in it.
async fn follow_version(backups: &Backups) -> Result<(), String> {
    let former = backups.known().former_systems.clone();
    if former.is_empty() {
        return Ok(());
    }
    let found = backups
        .tool
        .info(ANSWER_MAX)
        .await
        .ok()
        .and_then(|stanza| stanza.system);
    if found.is_some_and(|found| former.contains(&found)) {
        let upgraded = backups.tool.run("stanza-upgrade", &[], |_| {}).await;
        upgraded.map_err(|failure| with_way_out(backups, failure.text))?;
        tracing::info!("the repository for backups goes on with the data of the other version");
    }
    Ok(())
}

/// The reason for not reinitializing an empty repository that once had backups: it may be the mount
/// point of an unmounted disk, and backups would go to the wrong disk.
pub(crate) fn lost(backups: &Backups) -> Option<String> {
    let repository = backups.config.repository.to_string();
    let was_there = is_known_repository(&backups.config.directory, &repository);
    was_there.then(|| {
        "it is empty, and had backups: mount it, or let `pgha-ctl backup now` begin anew".to_owned()
    })
}

/// Detects a stanza that belongs to another cluster with the same name, such as an earlier test
/// cluster or another team's.
pub(crate) fn of_another(backups: &Backups, stanza: &Stanza) -> Option<String> {
    let (own, found) = (backups.known().system?, stanza.system?);
    if own == found {
        return None;
    }
    let name = &backups.tool.stanza;
    let last = stanza.backups.last();
    let last = last.and_then(|backup| jiff::Timestamp::from_second(backup.ended).ok());
    let last = last.map_or_else(String::new, |last| format!(", last backup {last}"));
    Some(format!(
        "it has the backups of another cluster named {name} (system identifier {found}{last}), and this one is {own}: give this \
         cluster another backup.repository. If the other one is no more, move its directories archive/{name} and backup/{name} \
         away"
    ))
}

/// Adds a hint to two pgBackRest errors. It names an unwritable directory but no fix, and reports a
/// PostgreSQL that is too new for it as missing.
pub(crate) fn with_way_out(backups: &Backups, why: String) -> String {
    if why.contains("unable to find primary cluster") {
        return format!(
            "{why}: pgBackRest may be too old for this PostgreSQL: install a newer one"
        );
    }
    let mut options = backups.config.repository.options();
    let path = options.find_map(|(name, value)| (name == "repo1-path").then_some(value));
    let (Some(path), true) = (path, why.contains("Permission denied")) else {
        return why;
    };
    let path = shlex::try_quote(path).unwrap_or_default();
    let user = effective_user_name().unwrap_or_else(|| "postgres".to_owned());
    format!("{why}: `sudo mkdir -p {path} && sudo chown -R {user} {path}` on the host that has it")
}

pub(crate) async fn make(backups: &Backups) -> Result<(), String> {
    let made = backups.tool.run("stanza-create", &[], |_| {}).await;
    let made = made.map_err(|failure| with_way_out(backups, failure.text));
    backups.known().unmade = made.as_ref().err().cloned();
    made?;
    tracing::info!(repository = %backups.config.repository, "the repository for backups is ready");
    Ok(())
}

/// Creates a missing stanza for a manual backup, without waiting any longer for a lost repository
/// to return.
pub async fn begin_anew(backups: &Backups, tell: &Tell) -> Result<(), String> {
    if backups.ask(ANSWER_MAX).await?.exists {
        return Ok(());
    }
    let repository = &backups.config.repository;
    tell(format!(
        "{repository} has no backups of this cluster, and begins anew"
    ));
    make(backups).await?;
    backups.ask(ANSWER_MAX).await.map(drop)
}

/// Detects a repository directory that is local to this host. After a failover its backups would
/// start from scratch, and WAL would be missing.
async fn follow(joined: &Joined, backups: &Backups) -> Duration {
    let archived = of_primary(joined);
    let Ok(stanza) = backups.ask(ANSWER_MAX).await else {
        return ASK_AGAIN;
    };
    if stanza.exists {
        let config = &backups.config;
        record_repository(&config.directory, &config.repository.to_string());
    }
    // WAL file names of older timelines sort before those of newer ones.
    if let Some(archived) = archived.filter(|archived| stanza.archived.as_ref() < Some(archived)) {
        backups.known().unreadable = Some(format!(
            "{} is another place here than on the primary: it lacks {archived}",
            backups.config.repository
        ));
        return ASK_AGAIN;
    }
    ASK
}

fn of_primary(joined: &Joined) -> Option<String> {
    let view = joined.raft.state().borrow().clone();
    let seen = joined.latest_reports();
    let report = seen.report(&seen.primary(&view)?)?;
    report.backup.as_ref()?.archived.clone()
}
