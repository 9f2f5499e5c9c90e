//! Lists backups for `pgha-ctl backup`, and reports backup problems with hints for
//! `pgha-ctl doctor`, alerts and notifications.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::report::{BackupReport, Finding, Restored};
use pgha_data::files::blocking_io;
use pgha_node::context::{Joined, Node};
use pgha_pgbackrest::Backup;
use pgha_pgbackrest::archive::{failing_since, gap};
use pgha_proto::v1;

use crate::{Backups, now, repository};

pub(crate) const REPOSITORY_TIMEOUT: Duration = Duration::from_secs(30);

/// Queries the repository and adds the members' reports.
pub(crate) async fn list(
    backups: &Backups,
    joined: &Joined,
) -> Result<v1::ListBackupsReply, String> {
    backups.set_cluster(&joined.raft.state().borrow().state);
    let stanza = backups.query_repository(REPOSITORY_TIMEOUT).await;
    let stanza = stanza.map_err(|why| {
        format!(
            "cannot use backup repository {}: {why}",
            backups.config.repository
        )
    })?;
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
        .find_map(|(name, backup)| Some((name, backup.restored.clone()?)));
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
    Ok(v1::ListBackupsReply {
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
        troubles: findings.collect(),
        restored: restored.map(|(name, restored)| v1::Restored {
            member: name.to_string(),
            until: restored.until,
            is_placed: restored.is_placed,
        }),
    })
}

/// Writes a WAL file and waits until the repository has it.
pub(crate) async fn check(backups: &Backups) -> Result<String, String> {
    // A repository that was just repaired may lack the cluster's stanza.
    if !backups.query_repository(REPOSITORY_TIMEOUT).await?.exists {
        repository::lost_repository_error(backups).map_or(Ok(()), Err)?;
        repository::create_stanza(backups).await?;
    }
    backups.repository_changed.notify_one();
    let checked = backups.tool.run("check", &[], |_| {}).await;
    checked.map_err(
        |failure| match blocking_io(|| failing_since(&backups.config.directory)) {
            Some((_, why)) => format!("{}: {why}", failure.text),
            None => failure.text,
        },
    )?;
    let repository = &backups.config.repository;
    Ok(format!(
        "WAL archiving from the primary to {repository} works"
    ))
}

/// Grace period for archiving failures: PostgreSQL tries three times within seconds, and a
/// repository may restart.
const FAILING_SECONDS: i64 = 180;
const OVERDUE_SECONDS: i64 = 6 * 3600;

/// The current backup findings as text and hint, keyed by stable names.
pub(crate) fn findings(backups: &Backups, is_primary: bool) -> BTreeMap<String, (String, String)> {
    let directory = &backups.config.directory;
    let repository = &backups.config.repository;
    let mut found = BTreeMap::new();
    let mut add = |name: &str, text: String, hint: &str| {
        found.insert(name.to_owned(), (text, hint.to_owned()));
    };
    // Before taking the lock, for which other tasks would wait as long as the disk stalls.
    let files = is_primary.then(|| blocking_io(|| (failing_since(directory), gap(directory))));
    let known = backups.state();
    if let Some(why) = known
        .read_error
        .as_ref()
        .or(known.stanza_create_error.as_ref())
    {
        let text = format!("cannot use backup repository {repository}: {why}");
        let hint =
            "fix the repository or change backup.repository, then run `pgha-ctl backup check`";
        add("place", text, hint);
    }
    if !known.ignored_options.is_empty() {
        add(
            "options",
            format!(
                "pgBackRest ignores part of its configuration: {}",
                known.ignored_options.join(", ")
            ),
            "fix backup.options or the file set in backup.credentials_file; `pgbackrest help \
             backup` lists the valid options",
        );
    }
    if let Some(Restored { until, .. }) = &known.restored {
        let text = format!("the restore to {until} is waiting to be accepted or cancelled");
        add(
            "restore",
            text,
            "run `pgha-ctl restore accept` to use it and discard all later changes, or `pgha-ctl \
             restore cancel` to discard the restore",
        );
    }
    if let Some(restore_test) = &known.restore_test
        && let Some(why) = &restore_test.failed
    {
        let text = format!("test restore of the last backup failed: {why}");
        let hint = "run `pgha-ctl backup now --kind full`, then `pgha-ctl backup prove`";
        add("proof", text, hint);
    }
    let Some((failing, gap)) = files else {
        return found;
    };
    let newest = known
        .stanza
        .as_ref()
        .and_then(|stanza| stanza.backups.last());
    if let Some(Backup { label, .. }) = newest.filter(|backup| backup.has_errors) {
        let hint =
            "once `pgha-ctl verify` finds no corruption, run `pgha-ctl backup now --kind full`";
        add(
            "pages",
            format!("backup {label} contains corrupt pages"),
            hint,
        );
    }
    let is_persistent = |(since, _): &(i64, _)| now() - since > FAILING_SECONDS;
    if let Some((since, why)) = failing.filter(is_persistent) {
        let text = format!(
            "WAL archiving to {repository} has been failing since {}: {why}",
            time(since)
        );
        add(
            "archive",
            text,
            "fix archiving: unarchived WAL is kept up to the limit of backup.wal_max or disk space, and then discarded",
        );
    }
    if let Some(file) = gap {
        let text = format!(
            "the WAL archive has a gap: unarchived WAL up to {file} was discarded because it \
             exceeded backup.wal_max or the available disk space"
        );
        add(
            "gap",
            text,
            "you can restore only to a time before the gap or after the next full backup, which starts automatically",
        );
    }
    if let Some((why, _)) = &known.last_failure {
        let text = format!("the last backup failed: {why}");
        let hint = "pgha retries every 10 minutes; run `pgha-ctl backup now` to retry immediately";
        add("backup", text, hint);
    }
    let stanza = known.stanza.as_ref();
    let due = stanza.and_then(|stanza| backups.config.schedule.due(now(), &stanza.backups));
    if let Some((kind, since)) = due.filter(|(_, since)| now() - since > OVERDUE_SECONDS) {
        let text = format!(
            "the scheduled {kind} backup is overdue: it was due at {}",
            time(since)
        );
        let hint = "check `pgha-ctl backup list` and the primary's log for the cause";
        add("overdue", text, hint);
    }
    found
}

fn time(seconds: i64) -> jiff::Timestamp {
    jiff::Timestamp::from_second(seconds).unwrap_or_default()
}

/// Publishes the findings for `status` and the other members, and clears resolved ones.
pub(crate) fn publish_findings(
    node: &Node,
    before: Option<&BackupReport>,
    now: &BTreeMap<String, (String, String)>,
) {
    for (name, (text, hint)) in now {
        let (text, hint) = (text.clone(), hint.clone());
        let finding = Finding { text, hint };
        let name = format!("backup {name}");
        node.findings.set(&name, Some(finding));
    }
    let before = before.iter().flat_map(|report| report.findings.keys());
    for name in before.filter(|name| !now.contains_key(*name)) {
        node.findings.set(&format!("backup {name}"), None);
    }
}
