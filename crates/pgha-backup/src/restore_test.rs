//! Restore tests: restores the last backup into a scratch directory, reads all its data, and
//! removes it. Only a restore shows that a backup is usable.

use std::path::Path;
use std::sync::Arc;

use pgha_core::report::{MemberReport, RestoreTest};
use pgha_node::context::Node;
use pgha_pgbackrest::{Backup, Target};
use pgha_proto::v1;
use pgha_proto::v1::run_backup_request::What;
use tokio::time::Instant;

use crate::history::Start;
use crate::recovery::{Purpose, Recovery, Stop};
use crate::{Backups, Tell, Work, create, now};

const FILE: &str = "proof.json";

/// The result of the last restore test on this member, including one from before a restart.
pub(crate) fn last(directory: &Path) -> Option<RestoreTest> {
    let text = std::fs::read(directory.join(FILE)).ok()?;
    serde_json::from_slice(&text).ok()
}

/// Whether a restore test is due, based on the latest one of any member. The first is scheduled
/// from the first backup.
pub(crate) fn is_due(backups: &Backups, kept: &[Backup], reports: &[&MemberReport]) -> bool {
    let proofs = reports
        .iter()
        .filter_map(|report| report.backup.as_ref()?.restore_test.as_ref());
    let last = proofs.map(|proof| proof.at).max();
    let last = last.and_then(|at| i64::try_from(at).ok());
    let Some(since) = last.or_else(|| Some(kept.first()?.ended)) else {
        return false;
    };
    let next = backups.config.restore_test.next_after(since);
    next.is_some_and(|next| next <= now())
}

/// Runs a restore test on an eligible replica, or else on this member.
pub(crate) async fn prove_somewhere(
    node: &Arc<Node>,
    backups: &Arc<Backups>,
    tell: Tell,
) -> Result<String, String> {
    if let Some(name) = create::spare(node) {
        let request = v1::RunBackupRequest {
            what: What::Proof.into(),
            ..v1::RunBackupRequest::default()
        };
        let proven = create::run_on(node, &name, request, &tell).await;
        return proven.map_err(|why| format!("{name}: {why}"));
    }
    prove(node, backups, tell).await
}

/// Runs a restore test on this member and records the outcome.
pub async fn prove(node: &Arc<Node>, backups: &Arc<Backups>, tell: Tell) -> Result<String, String> {
    let work = backups.begin("a trial of a restore runs")?;
    let stanza = backups.ask(crate::list::ANSWER_MAX).await?;
    if stanza.backups.is_empty() {
        return Err("there is no backup yet: make one with `pgha-ctl backup now`".to_owned());
    }
    let start = Start::find(&backups.tool, &Target::Latest, None, None).await?;
    let began = Instant::now();
    let outcome = try_it(node, backups, &start, &work, &tell).await;
    let label = start.backup.label;
    let seconds = began.elapsed().as_secs();
    let proof = RestoreTest {
        at: u64::try_from(now()).unwrap_or_default(),
        seconds,
        failed: outcome.as_ref().err().cloned(),
    };
    let written = serde_json::to_vec(&proof).map_err(std::io::Error::other);
    let written =
        written.and_then(|text| std::fs::write(backups.config.directory.join(FILE), text));
    if let Err(error) = written {
        tracing::warn!(%error, "the outcome of the trial is not noted, so it is repeated after a restart");
    }
    backups.known().proof = Some(proof);
    match outcome {
        Ok(()) => {
            let name = &node.config.name;
            let text = format!("{label} was restored on {name} and read in {seconds} s");
            tracing::info!("{text}");
            Ok(text)
        }
        Err(why) => {
            tracing::error!(why, "the backup {label} could not be restored");
            Err(why)
        }
    }
}

async fn try_it(
    node: &Node,
    backups: &Backups,
    start: &Start,
    work: &Work,
    tell: &Tell,
) -> Result<(), String> {
    let server = node.server.as_ref();
    let server = server.ok_or("a witness has no PostgreSQL")?;
    let directory = backups.config.directory.join("proof");
    let recovery = Recovery::beside(server, backups, directory, Purpose::Trial);
    let say = |text: &str| {
        tell(text.to_owned());
        work.goes_on(format!("a trial of a restore runs: {text}"));
    };
    recovery.remove().await?;
    let told = |text: String| say(&text);
    let tried = async {
        let label = &start.backup.label;
        say(&format!("{label} is restored"));
        recovery.restore(start, &told).await?;
        let stop = Stop::Consistent;
        let running = recovery.recover(&start.line, &stop, &told).await?;
        say("everything is read");
        running.read_all().await?;
        running.stop().await
    };
    let tried = tried.await;
    recovery.remove().await?;
    tried
}
