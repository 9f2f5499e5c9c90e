//! Counts the canceled waits for synchronous standbys in PostgreSQL's log. The proxy cannot see
//! them in encrypted or direct sessions, and no view shows them.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use pgha_node::postgres::STATEMENT_TIMEOUT;
use pgha_postgres::Session;
use pgha_runtime::tick;
use tokio::sync::watch;

use crate::HealthMonitor;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const WARNING: &str = "canceling wait for synchronous replication due to user request";
/// Longer lines are read in pieces.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The file of the logging collector, and whether commits can wait on this server.
const LOG_FILE: &str = "SELECT pg_catalog.pg_current_logfile('stderr') AS file, \
    NOT pg_catalog.pg_is_in_recovery() \
    AND pg_catalog.current_setting('synchronous_standby_names') <> '' AS waits";

/// Polls until the process exits.
pub(super) async fn watch(
    monitor: Arc<HealthMonitor>,
    sessions: watch::Receiver<Option<Arc<Session>>>,
) {
    let Some(server) = &monitor.node.server else {
        return;
    };
    let (mut log, mut waited, mut run) = (Log::default(), false, None);
    loop {
        tick::next(POLL_INTERVAL).await;
        let Some(session) = sessions.borrow().clone() else {
            continue;
        };
        let rows = session.rows(LOG_FILE, STATEMENT_TIMEOUT).await;
        let Some(row) = rows.as_ref().ok().and_then(|rows| rows.first()) else {
            continue;
        };
        let collected = row
            .text("file")
            .map(|file| server.layout.data_dir.join(file));
        let path = collected.unwrap_or_else(|| server.log_path());
        let waits = row.flag("waits");
        let counts = std::mem::replace(&mut waited, waits) || waits;
        // After a restart, the collector may append to a file whose lines were counted before.
        let started_at = server.run.lock().started_at;
        if std::mem::replace(&mut run, started_at) != started_at {
            log = Log::default();
        }
        let read = tokio::task::spawn_blocking(move || (log.advance(path, counts), log));
        let Ok((found, advanced)) = read.await else {
            return;
        };
        log = advanced;
        let step = "read PostgreSQL's log for canceled commits";
        (monitor.node.findings).attempted_minor(step, log.error.take());
        if found > 0 {
            server.canceled_waits.fetch_add(found, Ordering::Relaxed);
            monitor.node.wake.wake();
        }
    }
}

/// How far the log has been read.
#[derive(Default)]
struct Log {
    path: Option<PathBuf>,
    position: u64,
    error: Option<io::Error>,
}

impl Log {
    /// Moves to the end of the log, which is now in `path`. Returns the number of warnings on the
    /// way if it `counts`. What was logged before the first call is skipped.
    fn advance(&mut self, path: PathBuf, counts: bool) -> u64 {
        if !counts || self.path.is_none() {
            self.position = path.metadata().map_or(0, |file| file.len());
            self.path = Some(path);
            return 0;
        }
        let mut found = self.count();
        if self.path.as_ref() != Some(&path) {
            (self.path, self.position) = (Some(path), 0);
            found += self.count();
        }
        found
    }

    fn count(&mut self) -> u64 {
        self.try_count().unwrap_or_else(|error| {
            self.error = Some(error);
            0
        })
    }

    fn try_count(&mut self) -> io::Result<u64> {
        let mut file = File::open(self.path.as_ref().ok_or(io::ErrorKind::NotFound)?)?;
        let length = file.metadata()?.len();
        // A log that has become shorter was rotated in place.
        if length < self.position {
            self.position = 0;
        }
        file.seek(SeekFrom::Start(self.position))?;
        let mut rest = BufReader::new(file.take(length - self.position));
        let (mut found, mut line) = (0, Vec::new());
        loop {
            line.clear();
            let read = rest
                .by_ref()
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut line)? as u64;
            if !line.ends_with(b"\n") && read < LINE_BYTES_MAX {
                return Ok(found);
            }
            self.position += read;
            found += u64::from(is_warning(&String::from_utf8_lossy(&line)));
        }
    }
}

/// With `log_error_verbosity = verbose`, the SQLSTATE precedes the message.
fn is_warning(line: &str) -> bool {
    let head = line.trim_end().strip_suffix(WARNING);
    head.is_some_and(|head| head.trim_end_matches("01000: ").ends_with("WARNING:  "))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn each_warning_is_counted_once_across_rotations() {
        let directory = tempfile::tempdir().expect("a directory");
        let append = |name: &str, text: &str| {
            let path = directory.path().join(name);
            let file = File::options().append(true).create(true).open(&path);
            file.and_then(|mut file| file.write_all(text.as_bytes()))
                .expect("written");
            path
        };
        let (mut log, line) = (Log::default(), format!("[7] WARNING:  {WARNING}\n"));
        assert_eq!(log.advance(append("a", &line), true), 0);
        let quoted = format!("[7] STATEMENT:  SELECT '{WARNING}'\n");
        assert_eq!(log.advance(append("a", &(quoted + &line[..20])), true), 0);
        assert_eq!(log.advance(append("a", &line[20..]), true), 1);
        append("a", &line);
        let verbose = format!("[7] WARNING:  01000: {WARNING}\n");
        assert_eq!(log.advance(append("b", &verbose), true), 2);
        File::create(append("b", "")).expect("truncated");
        assert_eq!(log.advance(append("b", &line), true), 1);
        assert_eq!(log.advance(append("b", &line), false), 0);
        assert_eq!(log.advance(append("b", ""), true), 0);
    }
}
