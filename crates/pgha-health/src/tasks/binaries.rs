//! Detects that PostgreSQL's binary or one of its libraries was replaced while it runs, which
//! counts as a pending restart, and whether that has broken the running server.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::profile::Readiness;
use pgha_core::report::{Finding, PendingValue};
use pgha_data::Version;
use pgha_data::postmaster::running_postmaster;
use pgha_node::context::{Binaries, Event};
use pgha_node::postgres::{LocalPostgres, STATEMENT_TIMEOUT};
use pgha_postgres::{Session, SessionError};
use pgha_runtime::tick;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::{HealthMonitor, sql};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A package manager replaces files one by one, so the libraries are tried at each poll for this long.
const INSTALL_PERIOD: Duration = Duration::from_secs(30);
/// Later they are tried this often, as it takes a session in each database.
const LOAD_INTERVAL: Duration = Duration::from_secs(120);
/// The name of the finding that the running server cannot load the installed libraries.
pub const BROKEN_BINARIES: &str = "broken binaries";

/// The installed version, with the inode and change time of the binary that reported it.
type Installed = Option<((u64, i64), Version)>;

/// Polls until the process exits. `pgha-ctl doctor` triggers an immediate poll, for users who have
/// just installed a package.
pub(super) async fn watch(
    monitor: Arc<HealthMonitor>,
    session: watch::Receiver<Option<Arc<Session>>>,
) {
    let Some(server) = &monitor.node.server else {
        return;
    };
    let (mut installed, mut pending) = (None, BTreeMap::new());
    let (mut changed_at, mut loaded_at) = (Instant::now(), Instant::now());
    loop {
        tokio::select! {
            () = tick::next(POLL_INTERVAL) => {}
            () = monitor.checks.binaries_due.notified() => {}
        }
        let Some(session) = session.borrow().clone() else {
            continue;
        };
        let (own, running) = (Arc::clone(server), session.version());
        let read = move || (compare(&own, running, &mut installed), installed);
        let Ok((binaries, known)) = tokio::task::spawn_blocking(read).await else {
            return;
        };
        installed = known;
        let Some(binaries) = binaries.filter(|_| !session.is_closed()) else {
            continue;
        };
        if pending != binaries.pending {
            (pending, changed_at) = (binaries.pending.clone(), Instant::now());
        }
        monitor.node.send(Event::Binaries(binaries));
        let is_due = changed_at.elapsed() < INSTALL_PERIOD || loaded_at.elapsed() >= LOAD_INTERVAL;
        let error = match pending.is_empty() {
            true => Ok(None),
            false if is_due => load_error(server).await,
            false => continue,
        };
        loaded_at = Instant::now();
        // A check that could not run does not show that the server works.
        let Ok(error) = error else { continue };
        let finding = error.map(|why| Finding {
            text: format!("the running PostgreSQL cannot load the libraries of the upgraded package: {why}"),
            hint: "pgha restarts it unless the cluster is paused; otherwise run `pgha-ctl restart --pending`".to_owned(),
        });
        let findings = &monitor.node.findings;
        findings.set_ranked(BROKEN_BINARIES, finding, Readiness::Differs);
    }
}

/// The error with which a new session fails to load PL/pgSQL or an extension, if a restart cures it.
async fn load_error(server: &LocalPostgres) -> Result<Option<String>, SessionError> {
    let session = Session::connect(&server.session_options(), STATEMENT_TIMEOUT).await?;
    let loaded = session.query("LOAD '$libdir/plpgsql'", STATEMENT_TIMEOUT);
    let errors = match loaded.await {
        Err(SessionError::Server { message, .. }) => vec![message],
        _ => Vec::from_iter(
            (sql::drill::broken_libraries(&session, STATEMENT_TIMEOUT).await?).into_values(),
        ),
    };
    // The words of glibc and of musl.
    Ok(errors.into_iter().find(|why| why.contains(" symbol")))
}

/// Compares the running binaries with the installed ones. `None` if PostgreSQL is not running, or
/// no usable version is installed.
fn compare(
    server: &LocalPostgres,
    running: Version,
    installed: &mut Installed,
) -> Option<Binaries> {
    let installation = server.installation();
    let file = fs::metadata(installation.binary("postgres")).ok()?;
    let file = (file.ino(), file.ctime());
    let version = match *installed {
        Some((known, version)) if known == file => version,
        _ => installation.installed_version().ok()?,
    };
    *installed = Some((file, version));
    let postmaster = running_postmaster(&server.layout.data_dir)?;
    let maps = fs::read(format!("/proc/{postmaster}/maps")).unwrap_or_default();
    Some(describe(running, version, &String::from_utf8_lossy(&maps)))
}

fn describe(running: Version, installed: Version, maps: &str) -> Binaries {
    let waiting = |name: &str, running: &str, configured: &str| {
        let (running, configured) = (running.to_owned(), configured.to_owned());
        (
            name.to_owned(),
            PendingValue {
                running,
                configured,
            },
        )
    };
    let (replaced, version) = (replaced_files(maps), running.to_string());
    let pending = match running == installed {
        true => replaced
            .iter()
            .map(|name| waiting(name, "old file", "new file"))
            .collect(),
        false => BTreeMap::from([waiting(
            PendingValue::SERVER_VERSION,
            &version,
            &installed.to_string(),
        )]),
    };
    Binaries {
        version: Some(version),
        pending,
        is_replaced: running != installed || replaced.contains("postgres"),
    }
}

/// The names of the deleted files that a process runs code from (proc(5), `maps`). pgha's own
/// library is left out.
fn replaced_files(maps: &str) -> BTreeSet<&str> {
    let code = maps
        .lines()
        .filter(|line| line.split(' ').nth(1) == Some("r-xp"));
    let paths = code.filter_map(|line| line[line.find('/')?..].strip_suffix(" (deleted)"));
    let names = paths.filter_map(|path| Path::new(path).file_name()?.to_str());
    // RPM and dpkg unpack under a temporary name, which some kernels go on showing.
    let names = names.filter_map(|name| name.trim_end_matches(".dpkg-new").split(';').next());
    names
        .filter(|name| *name == "postgres" || name.contains(".so") && !name.starts_with("pgha-"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn minor(minor: u32) -> Version {
        Version { major: 15, minor }
    }

    #[test]
    fn a_replaced_library_waits_for_a_restart_and_shared_memory_does_not() {
        let maps = "1-2 r-xp 0 fe:00 1   /opt/pg 15/bin/postgres\n\
                    2-3 r-xp 0 fe:00 2   /opt/pg 15/lib/pg_cron.so (deleted)\n\
                    3-4 rw-s 0 00:01 3   /dev/zero (deleted)\n\
                    4-5 r-xp 0 00:00 0   [vdso]\n";
        let found = describe(minor(18), minor(18), maps);
        assert!(found.pending.keys().eq(["pg_cron.so"]) && !found.is_replaced);
    }

    #[test]
    fn another_version_is_named() {
        let found = describe(minor(18), minor(20), "");
        let PendingValue {
            running,
            configured,
        } = &found.pending["server_version"];
        assert_eq!([running, configured], ["15.18", "15.20"]);
        assert!(found.is_replaced);
    }
}
