//! Backup problems with hints, for `pgha-ctl doctor`, alerts and notifications.

use std::collections::BTreeMap;
use std::time::Duration;

use pgha_core::report::{BackupReport, Finding, Restored};
use pgha_node::context::Node;
use pgha_pgbackrest::Backup;
use pgha_pgbackrest::archive::{failing_since, gap};

use crate::repository::foreign_backups;
use crate::repository::ownership::Archiving;
use crate::{BackupState, Backups, now, time};

/// A claim to the repository takes less than this.
const PENDING_MAX: Duration = Duration::from_secs(60);
/// A gap is reported for long enough to be notified, even if the backup of a small cluster closes it.
const GAP_REPORT_MIN: Duration = Duration::from_secs(45);
/// Grace period for archiving failures: PostgreSQL tries three times within seconds, and a
/// repository may restart.
const FAILING_SECONDS: i64 = 180;
const OVERDUE_SECONDS: i64 = 6 * 3600;

/// The current backup findings as text and hint, keyed by stable names.
pub(crate) fn all(backups: &Backups, is_primary: bool) -> BTreeMap<String, (String, String)> {
    let directory = &backups.config.directory;
    let repository = &backups.config.repository;
    let mut found = BTreeMap::new();
    let mut add = |name: &str, text: String, hint: &str| {
        found.insert(name.to_owned(), (text, hint.to_owned()));
    };
    // Before taking the lock, for which other tasks would wait as long as the disk stalls.
    let files = is_primary.then(|| (failing_since(directory), gap(directory)));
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
    if let Some(why) = known.stanza.as_ref().and_then(|it| it.other_error.as_ref()) {
        let text = format!("cannot use an additional backup repository: {why}");
        let hint = "fix it, or remove its options; WAL accumulates until every repository has it";
        add("additional", text, hint);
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
    of_archive(&known, &mut add);
    let newest = known
        .stanza
        .as_ref()
        .and_then(|stanza| stanza.backups.last());
    if let Some(Backup { label, .. }) = newest.filter(|backup| backup.has_errors) {
        let hint = "once `pgha-ctl verify` finds no corruption, run `pgha-ctl backup now --kind full`; until then, no intact backup expires";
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
        let hint =
            "pgha retries after 10 minutes or more; run `pgha-ctl backup now` to retry immediately";
        add("backup", text, hint);
    }
    let stanza = known.stanza.as_ref();
    let due = stanza.and_then(|stanza| backups.config.schedule.get().due(now(), &stanza.backups));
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

/// The problems of the archive as a whole, each with its name and hint.
fn of_archive(known: &BackupState, mut add: impl FnMut(&str, String, &str)) {
    match &known.archiving {
        Archiving::Refused(other) => add(
            "owner",
            format!(
                "WAL archiving and backups are stopped, because another cluster with the same data uses the repository: {other}"
            ),
            "if this cluster is a copy, give it a different backup.repository; otherwise stop the other one, then run `pgha-ctl backup check`",
        ),
        Archiving::Pending(why)
            if known
                .pending_since
                .is_some_and(|it| it.elapsed() > PENDING_MAX) =>
        {
            add(
                "owner",
                format!("WAL archiving has not started: {why}"),
                "fix the repository, or run `pgha-ctl resume` if the cluster is paused",
            );
        }
        Archiving::On(_) if let Some(why) = &known.record_error => add(
            "owner",
            format!("pgha-owner.json in the repository cannot be updated: {why}"),
            "make that file writable, and expire its old versions if the bucket keeps them; archiving continues, but would not resume after a restart of all members",
        ),
        _ => {}
    }
    if let Some(problem) = known.coverage.as_ref().and_then(|it| it.problem.clone()) {
        add(
            "gap",
            problem,
            "pgha takes a full backup automatically; `pgha-ctl backup list` shows which times can be restored",
        );
    } else if let Some((problem, _)) = known
        .last_gap
        .as_ref()
        .filter(|(_, at)| at.elapsed() < GAP_REPORT_MIN)
    {
        add(
            "gap",
            format!("until the last backup: {problem}"),
            "`pgha-ctl backup list` shows which times can be restored",
        );
    }
    if let Some((_, why)) = known
        .scan_error
        .as_ref()
        .filter(|(since, _)| now() - since > FAILING_SECONDS)
    {
        add(
            "windows",
            format!("it is unknown which times can be restored: {why}"),
            "fix the cause, then run `pgha-ctl backup check`",
        );
    }
    let mut kept = known.stanza.iter().flat_map(|stanza| &stanza.backups);
    if let Some(Backup { label, .. }) = kept.find(|backup| backup.is_future(now())) {
        add(
            "date",
            format!(
                "backup {label} is dated in the future, and pgBackRest refuses backups whose labels sort before it"
            ),
            "correct the clocks, and remove that backup: see docs/backup.md",
        );
    }
}

/// Warns while the retention policy is suspended.
pub(crate) fn publish_warning(node: &Node, backups: &Backups) {
    let known = backups.state();
    let warning = (known.is_primary && known.keeps_other_history).then(|| Finding {
        text: "no backup expires, because the repository also has another history of this cluster"
            .to_owned(),
        hint: "when you no longer need that history, run `pgha-ctl backup now --resume-expiry`"
            .to_owned(),
    });
    let stored = known.stanza.as_ref().map_or(&[][..], |it| &it.backups);
    let last = known.last_foreign_backup.as_deref();
    let is_unchosen = known.is_primary && foreign_backups::suspend_expiry(backups, last, stored);
    let unchosen = is_unchosen.then(|| Finding {
        text: "no backup expires, because the repository has backups from before pgha".to_owned(),
        hint: "choose a retention for all of them: set backup.keep on every member".to_owned(),
    });
    node.findings.warn("backup retention", warning.or(unchosen));
}

/// Publishes the findings for `status` and the other members, and clears resolved ones.
pub(crate) fn publish(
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
