//! `pgha-ctl backup list` and `backup check`.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use pgha_node::context::{Joined, Node};
use pgha_pgbackrest::archive::failing_since;
use pgha_pgbackrest::{Backup, Stanza};
use pgha_proto::v1;
use tokio::time::{Instant, sleep};

use crate::repository::check;
use crate::repository::ownership::wait_until_archiving;
use crate::repository::windows::{self, Coverage, ScanCache, Window};
use crate::{Backups, BoxedProgressFn, POLL_INTERVAL, REPOSITORY_TIMEOUT};

/// How long a check waits for the backup that follows a gap.
const GAP_TIMEOUT: Duration = Duration::from_secs(30);

/// Queries the repository and adds the members' reports.
pub(crate) async fn list(
    node: &Node,
    backups: &Backups,
    joined: &Joined,
    request: v1::ListBackupsRequest,
) -> Result<v1::ListBackupsReply> {
    backups.set_cluster(&joined.raft.state().borrow().state);
    let stanza = match request.skip_repository {
        true => Ok(Stanza::default()),
        false => backups.query_repository(REPOSITORY_TIMEOUT).await,
    };
    let stanza = stanza
        .with_context(|| format!("cannot use backup repository {}", backups.config.repository))?;
    let scanned = match stanza.backups.is_empty() {
        true => Ok(Coverage::default()),
        false => windows::scan(node, backups).await,
    };
    let latest = joined.latest_reports();
    let view = joined.raft.state().borrow().clone();
    let primary = latest.primary(&view);
    let reports = view
        .state
        .members
        .keys()
        .filter_map(|name| latest.report(name));
    let known = reports.filter_map(|report| Some((&report.name, report.backup.as_ref()?)));
    let known: Vec<_> = known.collect();
    let archived_at = known
        .iter()
        .find(|(name, _)| Some(*name) == primary.as_ref());
    let restore_tests = known
        .iter()
        .filter_map(|(name, backup)| Some((name, backup.restore_test.as_ref()?)));
    let restore_test = restore_tests.max_by_key(|(_, restore_test)| restore_test.at);
    let findings = known.iter().flat_map(|(name, backup)| {
        let each = backup.findings.values();
        each.map(move |(text, hint)| format!("{name}: {text}; {hint}"))
    });
    let restored = known
        .iter()
        .filter_map(|(name, backup)| Some((name, backup.restored.clone()?)))
        .max_by_key(|(_, restored)| restored.at);
    let running = known
        .iter()
        .filter_map(|(name, backup)| Some(format!("{name}: {}", backup.runs.as_ref()?)));
    let seconds = |at: i64| u64::try_from(at).unwrap_or_default();
    let set = |backup: Backup| v1::BackupSet {
        label: backup.label,
        kind: backup.kind.to_string(),
        started: seconds(backup.started),
        ended: seconds(backup.ended),
        bytes: backup.bytes,
        stored_bytes: backup.stored_bytes,
        start_lsn: backup.start.to_string(),
        timeline: backup.timeline.0,
        has_errors: backup.has_errors,
    };
    let unknown = scanned
        .as_ref()
        .err()
        .map(|why| format!("could not determine the recovery windows: {why:#}"));
    // The primary reports this until it knows that the archived WAL is its own.
    let is_foreign = known.iter().any(|(_, backup)| backup.is_unclaimed);
    let window = |it: Window| v1::RecoveryWindow {
        backup: it.backup,
        from: seconds(it.from),
        until: (it.until >= it.from).then(|| seconds(it.until)),
        next_wal_file: it.end,
    };
    let coverage = scanned.unwrap_or_default();
    let windows = coverage
        .windows
        .into_iter()
        .filter(|_| !is_foreign)
        .map(window)
        .collect();
    Ok(v1::ListBackupsReply {
        recovery: Some(v1::RecoveryWindows {
            timeline: view.state.lineage.head.0,
            windows,
        }),
        repository: backups.config.repository.to_string(),
        backups: stanza.backups.into_iter().map(set).collect(),
        archived_at: archived_at.and_then(|(_, backup)| backup.archived_at),
        proof: restore_test.map(|(name, restore_test)| v1::Proof {
            member: name.to_string(),
            at: restore_test.at,
            seconds: restore_test.seconds,
            failed: restore_test.failed.clone(),
        }),
        running: running.collect(),
        troubles: findings.chain(unknown).chain(coverage.damage).collect(),
        restored: restored.map(|(name, restored)| v1::Restored {
            member: name.to_string(),
            until: restored.until,
            is_placed: restored.is_placed,
        }),
    })
}

/// Writes a WAL file and waits until the repository has it.
pub(crate) async fn check(node: &Node, backups: &Backups, is_operator: bool) -> Result<String> {
    // A repository that was just repaired may lack the cluster's stanza.
    if !backups.query_repository(REPOSITORY_TIMEOUT).await?.exists {
        if let Some(why) = check::lost_repository_error(backups) {
            bail!(why);
        }
        check::create_stanza(backups).await?;
    }
    backups.repository_changed.notify_one();
    wait_until_archiving(node, backups, is_operator).await?;
    let checked = backups.tool.run("check", &[], |_| {}).await;
    checked.map_err(|failure| match failing_since(&backups.config.directory) {
        Some((_, why)) => anyhow!("{failure}: {why}"),
        None => failure.into(),
    })?;
    let repository = &backups.config.repository;
    Ok(format!(
        "WAL archiving from the primary to {repository} works"
    ))
}

/// Lists the whole archive, and fails unless the repository can restore the present.
pub(crate) async fn check_continuity(
    node: &Node,
    backups: &Backups,
    on_progress: &BoxedProgressFn,
) -> Result<()> {
    *backups.scan_cache.lock().await = ScanCache::default();
    let Some(problem) = windows::scan(node, backups).await?.problem else {
        return Ok(());
    };
    on_progress(format!("{problem}: waiting for a full backup"));
    backups.state().last_failure = None;
    let until = Instant::now() + GAP_TIMEOUT;
    while Instant::now() < until {
        if backups
            .state()
            .coverage
            .as_ref()
            .is_some_and(|it| it.problem.is_none())
        {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    bail!("{problem}; `pgha-ctl backup list` shows the full backup that follows it")
}
