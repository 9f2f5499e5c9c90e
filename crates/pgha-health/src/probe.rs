//! Probes one member's PostgreSQL for a failover drill.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use anyhow::Context as _;
use pgha_core::MemberName;
use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::Session;
use pgha_proto::v1;

use crate::{HealthMonitor, sql};

/// Limits how much of PostgreSQL's log is read.
const READ_BYTES_MAX: u64 = 256 << 20;

/// Probes a member, which may be this one.
pub async fn probe_member(
    monitor: &HealthMonitor,
    name: &MemberName,
    request: v1::SurveyRequest,
) -> anyhow::Result<v1::SurveyReply> {
    if *name == monitor.node.config.name {
        return probe_local(monitor, &request).await;
    }
    let to_error = |status: tonic::Status| anyhow::anyhow!("{}", status.message());
    let joined = monitor
        .node
        .joined()
        .context("this member has not joined a cluster")?;
    let reply = joined.forward(name, request).await;
    Ok(reply.map_err(to_error)?.into_inner())
}

/// Probes this member's PostgreSQL.
pub async fn probe_local(
    monitor: &HealthMonitor,
    request: &v1::SurveyRequest,
) -> anyhow::Result<v1::SurveyReply> {
    if request.read_profile.is_some() {
        return crate::drift::profile_reply(monitor, request).await;
    }
    let server = monitor
        .node
        .server
        .as_ref()
        .context("a witness has no data")?;
    let session = Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await?;
    let applications = match monitor.gate.is_open() {
        true => {
            let members = &monitor.node.config.postgres.replication_user;
            sql::drill::applications(&session, members, request.lasting, STATEMENT_TIMEOUT).await?
        }
        false => Vec::new(),
    };
    let log = server.log_path();
    let mut reply = v1::SurveyReply {
        programs: serde_json::to_string(&applications)?,
        log_end: fs::metadata(&log).map_or(0, |file| file.len()),
        ..v1::SurveyReply::default()
    };
    if let Some(from) = request.log_from.filter(|from| *from <= reply.log_end)
        && sql::drill::logs_failures(&session, STATEMENT_TIMEOUT).await?
    {
        let counted = tokio::task::spawn_blocking(move || count_failures_since(&log, from));
        reply.failed_statements = counted.await?.ok();
    }
    if request.libraries {
        reply.broken_libraries = sql::drill::broken_libraries(&session, STATEMENT_TIMEOUT).await?;
    }
    Ok(reply)
}

fn count_failures_since(log: &Path, from: u64) -> io::Result<u64> {
    let mut file = File::open(log)?;
    file.seek(SeekFrom::Start(from))?;
    count_failed_statements(BufReader::new(file.take(READ_BYTES_MAX)))
}

/// Counts the statements logged after an error, except those of replicas and of pgha.
fn count_failed_statements(log: impl BufRead) -> io::Result<u64> {
    let (mut count, mut is_error) = (0, false);
    for line in log.split(b'\n') {
        let line = line?;
        let line = String::from_utf8_lossy(&line);
        let Some((head, text)) = line.split_once(":  ") else {
            continue;
        };
        match head.rsplit(|c: char| !c.is_ascii_uppercase()).next() {
            Some("ERROR" | "FATAL") => is_error = true,
            Some("LOG" | "WARNING") => is_error = false,
            Some("STATEMENT") if std::mem::take(&mut is_error) => {
                let is_own =
                    text.starts_with("START_REPLICATION") || text.contains("pg_catalog.pg_");
                count += u64::from(!is_own);
            }
            _ => {}
        }
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_failed_statements_of_users_count() {
        let log = "12:00:00 [7] FATAL:  terminating connection due to administrator command\n\
                   12:00:00 [7] CONTEXT:  while updating\n\
                   12:00:00 [7] STATEMENT:  UPDATE t SET a = 1\n\
                   12:00:01 [8] LOG:  temporary file\n\
                   12:00:01 [8] STATEMENT:  SELECT 1\n\
                   12:00:02 [9] ERROR:  requested WAL segment is gone\n\
                   12:00:02 [9] STATEMENT:  START_REPLICATION 0/1\n\
                   12:00:03 [9] FATAL:  the database system is shutting down\n";
        assert_eq!(super::count_failed_statements(log.as_bytes()).ok(), Some(1));
    }
}
