//! The repository's contents, parsed from `pgbackrest info --output=json`.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use pgha_core::text::single_line;
use pgha_core::{Lsn, SystemIdentifier, TimelineId};
use serde::Deserialize;

use crate::command::Pgbackrest;
use crate::failure::{Failure, reason};

/// The backup type, ordered from largest to smallest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Kind {
    /// Everything.
    #[default]
    Full,
    /// What has changed since the last full one.
    Differential,
    /// What has changed since the last one.
    Incremental,
}

impl Kind {
    /// All types, largest first.
    pub const ALL: [Self; 3] = [Self::Full, Self::Differential, Self::Incremental];

    /// pgBackRest's name for this type.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Differential => "diff",
            Self::Incremental => "incr",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Full => "full",
            Self::Differential => "differential",
            Self::Incremental => "incremental",
        })
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_match = |kind: &Self| text == kind.as_str() || text == kind.to_string();
        let found = Self::ALL.into_iter().find(is_match);
        found.ok_or_else(|| "expected full, differential or incremental".to_owned())
    }
}

/// One backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backup {
    /// Its name in the repository.
    pub label: String,
    /// Full, or what has changed since another one.
    pub kind: Kind,
    /// The start time, in Unix seconds.
    pub started: i64,
    /// The end time, in Unix seconds. It is the earliest PITR target for this backup.
    pub ended: i64,
    /// The size of the data.
    pub bytes: u64,
    /// The size in the repository, excluding the backups that it depends on.
    pub stored_bytes: u64,
    /// Where its WAL begins.
    pub start: Lsn,
    /// Where its WAL ends. Recovery must replay at least this far.
    pub end: Lsn,
    /// The timeline on which the backup finished.
    pub timeline: TimelineId,
    /// The WAL file in which it ends.
    pub last_wal_file: String,
    /// Pages had wrong checksums.
    pub has_errors: bool,
}

/// How far the clocks of two hosts may differ before a date counts as wrong.
pub const CLOCK_SKEW_SECONDS: i64 = 300;

impl Backup {
    /// Whether a clock that was ahead has dated it.
    pub const fn is_future(&self, now: i64) -> bool {
        self.started > now + CLOCK_SKEW_SECONDS
    }
}

/// The backups of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stanza {
    /// Whether the stanza has been created.
    pub exists: bool,
    /// Whether it is still missing in one of several repositories.
    pub is_partial: bool,
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// The labels of the backups in repositories other than the first.
    pub elsewhere: Vec<String>,
    /// The directory of its WAL, such as `15-1`.
    pub archive: Option<String>,
    /// The newest WAL file.
    pub archived: Option<String>,
    /// Why the repository cannot be used.
    pub error: Option<String>,
    /// Why a repository other than the first cannot be used. pgha needs only the first.
    pub other_error: Option<String>,
    /// The system identifier of the backed-up cluster.
    pub system: Option<SystemIdentifier>,
    /// The major version of PostgreSQL that made the backups.
    pub major: Option<u32>,
    /// Backups of earlier major versions, oldest first, each with its value for
    /// [`Pgbackrest::former`].
    pub former: Vec<(u64, Backup)>,
    /// Configuration lines that pgBackRest reports as ignored.
    pub ignored_options: Vec<String>,
}

/// pgBackRest status codes that only mean something does not exist yet: the stanza, a backup, or
/// some part.
const NOTHING_YET: std::ops::RangeInclusive<u32> = 1..=3;
/// Status codes for a stanza that is missing or lacks its info file.
const NO_STANZA: [u32; 2] = [1, 3];
/// The status code for several repositories in different states.
const MIXED: u32 = 4;

#[derive(Deserialize)]
struct StanzaInfo {
    #[serde(default)]
    archive: Vec<Archive>,
    #[serde(default)]
    backup: Vec<Entry>,
    #[serde(default)]
    db: Vec<Database>,
    #[serde(default)]
    repo: Vec<Repo>,
    status: Status,
}

#[derive(Deserialize)]
struct Archive {
    id: String,
    max: Option<String>,
    database: Option<Database>,
}

/// A cluster in the stanza's history. Each `stanza-upgrade` adds one.
#[derive(Deserialize)]
struct Database {
    id: u64,
    #[serde(rename = "repo-key", default)]
    repository: u64,
    /// Absent in a backup's reference to its cluster.
    #[serde(rename = "system-id")]
    system: Option<u64>,
    #[serde(default)]
    version: String,
}

#[derive(Deserialize)]
struct Repo {
    status: Status,
}

#[derive(Deserialize)]
struct Status {
    code: u32,
    #[serde(default)]
    message: String,
}

#[derive(Deserialize)]
struct Entry {
    label: String,
    #[serde(rename = "type")]
    kind: String,
    timestamp: Timestamp,
    info: Info,
    lsn: Option<Range>,
    archive: Option<Range>,
    database: Option<Database>,
    #[serde(default)]
    error: Option<bool>,
    /// Listed only for a single backup.
    tablespace: Option<Vec<Tablespace>>,
}

#[derive(Deserialize)]
struct Tablespace {
    oid: u32,
    destination: PathBuf,
}

#[derive(Deserialize)]
struct Timestamp {
    start: i64,
    stop: i64,
}

#[derive(Deserialize)]
struct Info {
    size: u64,
    repository: Stored,
}

#[derive(Deserialize)]
struct Stored {
    #[serde(default)]
    delta: u64,
}

#[derive(Deserialize)]
struct Range {
    start: Option<String>,
    stop: Option<String>,
}

impl Pgbackrest {
    /// The locations of a backup's tablespaces, by OID.
    pub async fn tablespaces(
        &self,
        label: &str,
        timeout: Duration,
    ) -> Result<BTreeMap<u32, PathBuf>, Failure> {
        let (text, _) = self
            .capture(
                &["--output=json", &format!("--set={label}"), "info"],
                timeout,
            )
            .await?;
        let stanzas: Vec<StanzaInfo> = serde_json::from_str(&text)
            .map_err(|error| Failure::new(format!("could not parse pgBackRest output: {error}")))?;
        let backup = stanzas
            .into_iter()
            .flat_map(|it| it.backup)
            .find(|it| it.label == label);
        let backup =
            backup.ok_or_else(|| Failure::new(format!("backup {label} does not exist")))?;
        Ok(backup
            .tablespace
            .into_iter()
            .flatten()
            .map(|it| (it.oid, it.destination))
            .collect())
    }

    /// What the repository holds.
    pub async fn info(&self, timeout: Duration) -> Result<Stanza, Failure> {
        let (text, warnings) = self.capture(&["--output=json", "info"], timeout).await?;
        let stanza = Stanza::read_as_of(&text, self.former).map_err(Failure::new)?;
        Ok(Stanza {
            ignored_options: warnings.lines().filter_map(ignored_options).collect(),
            ..stanza
        })
    }
}

/// Parses a warning about an ignored line in pgBackRest's configuration.
fn ignored_options(line: &str) -> Option<String> {
    let (_, what) = line.split_once("WARN: configuration file contains ")?;
    Some(what.trim().to_owned())
}

impl Stanza {
    /// Reads pgBackRest's answer for one stanza.
    pub fn read(json: &str) -> Result<Self, String> {
        Self::read_as_of(json, None)
    }

    fn read_as_of(json: &str, former: Option<u64>) -> Result<Self, String> {
        // pgBackRest quotes an unreadable file without escaping it.
        let json = single_line(json);
        let answers: Vec<StanzaInfo> = serde_json::from_str(&json)
            .map_err(|error| format!("could not parse pgBackRest output: {error}"))?;
        let Some(answer) = answers.into_iter().next() else {
            return Ok(Self::default());
        };
        let several = answer.repo.len() > 1;
        let repositories = answer.repo.into_iter();
        let mut statuses: Vec<_> = repositories.map(|repo| repo.status).collect();
        if statuses.is_empty() || !several && answer.status.code > MIXED {
            statuses.push(answer.status);
        }
        let lacks_stanza = |status: &Status| NO_STANZA.contains(&status.code);
        let exists = !statuses.iter().all(lacks_stanza);
        let is_partial = exists && statuses.iter().any(lacks_stanza);
        let is_error = |status: &Status| status.code > 0 && !NOTHING_YET.contains(&status.code);
        let (own, others) = statuses.split_at(if several { 1 } else { statuses.len() });
        let problem = |statuses: &[Status]| {
            let status = statuses.iter().find(|it| is_error(it))?;
            Some(reason(&status.message).to_owned())
        };
        let is_selected = |id: u64| former.is_none_or(|former| id <= former);
        let mut databases = answer.db;
        databases.retain(|database| is_selected(database.id));
        // Each repository numbers its databases and archives itself, and pgha reads the first one.
        let first = databases.iter().map(|it| it.repository).min();
        let of_first = databases.iter().filter(|it| Some(it.repository) == first);
        let current = of_first.max_by_key(|database| database.id);
        let (mut backups, mut earlier, mut elsewhere) = (Vec::new(), Vec::new(), Vec::new());
        for entry in answer.backup {
            // Data that is live again after a rollback from another version has the same system
            // identifier, and a gap in its WAL.
            let (id, repository) = entry
                .database
                .as_ref()
                .map_or((0, 0), |of| (of.id, of.repository));
            let is_later = |it: &Database| id > 0 && it.repository == repository && it.id > id;
            if first.is_some_and(|first| repository > first) {
                elsewhere.push(entry.label.clone());
            }
            match backup(entry).filter(|_| is_selected(id)) {
                Some(backup) if databases.iter().any(is_later) => earlier.push((id, backup)),
                backup => backups.extend(backup),
            }
        }
        let mut archives = answer.archive;
        let number = |archive: &Archive| archive.id.rsplit('-').next()?.parse().ok();
        let is_first = |it: &Database| Some(it.repository) == first;
        archives.retain(|archive| archive.database.as_ref().is_none_or(is_first));
        archives.retain(|archive| former.is_none() || number(archive) == former);
        Ok(Self {
            exists,
            is_partial,
            archive: archives.last().map(|archive| archive.id.clone()),
            archived: archives.into_iter().rev().find_map(|archive| archive.max),
            backups,
            elsewhere,
            former: earlier,
            major: current.and_then(|database| database.version.parse().ok()),
            error: problem(own),
            other_error: problem(others),
            system: current
                .and_then(|database| database.system)
                .map(SystemIdentifier),
            ignored_options: Vec::new(),
        })
    }
}

fn backup(entry: Entry) -> Option<Backup> {
    let (start, end) = entry.lsn.map_or((None, None), |lsn| (lsn.start, lsn.stop));
    // Old versions of pgBackRest did not record LSNs.
    let position = |text: Option<String>| text.and_then(|text| text.parse().ok());
    // The name of a WAL file begins with its timeline.
    let last = entry.archive?.stop?;
    let timeline = u32::from_str_radix(last.get(..8)?, 16).ok()?;
    Some(Backup {
        kind: entry.kind.parse().ok()?,
        label: entry.label,
        started: entry.timestamp.start,
        ended: entry.timestamp.stop,
        bytes: entry.info.size,
        stored_bytes: entry.info.repository.delta,
        start: position(start).unwrap_or_default(),
        end: position(end).unwrap_or_default(),
        timeline: TimelineId(timeline),
        last_wal_file: last,
        has_errors: entry.error.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Output of pgBackRest 2.45, with some unused fields removed.
    const ONE: &str = r#"[{"archive":[{"database":{"id":1,"repo-key":1},"id":"15-1","max":"000000010000000000000005",
        "min":"000000010000000000000002"}],"backup":[{"archive":{"start":"000000010000000000000003",
        "stop":"000000010000000000000003"},"backrest":{"format":5,"version":"2.45"},"database":{"id":1,"repo-key":1},
        "error":false,"info":{"delta":31104204,"repository":{"delta":4052731,"size":4052731},"size":31104204},
        "label":"20261223-101010F","lsn":{"start":"0/3000028","stop":"0/3000100"},"prior":null,"reference":null,
        "timestamp":{"start":1798020610,"stop":1798020615},"type":"full"}],"cipher":"none","db":[{"id":1,"repo-key":1,
        "system-id":7590000000000000000,"version":"15"}],"name":"main","repo":[{"cipher":"none","key":1,
        "status":{"code":0,"message":"ok"}}],"status":{"code":0,"lock":{"backup":{"held":false}},"message":"ok"}}]"#;

    #[test]
    fn parses_info_output() {
        let stanza = Stanza::read(ONE).expect("read");
        assert!(stanza.exists && stanza.error.is_none());
        assert_eq!(stanza.archived.as_deref(), Some("000000010000000000000005"));
        assert_eq!(stanza.archive.as_deref(), Some("15-1"));
        let system = SystemIdentifier(7_590_000_000_000_000_000);
        assert_eq!(stanza.system, Some(system));
        let backup = Backup {
            label: "20261223-101010F".to_owned(),
            kind: Kind::Full,
            started: 1_798_020_610,
            ended: 1_798_020_615,
            bytes: 31_104_204,
            stored_bytes: 4_052_731,
            start: Lsn(0x0300_0028),
            end: Lsn(0x0300_0100),
            timeline: TimelineId(1),
            last_wal_file: "000000010000000000000003".to_owned(),
            has_errors: false,
        };
        assert_eq!(stanza.backups, [backup]);
        // After a major upgrade, the older backups belong to another cluster.
        let newer = r#""db":[{"id":2,"repo-key":1,"system-id":8,"version":"16"},{"#;
        let upgraded = Stanza::read(&ONE.replace(r#""db":[{"#, newer)).expect("read");
        assert_eq!(upgraded.system, Some(SystemIdentifier(8)));
        assert!(upgraded.backups.is_empty());

        let status = |code: u32| {
            let json = format!(r#"[{{"name":"main","status":{{"code":{code},"message":"m"}}}}]"#);
            Stanza::read(&json).expect("read")
        };
        assert_eq!((status(1).exists, status(1).error), (false, None));
        assert_eq!((status(2).exists, status(2).error), (true, None));
        assert_eq!(status(99).error.as_deref(), Some("m"));
        // A second repository was added.
        let json = r#"[{"name":"main","repo":[{"status":{"code":0}},{"status":{"code":1}}],"status":{"code":4}}]"#;
        let second = Stanza::read(json).expect("read");
        assert!(second.exists && second.is_partial && second.error.is_none());
        let json = r#"[{"repo":[{"status":{"code":0}},{"status":{"code":99,"message":"m"}}],"status":{"code":99}}]"#;
        let down = Stanza::read(json).expect("read");
        assert_eq!((down.error, down.other_error.as_deref()), (None, Some("m")));
        // An unescaped control character from a quoted file.
        let json = "[{\"name\":\"main\",\"status\":{\"code\":99,\"message\":\"line 1: \u{8}x\"}}]";
        let problem = Stanza::read(json).expect("read").error;
        assert_eq!(problem.as_deref(), Some("line 1:  x"));
        assert_eq!(Stanza::read("[]"), Ok(Stanza::default()));
        assert!(Stanza::read("ERROR: [029]").is_err());
    }

    #[test]
    fn the_archive_is_that_of_the_first_repository() {
        let json = r#"[{"archive":[{"database":{"id":2,"repo-key":1},"id":"15-2"},{"database":{"id":1,"repo-key":2},"id":"15-1"}],
            "db":[{"id":1,"repo-key":1},{"id":2,"repo-key":1},{"id":1,"repo-key":2}],"status":{"code":0}}]"#;
        assert_eq!(
            Stanza::read(json).expect("read").archive.as_deref(),
            Some("15-2")
        );
    }

    #[test]
    fn ignored_options_are_reported() {
        let line = "WARN: configuration file contains invalid option 'compress-typ'";
        let what = ignored_options(line).expect("an option");
        assert_eq!(what, "invalid option 'compress-typ'");
        assert_eq!(ignored_options("WARN: 'pg1' is slow"), None);
    }
}
