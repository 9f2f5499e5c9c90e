//! Detects that PostgreSQL's binary or one of its libraries was replaced while it runs, which
//! counts as a pending restart.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use pgha_core::report::PendingValue;
use pgha_data::Version;
use pgha_data::postmaster::running_postmaster;
use pgha_node::context::{Binaries, Event};
use pgha_node::postgres::LocalPostgres;
use pgha_postgres::Session;
use pgha_runtime::tick;
use tokio::sync::watch;

use crate::HealthMonitor;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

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
    let mut installed = None;
    loop {
        tokio::select! {
            () = tick::next(POLL_INTERVAL) => {}
            () = monitor.checks.binaries_due.notified() => {}
        }
        let Some(session) = session.borrow().clone() else {
            continue;
        };
        let (server, running) = (Arc::clone(server), session.version());
        let read = move || (compare(&server, running, &mut installed), installed);
        let Ok((binaries, known)) = tokio::task::spawn_blocking(read).await else {
            return;
        };
        installed = known;
        if let Some(binaries) = binaries.filter(|_| !session.is_closed()) {
            monitor.node.send(Event::Binaries(binaries));
        }
    }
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
